//! Sizes a grant from the remaining tokens and the demand of all holders, and computes the *gate*: the time for which a
//! holder denies locally when tokens are scarce.
//!
//! The limit holds for leases of any size. Sizing affects only fairness, waiting and waste.

use leasehold_limit::{Algorithm, Limit};
use leasehold_model::Nanos;

use crate::MilliRate;
use crate::fair::max_min;

/// The fraction of a counter's capacity that may be leased. The rest serves exact checks and new holders, and stays
/// exact even if a holder's clock is broken.
const OUTSTANDING_MAX: (u64, u64) = (3, 4);
/// Tokens are scarce when fewer remain than all holders spend in 1/n seconds.
const SHORT_PER_SECOND: u128 = 10;
/// Under scarcity, a holder gets `SHARE_MULTIPLIER * fair rate / limit rate` of the remaining tokens.
const SHARE_MULTIPLIER: u128 = 4;
/// A gated holder retries once its fair share has accrued this many tokens.
const GATE_UNITS: u128 = 2;
/// With a shorter gate, holders would send a request for every token.
const GATE_MIN: Nanos = Nanos::from_millis(100);
/// A gate lasts at most 1/n of the counter's refill time.
const GATE_PER_FILL: u64 = 5;
/// Leasing is worthwhile only if the capacity has this many tokens per holder.
const UNITS_PER_EDGE_MIN: u64 = 2;

const NANOS_PER_SECOND: u128 = 1_000_000_000;
const MILLI: u128 = 1_000;

#[derive(Clone, Copy, Debug)]
pub(super) struct Supply {
    /// Whole tokens remaining.
    pub(super) left: u64,
    /// Tokens outstanding in leases.
    pub(super) out: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Demand {
    /// Tokens that requests are waiting for.
    pub(super) need: u64,
    /// `need` plus the tokens to lease.
    pub(super) want: u64,
    /// The holder's fair share of the rate.
    pub(super) fair_share: MilliRate,
    /// The demand of all holders including this one, in thousandths of a token per second.
    pub(super) total_demand: u128,
}

/// What one lease request gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct GrantSize {
    /// Tokens charged immediately, for waiting requests.
    pub(super) sync: u64,
    /// Tokens leased.
    pub(super) granted: u64,
    pub(super) is_cut_by_scarcity: bool,
}

/// Sizes a grant. Without `may_lease`, only the immediate need is met.
pub(super) fn grant_size(limit: &Limit, supply: Supply, demand: Demand, may_lease: bool) -> GrantSize {
    let Demand { need, want, .. } = demand;
    if !may_lease {
        return GrantSize { sync: need.min(supply.left), granted: 0, is_cut_by_scarcity: false };
    }
    let is_supply_short =
        supply.left == 0 || u128::from(supply.left) * MILLI * SHORT_PER_SECOND < demand.total_demand;
    let most = if is_supply_short { fair_part(limit, supply.left, demand.fair_share) } else { supply.left };
    let sync = need.min(most);
    let room = out_max(limit).saturating_sub(supply.out);
    let granted = (want - sync).min(most - sync).min(room);
    // A holder that only hit `OUTSTANDING_MAX` is not gated, because waiting requests can still get the other tokens.
    GrantSize {
        sync,
        granted,
        is_cut_by_scarcity: is_supply_short && most < want && sync.saturating_add(granted) == most,
    }
}

/// Whether the capacity is large enough to lease to this many holders.
pub(super) fn is_worth_leasing(limit: &Limit, edges: usize) -> bool {
    let edges = u64::try_from(edges).unwrap_or(u64::MAX);
    limit.cap() >= edges.saturating_mul(UNITS_PER_EDGE_MIN)
}

/// The max-min fair share of the limit's rate for a holder with demand `own`.
pub(super) fn fair_rate(limit: &Limit, own: MilliRate, others: impl Iterator<Item = MilliRate>) -> MilliRate {
    MilliRate(max_min(rate(limit), own.0, others.map(|MilliRate(rate)| rate)))
}

/// The gate after a reduced grant. A bucket refills gradually, so the holder waits for its share. A window refills all
/// at once, so it waits at most until `next_unit_after`.
pub(super) fn gate(limit: &Limit, fair_share: MilliRate, next_unit_after: Nanos) -> Nanos {
    let part_of_fill = Nanos(limit.fill_time().0 / GATE_PER_FILL);
    let longest = match limit.algorithm() {
        Algorithm::TokenBucket { .. } | Algorithm::LeakyBucket { .. } => part_of_fill,
        Algorithm::Shaper { .. }
        | Algorithm::FixedWindow(_)
        | Algorithm::SlidingLog
        | Algorithm::SlidingCounter => part_of_fill.min(next_unit_after),
    };
    let share = match fair_share {
        MilliRate(0) => Nanos::MAX,
        MilliRate(fair_share) => {
            saturating_nanos(GATE_UNITS * MILLI * NANOS_PER_SECOND / u128::from(fair_share))
        }
    };
    share.min(longest).max(GATE_MIN)
}

