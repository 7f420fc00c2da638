//! Brokering: sub-leases this holder's tokens to children, the sidecars that lease through it.
//!
//! Invariant: a child's request always goes to its key's *stripe*, one of the holder's separately locked wallets, which
//! deduplicates retries.

use std::collections::BTreeSet;
use std::ops::ControlFlow::{Break, Continue};

use leasehold_lease::recall::Notice;
use leasehold_lease::{EdgeId, LeaseId, LeaseRequest, SubLeaseOutcome};
use leasehold_model::{Key, RequestId};
use leasehold_shard::Settled;
use tokio::time::Instant;

use super::stripe::SubLeaseResult;
use super::{Holder, LeasePolicy, STRIPES, STRIPES_MASK};
use crate::{LeaseError, Upstream};

impl<U: Upstream> Holder<U> {
    /// Handles a child's lease request, which may be queued until `deadline`. A `policy` that `is_replaced` serves only this
    /// request, and only if the key has no current one. `None`: the wallet is full or draining.
    pub(crate) async fn sub_lease(
        &self,
        id: RequestId,
        ask: &LeaseRequest,
        policy: &LeasePolicy,
        is_replaced: bool,
        deadline: Instant,
    ) -> Option<SubLeaseResult> {
        let now = self.now();
        let deadline = self.boot_time(deadline, now);
        let progress = self.with_stripe_of(ask.key, now, |state| {
            let current = if is_replaced { state.wallet.limit(ask.key).cloned() } else { None };
            let outcome =
                state.wallet.handle_child_request(id, ask, current.as_ref().unwrap_or(policy), deadline, now);
            if is_replaced && current.is_none() {
                state.wallet.handle_limit_outdated(ask.key, now);
            }
            match outcome {
                SubLeaseOutcome::Answered(leased) => Break(Some(Ok(leased))),
                SubLeaseOutcome::NoRoom => Break(None),
                SubLeaseOutcome::Waiting => Continue(state.wait_for_sub_lease(id)),
            }
        });
        match progress {
            Break(result) => result,
            Continue(reply) => Some(reply.await.unwrap_or(Err(LeaseError::Unreachable))),
        }
    }

    /// Drops cached replies that the child will not request again. The low bits of its session select the stripe,
    /// because it stripes keys as this holder does. Replies to a child that does not are dropped when they expire.
    pub(crate) fn child_settled(&self, settled: Settled) {
        let stripe = usize::try_from(settled.session & STRIPES_MASK).expect("a stripe's number is small");
        let mut state = self.stripes[stripe].lock();
        state.wallet.handle_child_settled(settled.session, settled.below);
    }

    pub(crate) fn has_sub_lease(&self, key: Key, sub_lease: LeaseId) -> bool {
        self.stripes[Self::stripe_of(key)].lock().wallet.parent(key, sub_lease).is_some()
    }

    pub(crate) fn apply_child_report(&self, report: &LeaseRequest) {
        let now = self.now();
        self.with_stripe_of(report.key, now, |state| state.wallet.handle_child_report(report, now));
    }

    pub(crate) fn recall_sub_leases(&self) -> Vec<Notice> {
        let now = self.now();
        let recall = |stripe| self.with_stripe(stripe, now, |state| state.wallet.recall_sub_leases(now));
        (0..STRIPES).flat_map(recall).collect()
    }

    /// Counts live sub-leases, and the children that hold them. Scans every key.
    pub(crate) fn sub_leases(&self) -> (usize, usize) {
        let (mut sub_leases, mut children) = (0, BTreeSet::<EdgeId>::new());
        for stripe in &self.stripes {
            let state = stripe.lock();
            children.extend(state.wallet.children().inspect(|_| sub_leases += 1));
        }
        (sub_leases, children.len())
    }
}
