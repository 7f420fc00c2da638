//! Checks that no key exceeds its bound in any interval.
//!
//! A bucket admits at most (1 + `max_overshoot`) × (burst + rate × length), a window its limit, and a cut-off sidecar its
//! share of the fallback reserve. [`crate::kit::bound`] searches the intervals.
//!
//! A *span* is a period in which a counter's bound is constant.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::kit::bound::{Bound, Excess, Operation, worst_excess, worst_span as worst_short_interval};

use super::charges::charges;
use super::region_changes::{Groups, split_at_region_changes};
use super::spans::{Span, constant_bound_spans, eventual_regions, millionths};
use super::{Finding, seconds};
use crate::history::{History, Interned, Limit, OnUnavailable, Source};

/// How close a counter came to its bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeakUsage {
    pub(crate) key: Interned,
    /// Tokens admitted.
    pub(crate) admitted: u64,
    /// The most tokens that any interval admitted beyond its refill.
    pub(crate) largest_burst: u64,
    /// The bound on that: the burst, for a bucket whose rule does not change.
    pub(crate) burst_allowed: u64,
    /// Tokens beyond the bound in the worst interval.
    pub(crate) overshoot: u64,
}

/// The peak usage of every counter that admitted anything.
pub(crate) fn peak_usage(history: &History) -> Vec<PeakUsage> {
    let of_key = |(key, operations): (Interned, Vec<Operation>)| {
        let spans = constant_bound_spans(history, key);
        let worst = |of: &dyn Fn(&Span, &[Operation]) -> u64| {
            spans.iter().map(|span| of(span, &within(&operations, span))).max().unwrap_or(0)
        };
        PeakUsage {
            key,
            admitted: operations.iter().map(|operation| operation.cost).sum(),
            largest_burst: worst(&|span, operations| {
                let refill_only = Bound { burst: 0, ..span.bound };
                worst_excess(operations, refill_only).map_or(0, |excess| excess.beyond)
            }),
            burst_allowed: spans.iter().map(|span| burst_with_overshoot(span.bound)).max().unwrap_or(0),
            overshoot: overshoot(history, key, &operations),
        }
    };
    charges(history).into_iter().map(of_key).collect()
}

/// By how many tokens these admissions of one counter exceed its bound, in the worst interval or window.
pub(crate) fn overshoot(history: &History, key: Interned, operations: &[Operation]) -> u64 {
    let intervals = constant_bound_spans(history, key)
        .into_iter()
        .filter_map(|span| excess(&within(operations, &span), &span));
    let windows = super::windows::overfull(history, key, operations).into_iter();
    intervals.map(|excess| excess.beyond).chain(windows.map(|one| one.admitted - one.most)).max().unwrap_or(0)
}

fn burst_with_overshoot(bound: Bound) -> u64 {
    let max_overshoot_ppm = bound.over_ppm;
    let units = u128::from(bound.burst) * u128::from(1_000_000 + max_overshoot_ppm) / 1_000_000;
    u64::try_from(units).unwrap_or(u64::MAX)
}

pub(super) fn findings(history: &History) -> Vec<Finding> {
    let mut found = Vec::new();
    for (key, operations) in charges(history) {
        // During a change of regions, the old and the new counter both decide.
        let Groups { outside_changes, during_changes } = split_at_region_changes(history, &operations);
        for span in constant_bound_spans(history, key) {
            let span = span.times(eventual_regions(history, key));
            let bound = Bound { burst: span.bound.burst.saturating_mul(2), ..span.bound };
            let of_two_counters = Span { bound, sliding_log_bound: None, ..span };
            let outside_changes = outside_changes.iter().map(|group| (group, &span));
            for (group, span) in
                outside_changes.chain(during_changes.iter().map(|group| (group, &of_two_counters)))
            {
                let excess = excess(&within(group, span), span);
                found.extend(excess.map(|excess| finding(history.text(key), excess)));
            }
        }
    }
    found.extend(super::windows::findings(history));
    found.extend(exceeded_fallback_shares(history));
    found
}

