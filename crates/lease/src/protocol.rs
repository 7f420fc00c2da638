//! The lease protocol's request and response types, and its lifetimes.
//!
//! An exact check is `need = want = cost`: the owner charges all of it and leases nothing.

use leasehold_limit::RetryAfter;
use leasehold_model::{Key, Nanos, Stamp};

/// The assumed maximum clock drift, ten times that of a typical crystal. The holder shortens a lease by twice this, and
/// the owner lengthens it by as much.
pub const DRIFT_PER_MILLE: u64 = 1;
/// The default lease lifetime. A dead holder's tokens block the counter's refill for this long.
pub const LIFETIME_DEFAULT: Nanos = Nanos::from_secs(5);
/// Longer requested lifetimes are clamped to this.
pub const LIFETIME_MAX: Nanos = Nanos::from_secs(60);

/// Shorter requested lifetimes are clamped to this. No lease is granted when less of a window remains.
pub const LIFETIME_MIN: Nanos = Nanos::from_millis(100);
/// How long a holder may use its fallback slot, on its own boot-time clock, after sending a request that was answered.
pub const SLOT_LIFETIME: Nanos = Nanos::from_secs(3_600);

/// Identifies a lease holder. It is chosen at random on startup, so a restarted process inherits no leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EdgeId(pub u128);

impl EdgeId {
    /// Replaces the holder of leases that may no longer be reported or returned. No process has this id.
    pub const NOBODY: Self = Self(0);
}

/// Identifies a lease within its ledger. Never reused, even after a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub u64);

/// Demand in thousandths of a token per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MilliRate(pub u64);

/// A holder's lease request for one counter, with usage reports on its existing leases.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LeaseRequest {
    /// The holder.
    pub edge: EdgeId,
    /// The counter.
    pub key: Key,
    /// Tokens that requests are waiting for. Those available are charged immediately instead of being leased.
    pub need: u64,
    /// `need` plus the tokens to lease; a smaller value counts as `need`. With 0, the request only reports usage.
    pub want: u64,
    /// The holder's demand, for fair shares when tokens are scarce.
    pub rate: MilliRate,
    /// How long the lease should last, counted by the owner; at most [`LIFETIME_MAX`].
    pub lifetime: Nanos,
    /// Usage reports. Leases that are not listed are unchanged.
    pub usage: Vec<Usage>,
    /// The fallback slot to request or release.
    pub slot: FallbackSlotRequest,
}

/// Where a node that can be a broker sends a [`LeaseRequest`]: to its own wallet, or to the owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseRoute {
    /// Whether the wallet answers the request.
    pub is_brokered: bool,
    /// The request's reports on leases that the other one has granted, as a request for that one.
    pub other_reports: Option<LeaseRequest>,
}

impl LeaseRequest {
    /// A request for tokens follows `is_broker`, and a mere report goes to whoever granted all its leases, or else to the owner.
    pub fn route(
        &self,
        is_sub_lease: impl Fn(LeaseId) -> bool,
        is_broker: impl FnOnce() -> bool,
    ) -> LeaseRoute {
        let (of_broker, of_owner): (Vec<_>, Vec<_>) =
            self.usage.iter().partition(|usage| is_sub_lease(usage.lease));
        let wants_tokens = self.need > 0 || self.want > 0;
        let is_brokered =
            if wants_tokens { is_broker() } else { of_owner.is_empty() && !of_broker.is_empty() };
        let usage = if is_brokered { of_owner } else { of_broker };
        let other_reports = (!usage.is_empty()).then_some(Self {
            need: 0,
            want: 0,
            rate: MilliRate(0),
            usage,
            slot: FallbackSlotRequest::NONE,
            ..*self
        });
        LeaseRoute { is_brokered, other_reports }
    }
}

/// A request about the holder's fallback slot on a shard. See [`LeaseReply::slot`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FallbackSlotRequest {
    /// Requests a slot below this bound, a rule's `edges`. The holder keeps its current slot if that qualifies or none
    /// is free.
    Below(u16),
    /// The holder has permanently stopped using its slots, so they may be reassigned.
    Release,
}

impl FallbackSlotRequest {
    /// Requests any slot.
    pub const ANY: Self = Self::Below(u16::MAX);
    /// Neither requests nor renews a slot.
    pub const NONE: Self = Self::Below(0);
}

