//! Refill leases on a simulated node. A node renews its lease by asking the control leader to *confirm* that
//! its state is current. That leader's `Planner` also gives an unreachable region's refill rate to the others.

use leasehold_control::Control;
use leasehold_control::refill::{Change, Planner};
use leasehold_model::{BootTime, Nanos, ShardId, Stamp};
use leasehold_shard::RefillLease;

use super::{CONTROL_GROUP, Node, node_id};
use crate::ctx::{Ctx, Message};

#[derive(Debug, Default)]
pub(super) struct RefillLeaseState {
    /// The send time of the newest request that the control leader has confirmed.
    confirmed: Option<BootTime>,
    /// The control leader's refill planner, and the Raft term that it belongs to.
    planner: Option<(u64, Planner)>,
    /// The change to propose in the control group's next entry.
    pub(super) change_to_propose: Option<Change>,
}

impl Node {
    /// Requests a confirmation. On the control leader, also plans the next change.
    pub(super) fn renew_refill_lease(&mut self, ctx: &mut Ctx) {
        let control = self.runtime.shared().control.clone();
        // This cluster uses no refill leases.
        if control.leased_shares().is_none() {
            return;
        }
        let (version, sent) = (control.refills().version, (self.incarnation, self.boot_time(ctx)));
        if let Some(leader) = self.leader(CONTROL_GROUP) {
            self.send_to_node(leader, Message::RenewRefill { version, sent }, ctx);
        }
        self.refill.change_to_propose = self.with_planner(ctx, Planner::next).flatten();
        // Proposes that change if no entry is in flight.
        self.drive_leader(CONTROL_GROUP, ctx);
    }

    /// Another node's request arrives.
    pub(crate) fn handle_refill_renewal(
        &mut self,
        from: usize,
        version: u64,
        sent: (u64, BootTime),
        ctx: &mut Ctx,
    ) {
        let current = self.with_planner(ctx, |planner, control, now| {
            planner.requested(node_id(from), version, now);
            control.refills().version
        });
        if let Some(version) = current {
            self.send_to_node(from, Message::RefillRenewed { version, sent }, ctx);
        }
    }

    /// The control leader's reply arrives.
    pub(crate) fn handle_refill_confirmation(
        &mut self,
        version: u64,
        (incarnation, requested): (u64, BootTime),
    ) {
        if incarnation == self.incarnation && self.runtime.shared().control.refills().version >= version {
            self.refill.confirmed = self.refill.confirmed.max(Some(requested));
        }
    }

    /// The lease for an entry of a shard's group, given its timestamp.
    pub(super) fn refill_lease(
        &self,
        group: usize,
        ctx: &Ctx,
    ) -> impl FnOnce(Stamp) -> Option<RefillLease> + use<> {
        let age = self.refill.confirmed.map_or(Nanos::MAX, |requested| self.boot_time(ctx).since(requested));
        let shard = group.checked_sub(1).and_then(|shard| u32::try_from(shard).ok()).map(ShardId);
        let grant = shard.and_then(|shard| self.runtime.shared().control.refill_grant(shard, age));
        move |at| {
            grant.map(|grant| RefillLease {
                regions: grant.regions,
                rate: grant.rate,
                until: at.after(grant.lasts),
            })
        }
    }

    fn with_planner<R>(
        &mut self,
        ctx: &Ctx,
        work: impl FnOnce(&mut Planner, &Control, BootTime) -> R,
    ) -> Option<R> {
        let now = self.boot_time(ctx);
        let hosted =
            self.hosted_groups.get(&CONTROL_GROUP).filter(|hosted| hosted.replica.holds_lease(now))?;
        let term = hosted.replica.term();
        self.refill.planner.take_if(|(served, _)| *served != term);
        let (_, planner) = self.refill.planner.get_or_insert_with(|| (term, Planner::new(now)));
        Some(work(planner, hosted.machine.control()?, now))
    }
}