fn finding(whose: &str, excess: Excess) -> Finding {
    let Excess { from, to, admitted, beyond } = excess;
    let length = seconds(to - from);
    Finding::at(
        from,
        format!("{whose}: {admitted} tokens admitted within {length}, {beyond} beyond the bound"),
    )
}

fn excess(operations: &[Operation], span: &Span) -> Option<Excess> {
    // A sliding log has a tighter bound for intervals shorter than its period.
    let sliding_log_bound =
        span.sliding_log_bound.and_then(|(units, length)| worst_short_interval(operations, units, length));
    sliding_log_bound.or_else(|| worst_excess(operations, span.bound))
}

/// The operations that lie entirely within a span.
fn within(operations: &[Operation], span: &Span) -> Vec<Operation> {
    let inside = |operation: &&Operation| span.from <= operation.invoked && operation.returned <= span.to;
    operations.iter().filter(inside).copied().collect()
}

/// Finds sidecars that admitted more than their share of the fallback reserve. Restarted ones are skipped, because they get
/// a new share under the same name.
fn exceeded_fallback_shares(history: &History) -> Vec<Finding> {
    let restarted: BTreeSet<&str> = history
        .faults
        .iter()
        .filter(|fault| ["kill", "replace", "restart"].iter().any(|word| fault.name.contains(word)))
        .map(|fault| fault.target.as_str())
        .collect();
    let mut by_edge: BTreeMap<(Interned, Interned), Vec<Operation>> = BTreeMap::new();
    for call in &history.calls {
        let (Some(Source::Fallback), Some(returned)) = (call.source, call.returned) else { continue };
        let is_charge = super::charges::is_charged(call) && call.cost > 0;
        let [key] = history.keys(call.keys) else { continue };
        if is_charge && !restarted.contains(history.text(call.endpoint)) {
            let operation = Operation { invoked: call.invoked, returned, cost: call.cost };
            by_edge.entry((*key, call.endpoint)).or_default().push(operation);
        }
    }
    let mut found = Vec::new();
    for ((key, endpoint), operations) in by_edge {
        // The share is constant only if the rules never change.
        let [rules] = history.rules.as_slice() else { continue };
        let Some(bound) =
            history.limit(key, rules).and_then(|limit| share(limit, history.run.clock_drift_ppm))
        else {
            continue;
        };
        if let Some(excess) = worst_excess(&operations, bound) {
            let whose =
                format!("{} from the fallback reserve of {}", history.text(key), history.text(endpoint));
            found.push(finding(&whose, excess));
        }
    }
    found
}

/// The bound on one sidecar's share. Windowed limits give a share per window, and an interval can touch two windows.
fn share(limit: &Limit, clock_drift_ppm: u64) -> Option<Bound> {
    let local = if limit.on_unavailable == OnUnavailable::Local { millionths(limit.local_share) } else { 0 };
    let ppm = local + millionths(limit.max_overshoot);
    let edges = limit.edges.filter(|edges| *edges > 0)?;
    let at_once = largest_burst(limit);
    let part = u128::from(at_once) * u128::from(ppm) / (u128::from(edges) * 1_000_000);
    Some(Bound {
        burst: u64::try_from(part).ok()?,
        units: limit.amount.checked_mul(ppm)?,
        period: Duration::from_nanos(limit.period_ns.checked_mul(edges)?).checked_mul(1_000_000)?,
        // Allow for fast clocks. `max_overshoot` is already part of the share.
        fast_ppm: clock_drift_ppm,
        over_ppm: 0,
    })
}

fn largest_burst(limit: &Limit) -> u64 {
    use crate::history::Algorithm::{
        FixedWindow, LeakyBucket, Shaper, SlidingCounter, SlidingLog, TokenBucket,
    };
    match limit.algorithm {
        TokenBucket | LeakyBucket | Shaper => limit.burst,
        FixedWindow | SlidingCounter | SlidingLog => limit.amount.saturating_mul(2),
    }
}