/// A usage report for one lease. It is cumulative, so lost, repeated or late messages are harmless.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Usage {
    /// The lease.
    pub lease: LeaseId,
    /// Tokens spent since the grant.
    pub spent_total: u64,
    /// Tokens returned since the grant. The holder removes them from its balance before it reports them.
    pub returned_total: u64,
}

/// The owner's answer to a [`LeaseRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LeaseReply {
    /// The new lease, if one was granted.
    pub lease: Option<LeaseId>,
    /// Tokens in the new lease.
    pub granted: u64,
    /// The part of `need` that was charged immediately. Only waiting requests may use it.
    pub sync: u64,
    /// How long the lease lasts from its grant: see [`edge_lifetime`].
    pub lifetime: Nanos,
    /// When tokens are scarce, how long the holder should deny locally until its fair share has accrued.
    pub gate: Option<Nanos>,
    /// When the counter has a token again. `None` if `need` was met in full, except beside the gate of a prefetch that finds the
    /// counter used up.
    pub retry_after: Option<RetryAfter>,
    /// Whole tokens that the counter has left after this request.
    pub remaining: u64,
    /// Time until the counter equals a fresh one, if nothing more is taken.
    pub reset_after: Nanos,
    /// The holder's fallback slot, which entitles it to a share of the reserve. `None` if it has or wants none.
    pub slot: Option<u16>,
    /// The time of the decision, on the shard's clock.
    pub at: Stamp,
}

/// How long a holder may spend a lease, measured on its own boot-time clock from when it *sent* the request.
#[must_use]
pub const fn edge_lifetime(lifetime: Nanos) -> Nanos {
    Nanos(lifetime.0.saturating_sub(margin(lifetime)))
}

/// How long after its grant the owner counts a lease of `lifetime` as spendable.
#[must_use]
pub const fn owner_lifetime(lifetime: Nanos) -> Nanos {
    Nanos(lifetime.0.saturating_add(margin(lifetime)))
}

/// Twice the drift over a lifetime, rounded up.
const fn margin(lifetime: Nanos) -> u64 {
    (lifetime.0 / 1_000 + 1).saturating_mul(2 * DRIFT_PER_MILLE)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUB_LEASE: u64 = 1;
    const LEASE: u64 = 2;

    /// Whether it is brokered, and the leases that are reported to the other one.
    fn route(want: u64, leases: &[u64], is_broker: bool) -> (bool, Vec<u64>) {
        let usage = leases.iter().map(|&id| Usage { lease: LeaseId(id), spent_total: 1, returned_total: 9 });
        let request = LeaseRequest {
            edge: EdgeId(5),
            key: Key::MIN,
            need: want / 2,
            want,
            rate: MilliRate(7),
            lifetime: LIFETIME_DEFAULT,
            usage: usage.collect(),
            slot: FallbackSlotRequest::ANY,
        };
        let LeaseRoute { is_brokered, other_reports } = request.route(|id| id.0 == SUB_LEASE, || is_broker);
        assert!(other_reports.iter().all(|other| other.need == 0 && other.want == 0));
        (
            is_brokered,
            other_reports.iter().flat_map(|other| &other.usage).map(|usage| usage.lease.0).collect(),
        )
    }

    #[test]
    fn tokens_come_by_the_current_route_and_every_report_reaches_its_grantor() {
        assert_eq!(route(10, &[SUB_LEASE], true), (true, vec![]));
        assert_eq!(route(10, &[LEASE], false), (false, vec![]));
        assert_eq!(route(10, &[SUB_LEASE, LEASE], true), (true, vec![LEASE]));
        assert_eq!(route(10, &[SUB_LEASE, LEASE], false), (false, vec![SUB_LEASE]));
    }

    #[test]
    fn a_request_without_tokens_goes_to_the_owner_unless_it_only_reports_sub_leases() {
        for is_broker in [false, true] {
            assert_eq!(route(0, &[SUB_LEASE], is_broker), (true, vec![]));
            assert_eq!(route(0, &[SUB_LEASE, LEASE], is_broker), (false, vec![SUB_LEASE]));
            assert_eq!(route(0, &[LEASE], is_broker), (false, vec![]));
            assert_eq!(route(0, &[], is_broker), (false, vec![]));
        }
    }
}
