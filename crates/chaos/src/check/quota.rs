//! Finds the counters that do not refill during a run, whose final usage can be compared exactly with the admissions.
//!
//! These are buckets that refill less than one token, and sliding logs longer than the run. They must have no fallback
//! reserve and no rule change, and their owner must have answered a peek.

use std::collections::BTreeMap;

use crate::kit::bound::Operation;

use super::charges::{charges, is_charge_unknown};
use super::region_changes::retirements;
use super::spans::constant_bound_spans;
use crate::history::{Algorithm, History, Interned, Limit, OnUnavailable, Source};

/// The usage of such a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Quota {
    pub(super) key: Interned,
    /// When it was last peeked at.
    pub(super) at: u64,
    /// Tokens used at that time, including outstanding leases.
    pub(super) used: u64,
    /// Tokens that were certainly admitted before the peek.
    pub(super) admitted_before: u64,
    /// The most that can have been charged, including concurrent calls and unknown outcomes.
    pub(super) charged_max: u64,
    /// Whether its rule allows leases.
    pub(super) leased: bool,
    /// Whether any of its requests also charges another counter.
    pub(super) charged_with_others: bool,
}

pub(super) fn non_refilling_quotas(history: &History) -> Vec<Quota> {
    let charged = charges(history);
    let peeks = peeks(history);
    let of_peek = |(key, peek): (&Interned, &Peek)| {
        let (limit, units_max) = unrefilled(history, *key)?;
        let operations = charged.get(key).map_or(&[][..], Vec::as_slice);
        let units = |wanted: &dyn Fn(&Operation) -> bool| -> u64 {
            operations.iter().filter(|operation| wanted(operation)).map(|operation| operation.cost).sum()
        };
        let on_key = || history.calls.iter().filter(|call| history.keys(call.keys).contains(key));
        let maybe_charged: u64 =
            on_key().filter(|call| is_charge_unknown(history, call)).map(|call| call.cost).sum();
        Some(Quota {
            key: *key,
            at: peek.invoked,
            used: units_max.saturating_sub(peek.remaining),
            admitted_before: units(&|operation| operation.returned <= peek.invoked),
            charged_max: units(&|operation| operation.invoked <= peek.returned).saturating_add(maybe_charged),
            leased: limit.leased,
            charged_with_others: on_key().any(|call| history.keys(call.keys).len() > 1),
        })
    };
    peeks.iter().filter_map(of_peek).collect()
}

#[derive(Clone, Copy, Debug)]
struct Peek {
    invoked: u64,
    returned: u64,
    remaining: u64,
}

/// The last peek at each counter that its owner answered.
fn peeks(history: &History) -> BTreeMap<Interned, Peek> {
    let mut peeks: BTreeMap<Interned, Peek> = BTreeMap::new();
    for call in &history.calls {
        let by_owner = call.cost == 0 && call.source == Some(Source::Owner) && !call.degraded;
        let ([key], Some(returned), Some(remaining)) =
            (history.keys(call.keys), call.returned, call.remaining)
        else {
            continue;
        };
        if by_owner && peeks.get(key).is_none_or(|last| last.invoked < call.invoked) {
            peeks.insert(*key, Peek { invoked: call.invoked, returned, remaining });
        }
    }
    peeks
}

/// A counter's limit and capacity, if it does not refill during the run.
fn unrefilled(history: &History, key: Interned) -> Option<(&Limit, u64)> {
    let limit = history.limit(key, history.rules.first()?)?;
    let has_no_reserve = limit.on_unavailable != OnUnavailable::Local && limit.max_overshoot <= 0.0;
    let (refill, units) = match limit.algorithm {
        Algorithm::TokenBucket | Algorithm::LeakyBucket => {
            (u128::from(limit.amount) * u128::from(history.end()), limit.burst)
        }
        // An entry expires after one period.
        Algorithm::SlidingLog => (u128::from(history.end()), limit.amount),
        // A window may end at any time, and a shaper reports queue positions instead of usage.
        Algorithm::FixedWindow | Algorithm::SlidingCounter | Algorithm::Shaper => return None,
    };
    let never_refills = refill < u128::from(limit.period_ns);
    // Retiring a region loses usage, and a second span means that the rule changed.
    (has_no_reserve
        && never_refills
        && retirements(history, u64::MAX) == 0
        && constant_bound_spans(history, key).len() == 1)
        .then_some((limit, units))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::history::fixtures::{
        SECOND, allowed, history_with_limits, per_second_limit, unanswered_check,
    };
    use crate::history::{Check, Outcome};

    /// A history under `100/day` without leases.
    pub(in super::super) fn history_100_per_day() -> History {
        let day = 86_400 * SECOND;
        history_with_limits(vec![Limit { period_ns: day, leased: false, ..per_second_limit("a", 100) }])
    }

    /// A peek at `shop/a=x` that its owner answered.
    pub(in super::super) fn peek_with_remaining(at: u64, remaining: u64) -> Check {
        Check { remaining: Some(remaining), outcome: Outcome::Allowed, ..allowed(at, 0) }
    }

    #[test]
    fn the_last_peek_counts_and_may_include_concurrent_calls() {
        let under_way = Check { invoked: 90, returned: Some(110), ..allowed(0, 3) };
        let history = history_100_per_day().with_checks([
            allowed(5, 2),
            peek_with_remaining(50, 98),
            under_way,
            peek_with_remaining(100, 94),
            unanswered_check(60, 4, "lost"),
        ]);
        let found = non_refilling_quotas(&history);
        let known: Vec<_> =
            found.iter().map(|quota| (quota.used, quota.admitted_before, quota.charged_max)).collect();
        assert_eq!(known, [(6, 2, 9)]);
    }

    #[test]
    fn a_sliding_log_longer_than_the_run_is_a_quota() {
        let log = Limit {
            algorithm: Algorithm::SlidingLog,
            burst: 0,
            period_ns: 86_400 * SECOND,
            ..per_second_limit("a", 100)
        };
        let history =
            history_with_limits(vec![log]).with_checks([allowed(5, 2), peek_with_remaining(SECOND, 98)]);
        assert_eq!(non_refilling_quotas(&history).first().map(|quota| quota.used), Some(2));
    }

    #[test]
    fn counters_that_refill_or_have_no_peek_are_skipped() {
        let quick = history_with_limits(vec![per_second_limit("a", 100)])
            .with_checks([allowed(5, 2), peek_with_remaining(SECOND, 98)]);
        assert_eq!(non_refilling_quotas(&quick), []);
        assert_eq!(non_refilling_quotas(&history_100_per_day().with_checks([allowed(5, 2)])), []);
    }
}