#[cfg(test)]
mod tests {
    use super::super::assert_findings;
    use super::*;
    use crate::history::fixtures::{
        SECOND, allowed, fault, history_10_per_second, history_with_limits, over_limit, per_second_limit,
        unanswered_check,
    };
    use crate::history::{Algorithm, Check, Event, FaultPhase, OutcomeLookup, Rules};

    /// Ten at once and one each tenth of a second, for two seconds: exactly the bound.
    fn at_the_bound() -> Vec<Check> {
        let refill = (1..20).map(|tenth| allowed(tenth * SECOND / 10, 1));
        (0..10).map(|_| allowed(0, 1)).chain(refill).collect()
    }

    fn findings_of(checks: Vec<Check>) -> Vec<Finding> {
        findings(&history_10_per_second().with_checks(checks))
    }

    #[test]
    fn the_bound_may_be_reached_and_not_exceeded() {
        assert_findings(&findings_of(at_the_bound()), 0, "");
        let mut one_more = at_the_bound();
        one_more.push(allowed(19 * SECOND / 10, 1));
        assert_findings(
            &findings_of(one_more),
            1,
            "shop/a=x: 30 tokens admitted within 1.900 s, 1 beyond the bound",
        );
    }

    #[test]
    fn each_key_has_its_own_bound() {
        let other =
            at_the_bound().into_iter().map(|check| Check { keys: vec!["shop/a=y".to_owned()], ..check });
        assert_findings(&findings_of(at_the_bound().into_iter().chain(other).collect()), 0, "");
    }

    #[test]
    fn refusals_unresolved_requests_and_retries_do_not_count() {
        let mut checks = at_the_bound();
        checks.extend([over_limit(SECOND, 5), unanswered_check(SECOND, 5, "lost")]);
        checks[3].id = Some("r".to_owned());
        checks.push(Check { id: Some("r".to_owned()), ..allowed(SECOND, 1) });
        assert_findings(&findings_of(checks), 0, "");
    }

    #[test]
    fn a_request_resolved_as_charged_counts() {
        let mut checks = at_the_bound();
        checks.push(unanswered_check(0, 1, "lost"));
        let charged = vec!["shop/a=x".to_owned()];
        let lookup = Event::OutcomeLookup(OutcomeLookup {
            at: 19 * SECOND / 10,
            id: "lost".to_owned(),
            charged,
            ..OutcomeLookup::default()
        });
        assert_findings(&findings(&history_10_per_second().with_checks(checks).with(lookup)), 1, "1 beyond");
    }

    #[test]
    fn operations_that_overlap_the_ends_of_an_interval_are_not_counted_to_it() {
        let mut checks = at_the_bound();
        checks.push(Check { invoked: SECOND, returned: Some(9 * SECOND), ..allowed(0, 10) });
        assert_findings(&findings_of(checks), 0, "");
    }

    #[test]
    fn a_lower_limit_binds_once_it_is_in_force_and_not_before() {
        let lowered = |in_force_at| {
            let limits = vec![per_second_limit("a", 5)];
            let rules = Rules { version: 2, sent_at: 100, in_force_at: Some(in_force_at), limits };
            let burst = |at| (0..8).map(move |_| allowed(at, 1));
            history_10_per_second().with(Event::Rules(rules)).with_checks(burst(SECOND))
        };
        assert_findings(&findings(&lowered(2 * SECOND)), 0, "");
        assert_findings(&findings(&lowered(200)), 1, "3 beyond");
    }

    #[test]
    fn usage_from_before_a_region_change_counts_unless_the_region_was_retired() {
        // Removing a region migrates its counters. Retiring one gives it up as lost, with its counters.
        let changed = |kind: &str, checks: &[(u64, u64)]| {
            let change = |at, phase| fault(at, "region-change", "region-eu", phase);
            let history = history_10_per_second().with(fault(100, kind, "node-1", FaultPhase::Begin));
            let history = history.with(change(100, FaultPhase::Begin)).with(change(200, FaultPhase::End));
            findings(&history.with_checks(checks.iter().map(|&(at, cost)| allowed(at, cost))))
        };
        assert_findings(&changed("remove-region", &[(0, 10), (150, 20)]), 0, "");
        assert_findings(&changed("remove-region", &[(150, 21)]), 1, "1 beyond");
        assert_findings(&changed("remove-region", &[(0, 10), (300, 1)]), 1, "1 beyond");
        assert_findings(&changed("retire-region", &[(0, 10), (300, 10)]), 0, "");
        assert_findings(&changed("retire-region", &[(0, 10), (300, 11)]), 1, "1 beyond");
    }

