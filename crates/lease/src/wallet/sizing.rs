//! A holder's lease sizes, water marks and retry intervals, as functions of demand and round-trip time.

use leasehold_limit::{Algorithm, Limit};
use leasehold_model::{BootTime, Nanos};

use super::demand;
use crate::{LIFETIME_DEFAULT, MilliRate, recall};

/// How a wallet behaves. The defaults are those that a simulation of three regions measured best.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The lease lifetime to request.
    pub lifetime: Nanos,
    /// A lease covers the demand of this period plus one round trip.
    pub horizon: Nanos,
    /// All of a key's tokens are returned after this long without a spend.
    pub idle: Nanos,
    /// Round trip to assume until one was measured.
    pub round_trip: Nanos,
    /// How long before its parent a sub-lease expires.
    pub guard: Nanos,
    /// The most keys. Further ones get [`CheckOutcome::NoRoom`](super::CheckOutcome::NoRoom).
    pub keys_max: usize,
    /// The most queued requests per key, including children's. Further ones get
    /// [`CheckOutcome::NoRoom`](super::CheckOutcome::NoRoom).
    pub waiters_max: usize,
    /// The most sub-leases per key. At the bound, children get only the tokens that they need immediately.
    pub sub_leases_max: usize,
    /// The size of a broker's reply cache. A retry whose reply was evicted gets a new grant, and the first counts as
    /// spent.
    pub child_replies_max: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            lifetime: LIFETIME_DEFAULT,
            horizon: Nanos::from_millis(500),
            idle: Nanos::from_millis(500),
            round_trip: Nanos::from_millis(5),
            guard: Nanos::from_millis(50),
            keys_max: 100_000,
            waiters_max: 4_096,
            sub_leases_max: 256,
            child_replies_max: 65_536,
        }
    }
}

/// The most leases per key. At the bound, the holder requests only the tokens that it needs immediately.
pub(super) const HELD_LEASES_MAX: usize = 8;
/// While tokens are scarce, a holder keeps at most this fraction (1/n) of what the owner has left.
const SCARCE_LEASE_DIVISOR: u64 = 8;
/// The same near the owner of a counter that is not overloaded. A check that needed the last tokens would otherwise wait for a
/// recall, which on a slow disk outlasts a proxy's timeout.
const NEAR_LEASE_DIVISOR: u64 = 4;
/// A lease covers the demand of at most this fraction (1/n) of its limit's lag tolerance.
const LEASE_LAG_DIVISOR: u64 = 5;
/// A lease below this fraction (1/n) of what the owner has left may cover longer.
const SMALL_LEASE_DIVISOR: u64 = 16;
/// The same under a sliding log.
const SMALL_LOG_LEASE_DIVISOR: u64 = 64;
/// That cuts no lease below the demand of this many round trips, because on a slow disk each miss is late.
const LOG_LEASE_ROUND_TRIPS: u64 = 12;
/// A lease of fewer tokens saves no call to the owner.
const USEFUL_LEASE_MIN: u64 = 2;
/// The longest round trip, with its commit, to an owner in the same region.
const NEAR_ROUND_TRIP: Nanos = Nanos::from_millis(20);
/// A holder that spends at most this many tokens during a gate waits for this fraction (1/n) of it.
const QUIET_GATE: (u64, u64) = (2, 3);
/// How long tokens count as scarce after a sign of it.
pub(super) const SCARCITY_DURATION: Nanos = Nanos::from_millis(250);
/// The longest period whose demand is leased ahead.
const HORIZON_MAX: Nanos = Nanos::from_secs(1);
/// The minimum delay before the first retry. It doubles with each further one.
const RESEND_MIN: Nanos = Nanos::from_millis(200);
/// The minimum interval between usage reports.
const REPORT_MIN: Nanos = Nanos::from_millis(50);
/// Caps the doubling of the retry delay.
const RESEND_MAX: Nanos = Nanos::from_secs(2);

impl Settings {
    /// The period of demand to lease ahead: at least two round trips, at most [`HORIZON_MAX`]. A broker
    /// doubles it, because each child takes a whole horizon's tokens at once.
    fn horizon(&self, round_trip: Nanos, broker: bool) -> Nanos {
        let own = self.horizon.0.max(round_trip.0.saturating_mul(2));
        Nanos(own.saturating_mul(if broker { 2 } else { 1 }).min(HORIZON_MAX.0))
    }

    /// The target balance right after a response: the demand over the horizon plus one round trip.
    pub(super) fn target(&self, rate: MilliRate, round_trip: Nanos, broker: bool) -> u64 {
        let horizon = self.horizon(round_trip, broker);
        demand::tokens_during(rate, Nanos(horizon.0.saturating_add(round_trip.0)))
    }

