//! Splits a run into spans between changes of a counter's rule, each with its bound.
//!
//! While a change propagates, either limit may decide, so the looser one is the bound.

use std::time::Duration;

use crate::kit::bound::Bound;

use crate::history::{Algorithm, History, Interned, Limit};

const MILLION: u64 = 1_000_000;

/// Part of a run in which the bound of a counter doesn't change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) from: u64,
    pub(crate) to: u64,
    /// Applies to every interval within the span.
    pub(crate) bound: Bound,
    /// A tighter bound for sliding logs: at most this many tokens in any interval shorter than this.
    pub(crate) sliding_log_bound: Option<(u64, Duration)>,
}

impl Span {
    /// The bound on that many counters together.
    pub(super) fn times(self, counters: u64) -> Self {
        let times = |units: u64| units.saturating_mul(counters);
        Self {
            bound: Bound { burst: times(self.bound.burst), units: times(self.bound.units), ..self.bound },
            sliding_log_bound: self.sliding_log_bound.map(|(units, length)| (times(units), length)),
            ..self
        }
    }
}

/// How many regions may each admit a counter's whole limit.
pub(super) fn eventual_regions(history: &History, key: Interned) -> u64 {
    history.rules.iter().filter_map(|rules| history.limit(key, rules)?.eventual_regions).max().unwrap_or(1)
}

/// The spans of one counter. Periods in which some node may have lacked its rule are left out.
pub(crate) fn constant_bound_spans(history: &History, key: Interned) -> Vec<Span> {
    let mut changes: Vec<u64> = history
        .rules
        .iter()
        .flat_map(|rules| [Some(rules.sent_at), rules.in_force_at])
        .flatten()
        .chain([0, u64::MAX])
        .collect();
    changes.sort_unstable();
    changes.dedup();
    let mut spans: Vec<Span> = Vec::new();
    for pair in changes.windows(2) {
        let Some((bound, sliding_log_bound)) = bound_between(history, key, pair[0], pair[1]) else {
            continue;
        };
        match spans.last_mut() {
            Some(last)
                if last.to == pair[0]
                    && last.bound == bound
                    && last.sliding_log_bound == sliding_log_bound =>
            {
                last.to = pair[1];
            }
            Some(_) | None => spans.push(Span { from: pair[0], to: pair[1], bound, sliding_log_bound }),
        }
    }
    spans
}

/// The loosest bound of all rules that may have been in force between two moments at which no rules changed.
fn bound_between(
    history: &History,
    key: Interned,
    from: u64,
    to: u64,
) -> Option<(Bound, Option<(u64, Duration)>)> {
    let superseded = history
        .rules
        .iter()
        .filter(|rules| rules.in_force_at.is_some_and(|in_force_at| in_force_at <= from))
        .map(|rules| rules.version)
        .max()
        .unwrap_or(0);
    let mut possible =
        history.rules.iter().filter(|rules| rules.version >= superseded && rules.sent_at < to).map(|rules| {
            history
                .limit(key, rules)
                .map(|limit| bound(limit, history.cost_max(key), history.run.clock_drift_ppm))
        });
    let first = possible.next()??;
    possible.try_fold(first, |(bound, sliding_log_bound), other| {
        let (other, other_log_bound) = other?;
        Some((bound.loosest(other), sliding_log_bound.filter(|_| sliding_log_bound == other_log_bound)))
    })
}

/// A limit's [`Span::bound`] and [`Span::sliding_log_bound`].
fn bound(limit: &Limit, cost_max: u64, clock_drift_ppm: u64) -> (Bound, Option<(u64, Duration)>) {
    let over_ppm = millionths(limit.max_overshoot);
    let over = |units: u64| {
        let units = u128::from(units) * u128::from(MILLION + over_ppm) / u128::from(MILLION);
        u64::try_from(units).unwrap_or(u64::MAX)
    };
    // A bucket repays debt from its refill. Each window can end with new debt.
    let debt = limit.debt_max(cost_max);
    let amount = if limit.is_bucket() { limit.amount } else { limit.amount.saturating_add(debt) };
    let burst = match limit.algorithm {
        Algorithm::TokenBucket | Algorithm::LeakyBucket => limit.burst.saturating_add(debt),
        // One token passes while the others queue.
        Algorithm::Shaper => limit.burst.saturating_add(1),
        // An interval of no length may touch the end of one window and the beginning of the next.
        Algorithm::FixedWindow => amount.saturating_mul(2),
        Algorithm::SlidingLog => amount,
        // The previous window's weighted count is rounded down.
        Algorithm::SlidingCounter => amount.saturating_add(1),
    };
    let bound = Bound {
        burst,
        units: amount,
        period: Duration::from_nanos(limit.period_ns),
        // A fast clock at the owner refills more.
        fast_ppm: clock_drift_ppm,
        over_ppm,
    };
    let slow = u128::from(limit.period_ns) * u128::from(MILLION) / u128::from(MILLION + clock_drift_ppm);
    let shorter = Duration::from_nanos(u64::try_from(slow).unwrap_or(u64::MAX));
    let sliding_log_bound = (limit.algorithm == Algorithm::SlidingLog).then(|| (over(amount), shorter));
    (bound, sliding_log_bound)
}