    #[test]
    fn an_eventual_rule_may_admit_its_limit_in_each_region_and_the_excess_is_still_measured() {
        for algorithm in [Algorithm::TokenBucket, Algorithm::SlidingLog] {
            let limit = Limit { algorithm, eventual_regions: Some(2), ..per_second_limit("a", 10) };
            let admitting = |cost| history_with_limits(vec![limit.clone()]).with_checks([allowed(0, cost)]);
            assert_findings(&findings(&admitting(20)), 0, "");
            assert_eq!(peak_usage(&admitting(20))[0].overshoot, 10);
            assert_findings(&findings(&admitting(21)), 1, "1 beyond");
        }
    }

    #[test]
    fn max_overshoot_widens_the_bound() {
        let wide = || history_with_limits(vec![Limit { max_overshoot: 0.2, ..per_second_limit("a", 10) }]);
        assert_findings(&findings(&wide().with_checks([allowed(0, 12)])), 0, "");
        assert_findings(&findings(&wide().with_checks([allowed(0, 13)])), 1, "1 beyond");
    }

    #[test]
    fn two_full_windows_may_touch_and_three_may_not() {
        let windowed = || {
            history_with_limits(vec![Limit {
                algorithm: Algorithm::FixedWindow,
                ..per_second_limit("a", 10)
            }])
        };
        let full = |at| allowed(at, 10);
        assert_findings(&findings(&windowed().with_checks([full(999), full(1_001)])), 0, "");
        assert_findings(
            &findings(&windowed().with_checks([full(999), full(1_001), full(1_002)])),
            1,
            "10 beyond",
        );
    }

    #[test]
    fn a_sliding_log_entry_counts_for_a_whole_period() {
        let log = || {
            history_with_limits(vec![Limit { algorithm: Algorithm::SlidingLog, ..per_second_limit("a", 10) }])
        };
        let pair = |apart| [allowed(0, 10), allowed(apart, 10)];
        assert_findings(&findings(&log().with_checks(pair(SECOND))), 0, "");
        assert_findings(&findings(&log().with_checks(pair(SECOND - 1))), 1, "10 beyond");
    }

    #[test]
    fn a_cut_off_sidecar_admits_at_most_its_share() {
        let shared = || {
            let on_unavailable = OnUnavailable::Local;
            let limit = per_second_limit("a", 10);
            history_with_limits(vec![Limit { on_unavailable, local_share: 0.4, edges: Some(2), ..limit }])
        };
        let from_reserve = |cost| Check {
            degraded: true,
            source: Some(Source::Fallback),
            endpoint: "edge-1".to_owned(),
            ..allowed(5, cost)
        };
        assert_findings(&findings(&shared().with_checks([from_reserve(2)])), 0, "");
        assert_findings(
            &findings(&shared().with_checks([from_reserve(3)])),
            1,
            "shop/a=x from the fallback reserve of edge-1: 3 tokens",
        );
        let restarted = shared().with(fault(3, "kill", "edge-1", FaultPhase::Once));
        assert_findings(&findings(&restarted.with_checks([from_reserve(3)])), 0, "");
    }

    #[test]
    fn peak_usage_is_reported_without_a_violation() {
        let history = history_10_per_second().with_checks([allowed(0, 7), allowed(SECOND / 2, 5)]);
        let key = history.interned("shop/a=x").expect("it was asked for");
        let expected = PeakUsage { key, admitted: 12, largest_burst: 7, burst_allowed: 10, overshoot: 0 };
        assert_eq!(peak_usage(&history), [expected]);
    }
}
