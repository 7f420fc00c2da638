//! Runs the refill leases of [`leasehold_control::refill`], which let regions refill their shares of global
//! limits.
//!
//! A node renews its lease by asking the control leader to *confirm* that its state is current. That leader
//! also reassigns the refill of a lost region.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use leasehold_consensus::transport::{Access, Incoming, Refusal, Transport};
use leasehold_consensus::types::GroupId;
use leasehold_control::Control;
use leasehold_control::refill::{Planner, RENEW_INTERVAL};
use leasehold_model::{BootTime, Nanos, NodeId, RefillRate, ShardId, Stamp};
use leasehold_shard::RefillLease;
use leasehold_wire::control::encode_refill_change;
use leasehold_wire::peer::RefillVersion;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::Leaders;
use super::local_groups::APPLY_TIMEOUT;
use crate::clock::Clock as _;
use crate::peers::calls;

const INTERVAL: Duration = Duration::from_nanos(RENEW_INTERVAL.0);
/// The pause after a request that was not confirmed. A node that has just started refills at the minimum rate
/// until one is.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// A node's in-memory state for refill leases.
#[derive(Debug, Default)]
pub(super) struct Refill {
    /// The send time of the newest request that the control leader has confirmed.
    confirmed: Mutex<Option<BootTime>>,
    /// The control leader's refill planner, and the Raft term that it belongs to.
    planner: Mutex<Option<(u64, Planner)>>,
}

/// A control state, and since when it is known to be current.
pub(super) struct Confirmed<'a> {
    leaders: &'a Leaders,
    requested: Option<BootTime>,
    control: Arc<Control>,
}

impl Confirmed<'_> {
    /// The refill lease for an entry of `shard`, whose clock has just read `at`.
    pub(super) fn lease(&self, shard: ShardId, at: Stamp) -> Option<RefillLease> {
        let age = self.requested.map_or(Nanos::MAX, |requested| self.leaders.now().since(requested));
        let grant = self.control.refill_grant(shard, age)?;
        Some(RefillLease { regions: grant.regions, rate: grant.rate, until: at.after(grant.lasts) })
    }
}

/// Answers other nodes' requests, and runs until the router stops.
pub(super) fn start(transport: &Transport, leaders: &Arc<Leaders>) -> impl Future<Output = ()> + use<> {
    let weak = Arc::downgrade(leaders);
    transport.register(calls::REFILL, Access::Members, move |call: Incoming| {
        let version = RefillVersion::decode(call.payload).map_err(|_| Refusal::Malformed);
        let confirm = |version| weak.upgrade()?.confirm(call.from?, version);
        ready(
            version.and_then(|version| confirm(version).map(RefillVersion::encode).ok_or(Refusal::NotServed)),
        )
    });
    let (transport, leaders) = (transport.clone(), Arc::clone(leaders));
    async move {
        tokio::join!(leaders.renewal_loop(&transport), leaders.planning_loop());
    }
}

impl Leaders {
    /// The local control state and its latest confirmation. The confirmation is read first, so that the state
    /// is not older than it.
    pub(super) fn confirmed(&self) -> Confirmed<'_> {
        let requested = *self.refill.confirmed.lock();
        Confirmed { leaders: self, requested, control: Arc::clone(&self.control.borrow()) }
    }

    /// The rate at which this node's leaders refill their region's shares.
    pub(crate) fn refill_rate(&self) -> RefillRate {
        let confirmed = self.confirmed();
        let region = confirmed.control.nodes().get(&self.local_groups.node).map(|node| &node.region);
        let mut shards = (0..).map(ShardId).zip(&confirmed.control.map().shards);
        let own = shards.find(|(_, shard)| shard.home.as_ref() == region);
        own.and_then(|(shard, _)| confirmed.lease(shard, Stamp::ZERO))
            .map_or(RefillRate::NORMAL, |lease| lease.rate)
    }

    async fn renewal_loop(&self, transport: &Transport) {
        loop {
            self.await_leasing().await;
            let requested = self.now();
            if self.renew(transport).await.is_some() {
                *self.refill.confirmed.lock() = Some(requested);
                sleep(INTERVAL).await;
            } else {
                sleep(RETRY_AFTER).await;
            }
        }
    }

    /// `Some` once this node has applied a state that was current after the call began.
    async fn renew(&self, transport: &Transport) -> Option<()> {
        let own = RefillVersion(self.control.borrow().refills().version);
        let current = match self.local_groups.remote_leader(GroupId::CONTROL) {
            Some(leader) => {
                let reply = transport.call(leader, calls::REFILL, GroupId::CONTROL, own.encode(), INTERVAL);
                RefillVersion::decode(reply.await.ok()?).ok()?
            }
            None => self.confirm(self.local_groups.node, own)?,
        };
        let mut control = self.control.clone();
        let applied = control.wait_for(|control| control.refills().version >= current.0);
        timeout(INTERVAL, applied).await.ok()?.ok().map(drop)
    }

    /// The current version, if this node serves the control group.
    fn confirm(&self, node: NodeId, version: RefillVersion) -> Option<RefillVersion> {
        self.with_planner(|planner, control, _| {
            planner.requested(node, version.0, self.now());
            RefillVersion(control.refills().version)
        })
    }

    async fn planning_loop(&self) {
        loop {
            self.await_leasing().await;
            sleep(INTERVAL / 2).await;
            let next = self.with_planner(|planner, control, at| {
                let change = planner.next(control, self.now())?;
                Some((change, control.region_name(change.region)?, at))
            });
            let Some((change, region, at)) = next.flatten() else { continue };
            let (entry, deadline) = (encode_refill_change(at, change), Instant::now() + APPLY_TIMEOUT);
            if self.local_groups.propose(GroupId::CONTROL, entry, deadline, || false).await == Ok(true) {
                tracing::info!(%region, phase = ?change.phase, "a region's refill changed phase");
            }
        }
    }

    /// Runs `work` if this node serves the control group before and after it reads the state.
    fn with_planner<R>(&self, work: impl FnOnce(&mut Planner, &Control, Stamp) -> R) -> Option<R> {
        let mut planner = self.refill.planner.lock();
        let (term, at) = self.local_groups.term_and_stamp(GroupId::CONTROL)?;
        let control = Arc::clone(&self.control.borrow());
        self.local_groups.term_and_stamp(GroupId::CONTROL).filter(|&(after, _)| after == term)?;
        planner.take_if(|(served, _)| *served != term);
        let (_, planner) = planner.get_or_insert_with(|| (term, Planner::new(self.now())));
        Some(work(planner, &control, at))
    }

    /// Waits until the cluster uses refill leases.
    async fn await_leasing(&self) {
        if self.control.clone().wait_for(|control| control.leased_shares().is_some()).await.is_err() {
            // The node is stopping.
            std::future::pending::<()>().await;
        }
    }

    fn now(&self) -> BootTime {
        self.local_groups.catch_up.clock.boot()
    }
}