/// Rounds up, so that rounding never causes a violation.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a share that isn't between 0 and 1000 is cut to that"
)]
pub(crate) fn millionths(share: f64) -> u64 {
    (share.clamp(0.0, 1_000.0) * 1e6).ceil() as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::fixtures::{SECOND, allowed, history_with_limits, per_second_limit};
    use crate::history::{Event, Rules};

    fn rules_event(version: u64, sent_at: u64, in_force_at: Option<u64>, limits: Vec<Limit>) -> Event {
        Event::Rules(Rules { version, sent_at, in_force_at, limits })
    }

    fn span_bursts(history: History) -> Vec<(u64, u64, u64)> {
        let history = history.with_checks([allowed(0, 1)]);
        let key = history.interned("shop/a=x").expect("it was asked for");
        constant_bound_spans(&history, key)
            .iter()
            .map(|span| (span.from, span.to, span.bound.burst))
            .collect()
    }

    #[test]
    fn a_limit_that_never_changes_has_one_span() {
        let same = rules_event(2, 50, Some(60), vec![per_second_limit("a", 10), per_second_limit("b", 1)]);
        assert_eq!(
            span_bursts(history_with_limits(vec![per_second_limit("a", 10)]).with(same)),
            [(0, u64::MAX, 10)]
        );
    }

    #[test]
    fn the_looser_limit_applies_while_a_change_propagates() {
        let lower = rules_event(2, 50, Some(60), vec![per_second_limit("a", 4)]);
        let higher = rules_event(3, 80, Some(90), vec![per_second_limit("a", 20)]);
        let history = history_with_limits(vec![per_second_limit("a", 10)]).with(lower).with(higher);
        assert_eq!(span_bursts(history), [(0, 60, 10), (60, 80, 4), (80, u64::MAX, 20)]);
    }

    #[test]
    fn an_unconfirmed_change_propagates_until_the_end() {
        let lost = rules_event(2, 50, None, vec![per_second_limit("a", 4)]);
        let next = rules_event(3, 80, Some(90), vec![per_second_limit("a", 5)]);
        let history = history_with_limits(vec![per_second_limit("a", 10)]).with(lost).with(next);
        assert_eq!(span_bursts(history), [(0, 90, 10), (90, u64::MAX, 5)]);
    }

    #[test]
    fn there_is_no_bound_while_a_node_may_have_had_no_such_limit() {
        let history =
            history_with_limits(vec![per_second_limit("a", 10)]).with(rules_event(2, 50, Some(60), vec![]));
        assert_eq!(span_bursts(history), [(0, 50, 10)]);
    }

    #[test]
    fn each_algorithm_has_its_own_bound() {
        let of = |algorithm| {
            let limit = Limit { algorithm, burst: 3, ..per_second_limit("a", 10) };
            let (bound, sliding_log_bound) = bound(&limit, 1, 0);
            (bound.burst, sliding_log_bound)
        };
        assert_eq!(of(Algorithm::TokenBucket), (3, None));
        assert_eq!(of(Algorithm::LeakyBucket), (3, None));
        assert_eq!(of(Algorithm::Shaper), (4, None));
        assert_eq!(of(Algorithm::FixedWindow), (20, None));
        assert_eq!(of(Algorithm::SlidingLog), (10, Some((10, Duration::from_nanos(SECOND)))));
        assert_eq!(of(Algorithm::SlidingCounter), (11, None));
    }
}