    /// The balance at which more must be requested, for the response to arrive in time.
    pub(super) fn low_water(&self, rate: MilliRate, round_trip: Nanos) -> u64 {
        demand::tokens_during(rate, Nanos(round_trip.0.saturating_mul(5) / 2))
    }

    /// The balance above which the excess over the target is returned.
    pub(super) fn excess_mark(&self, target: u64) -> u64 {
        target.saturating_add(target / 2).saturating_add(2)
    }

    /// How often a key with leases is examined, to detect that it is idle.
    pub(super) fn idle_check_interval(&self) -> Nanos {
        Nanos((self.idle.0 / 2).max(1))
    }

    /// How long a usage report may wait to be piggybacked on a request. Under scarcity that is only a few round trips,
    /// because tokens refill only once they are reported.
    pub(super) fn report_interval(&self, is_supply_short: bool, round_trip: Nanos) -> Nanos {
        let half = |length: Nanos| (length.0 / 2).max(1);
        if !is_supply_short {
            return Nanos(half(self.lifetime));
        }
        Nanos(round_trip.0.saturating_mul(4).max(REPORT_MIN.0).min(half(self.horizon)))
    }

    /// The prefetch backoff after a response that granted too few tokens.
    pub(super) fn prefetch_backoff(&self, round_trip: Nanos) -> Nanos {
        Nanos(round_trip.0.max(REPORT_MIN.0).min((self.horizon.0 / 2).max(1)))
    }
}

/// What a holder has lately seen of its counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Supply {
    Enough,
    Scarce,
    /// It is overloaded or unknown, and the owner sizes the lease.
    UpToOwner,
}

/// What usage that is reported late costs the callers of a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Lag {
    /// See [`Limit::lag_tolerance`].
    tolerance: Nanos,
    /// A sliding log dates usage by its report. That refuses callers a whole window later, however much was left at the time.
    is_log: bool,
}

impl Lag {
    pub(super) const HARMLESS: Self = Self { tolerance: Nanos::MAX, is_log: false };

    pub(super) fn of(limit: &Limit) -> Self {
        Self { tolerance: limit.lag_tolerance(), is_log: matches!(limit.algorithm(), Algorithm::SlidingLog) }
    }

    /// The most tokens to hold, so that all holders of a counter that is not overloaded hold a small part of its capacity.
    pub(super) fn held_max(self, rate: MilliRate, remaining: u64, round_trip: Nanos, supply: Supply) -> u64 {
        let short_or_small = |covered_min: u64, small_divisor: u64| {
            let covered = Nanos((self.tolerance.0 / LEASE_LAG_DIVISOR).max(covered_min));
            demand::tokens_during(rate, covered).max(remaining / small_divisor)
        };
        let mut most = if supply == Supply::Scarce {
            remaining / SCARCE_LEASE_DIVISOR
        } else {
            // A miss at a distant owner is late, so there a lease has to outlast the request for the next one.
            let for_distance = round_trip.0.saturating_sub(NEAR_ROUND_TRIP.0).saturating_mul(4);
            short_or_small(for_distance, SMALL_LEASE_DIVISOR).max(USEFUL_LEASE_MIN)
        };
        if supply == Supply::Enough && round_trip <= NEAR_ROUND_TRIP && self != Self::HARMLESS {
            most = most.min(remaining / NEAR_LEASE_DIVISOR);
        }
        if !self.is_log {
            return most;
        }
        let of_log =
            short_or_small(round_trip.0.saturating_mul(LOG_LEASE_ROUND_TRIPS), SMALL_LOG_LEASE_DIVISOR);
        if of_log < USEFUL_LEASE_MIN { 0 } else { most.min(of_log) }
    }
}

/// The time of the next attempt, after `tries` retries of which the last was at `sent`.
pub(super) fn resend_at(sent: BootTime, tries: u32, round_trip: Nanos) -> BootTime {
    let first = round_trip.0.saturating_mul(4).max(RESEND_MIN.0);
    let wait = first.saturating_mul(1 << tries.min(16)).min(RESEND_MAX.0.max(first));
    BootTime(sent.0.saturating_add(wait))
}

/// How long a holder that got tokens observes its gate. A gate allows for two tokens of a small share, but the owner may grant only one
/// at a time. A holder that wants no more than that returns sooner, or half of its requests would be refused.
pub(super) fn observed_gate(gate: Nanos, rate: MilliRate) -> Nanos {
    let (tokens_max, divisor) = QUIET_GATE;
    if demand::tokens_during(rate, gate) <= tokens_max { Nanos(gate.0 / divisor) } else { gate }
}

/// How long a recalled holder takes no new lease: until the request that waits has polled and been decided.
pub(super) fn pause_after_recall(round_trip: Nanos) -> Nanos {
    Nanos(round_trip.0.saturating_mul(3).saturating_add(recall::backoff(Nanos::MAX).0)).min(recall::WAIT_MAX)
}