/// A holder's part of `left` under scarcity: at least one token, if any remain.
fn fair_part(limit: &Limit, left: u64, fair_share: MilliRate) -> u64 {
    // A rate below 0.001 tokens per second rounds to zero and cannot be shared, so the first request gets
    // what is left.
    let (times, whole) = (SHARE_MULTIPLIER * u128::from(fair_share.0), rate(limit));
    let part = if times >= whole { u128::from(left) } else { u128::from(left) * times / whole };
    u64::try_from(part).unwrap_or(left).max(1).min(left)
}

fn out_max(limit: &Limit) -> u64 {
    let (part, of) = OUTSTANDING_MAX;
    let most = u128::from(limit.cap()) * u128::from(part) / u128::from(of);
    u64::try_from(most).unwrap_or(u64::MAX)
}

/// The limit's rate in thousandths of a token per second.
pub(super) fn rate(limit: &Limit) -> u128 {
    u128::from(limit.n()) * MILLI * NANOS_PER_SECOND / u128::from(limit.period().0)
}

fn saturating_nanos(nanos: u128) -> Nanos {
    Nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 100 a second, with a burst of 100.
    fn bucket_of_100() -> Limit {
        Limit::new(Algorithm::TokenBucket { burst: 100 }, 100, Nanos::from_secs(1)).expect("valid")
    }

    fn fair_of(own: u64, others: &[u64]) -> u64 {
        let units = |rate: u64| MilliRate(rate * 1_000);
        fair_rate(&bucket_of_100(), units(own), others.iter().map(|&rate| units(rate))).0 / 1_000
    }

    #[test]
    fn shares_are_max_min_fair() {
        assert_eq!(fair_of(10, &[20, 30]), 10, "everybody gets what it asks for");
        assert_eq!(fair_of(10, &[500, 500]), 10, "who asks for little gets it");
        assert_eq!(fair_of(500, &[10, 500]), 45, "the rest is cut evenly");
        assert_eq!(fair_of(500, &[]), 100);
        assert_eq!(fair_of(50, &[50, 50, 50]), 25);
        assert_eq!(fair_of(0, &[7]), 0);
    }

    #[track_caller]
    fn check(left: u64, out: u64, need: u64, want: u64, total_demand: u64, expected: (u64, u64, bool)) {
        let fair_share = MilliRate(10_000);
        let demand = Demand { need, want, fair_share, total_demand: u128::from(total_demand) * 1_000 };
        let share = grant_size(&bucket_of_100(), Supply { left, out }, demand, true);
        assert_eq!((share.sync, share.granted, share.is_cut_by_scarcity), expected);
    }

    #[test]
    fn what_is_needed_is_consumed_and_only_the_rest_is_lent() {
        check(100, 0, 3, 20, 50, (3, 17, false));
        check(100, 0, 20, 20, 50, (20, 0, false));
    }

    #[test]
    fn no_more_than_three_quarters_of_the_capacity_is_out() {
        check(100, 0, 0, 100, 50, (0, 75, false));
        check(30, 70, 0, 30, 50, (0, 5, false));
    }

    #[test]
    fn when_units_are_short_an_edge_gets_its_part_and_is_gated() {
        check(50, 0, 1, 40, 600, (1, 19, true));
        check(1, 0, 1, 40, 600, (1, 0, true));
        check(0, 0, 1, 40, 600, (0, 0, true));
    }

    #[test]
    fn a_gate_waits_for_two_units_of_the_share_within_its_bounds() {
        let milli = |rate| gate(&bucket_of_100(), MilliRate(rate), Nanos::ZERO).0 / 1_000_000;
        assert_eq!((milli(12_500), milli(1), milli(0), milli(1_000_000)), (160, 200, 200, 100));
        let window =
            Limit::new(Algorithm::FixedWindow(leasehold_limit::Window::Epoch), 100, Nanos::from_secs(60));
        let window = window.expect("valid");
        assert_eq!(
            gate(&window, MilliRate(1), Nanos::from_secs(3)),
            Nanos::from_secs(3),
            "units come together"
        );
    }
}
