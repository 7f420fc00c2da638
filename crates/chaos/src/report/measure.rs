//! Statistics of a whole run for the report. They do not affect the verdict.

use std::collections::{BTreeMap, BTreeSet};

use crate::check::undershoot::{calls_by_key, undershoot};
use crate::check::{PeakUsage, failovers, peak_usage, undecided_when_steady};
use crate::history::{Call, History, Interned, Mode, Outcome, PhaseName, Source, State};

/// The source of a decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DecidedBy {
    Owner,
    Lease,
    DenyCache,
    Fallback,
    /// The check failed open or closed, or got no response.
    Undecided,
}

/// In the order of the plot's colours.
pub(crate) const SOURCES: [DecidedBy; 5] =
    [DecidedBy::Lease, DecidedBy::Owner, DecidedBy::DenyCache, DecidedBy::Fallback, DecidedBy::Undecided];

impl DecidedBy {
    pub(crate) fn of(call: &Call) -> Self {
        match (call.outcome, call.source) {
            (Outcome::Unavailable | Outcome::Unknown, _) | (_, None) => Self::Undecided,
            (_, Some(Source::Fallback | Source::BestEffort)) => Self::Fallback,
            (_, Some(_)) if call.degraded => Self::Undecided,
            (_, Some(Source::Owner)) => Self::Owner,
            (_, Some(Source::Lease)) => Self::Lease,
            (_, Some(Source::DenyCache)) => Self::DenyCache,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Owner => "owner",
            Self::Lease => "lease",
            Self::DenyCache => "deny cache",
            Self::Fallback => "fallback",
            Self::Undecided => "undecided",
        }
    }
}

/// Latency percentiles in nanoseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Latency {
    pub(crate) p50: u64,
    pub(crate) p99: u64,
    pub(crate) max: u64,
}

impl Latency {
    /// `None` without samples.
    pub(crate) fn of(mut ns: Vec<u64>) -> Option<Self> {
        ns.sort_unstable();
        let at = |percent: usize| ns.get(ns.len().saturating_sub(1) * percent / 100).copied();
        Some(Self { p50: at(50)?, p99: at(99)?, max: at(100)? })
    }
}

/// Unanswered requests with an id, by the outcome that was looked up afterwards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Unanswered {
    pub(crate) charged: usize,
    pub(crate) refused: usize,
    /// In no reply cache: they never arrived or were never applied.
    pub(crate) absent: usize,
    /// The lookup failed.
    pub(crate) unknown: usize,
}

impl Unanswered {
    fn of(history: &History) -> Self {
        let mut found = Self::default();
        let unanswered = |call: &&Call| matches!(call.outcome, Outcome::Unavailable | Outcome::Unknown);
        let ids: BTreeSet<Interned> =
            history.calls.iter().filter(unanswered).filter_map(|call| call.id).collect();
        for id in ids {
            let count = match history.looked_up_outcomes.get(&id) {
                None => &mut found.unknown,
                Some(lookup) if lookup.refused => &mut found.refused,
                Some(lookup) if lookup.charged.is_empty() => &mut found.absent,
                Some(_) => &mut found.charged,
            };
            *count += 1;
        }
        found
    }
}

/// Times are in nanoseconds.
#[derive(Clone, Debug, Default)]
pub(crate) struct RunStats {
    pub(crate) checks: usize,
    pub(crate) allowed: usize,
    pub(crate) over_limit: usize,
    pub(crate) by: BTreeMap<DecidedBy, usize>,
    pub(crate) unanswered: Unanswered,
    /// Tokens beyond the bound, on the worst counter.
    pub(crate) overshoot: u64,
    /// The counter that came nearest to its bound.
    pub(crate) fullest: Option<(PeakUsage, String)>,
    /// For each kill, the failover time of its slowest key, in ascending order.
    pub(crate) failovers: Vec<u64>,
    /// Kills after which some key never got an owner.
    pub(crate) unfinished_failovers: usize,
    /// The longest time that a key had requests but no decision.
    pub(crate) stall: u64,
    /// The tokens that an exact limiter would have admitted, and how many of them were refused.
    pub(crate) exact: u64,
    pub(crate) undershoot: u64,
    /// The tokens leased, and how many of them expired unreported.
    pub(crate) leased: u64,
    pub(crate) wasted: u64,
    /// Calls to owners.
    pub(crate) hops: Option<u64>,
    /// The number of undecided checks in the steady phase, and of all checks in it.
    pub(crate) undecided_when_steady: (usize, usize),
    /// Before the first fault, during faults and recovery, and in the steady phase.
    pub(crate) latency: [Option<Latency>; 3],
}

impl RunStats {
    pub(crate) fn of(history: &History) -> Self {
        let count = |outcome| history.calls.iter().filter(|call| call.outcome == outcome).count();
        let mut by = BTreeMap::new();
        // Leaves out the calls that gave up early on purpose.
        for call in history.awaited_calls() {
            *by.entry(DecidedBy::of(call)).or_default() += 1;
        }
        let peak_usage = peak_usage(history);
        let share = |peak_usage: &&PeakUsage| {
            peak_usage.largest_burst.saturating_mul(1_000_000) / peak_usage.burst_allowed.max(1)
        };
        let fullest = peak_usage
            .iter()
            .max_by_key(share)
            .map(|peak_usage| (*peak_usage, history.text(peak_usage.key).to_owned()));
        let (exact, undershoot) = undershoot(history);
        let (failovers, unfinished_failovers) = failovers_by_kill(history);
        Self {
            checks: history.calls.len(),
            allowed: count(Outcome::Allowed),
            over_limit: count(Outcome::OverLimit),
            by,
            unanswered: Unanswered::of(history),
            overshoot: peak_usage.iter().map(|peak_usage| peak_usage.overshoot).max().unwrap_or(0),
            fullest,
            failovers,
            unfinished_failovers,
            stall: if history.run.mode == Mode::ScenarioLoads { longest_stall(history) } else { 0 },
            exact,
            undershoot,
            leased: at_end(history, |state| state.lease_totals.map(|lease_totals| lease_totals.granted))
                .unwrap_or(0),
            wasted: at_end(history, |state| state.lease_totals.map(|lease_totals| lease_totals.wasted))
                .unwrap_or(0),
            hops: at_end(history, |state| state.hops),
            undecided_when_steady: undecided_when_steady(history),
            latency: latency(history),
        }
    }

    pub(crate) fn failover_p50(&self) -> Option<u64> {
        self.failovers.get(self.failovers.len().saturating_sub(1) / 2).copied()
    }

    pub(crate) fn count(&self, by: DecidedBy) -> usize {
        self.by.get(&by).copied().unwrap_or(0)
    }
}

/// Sums the last value that each process reported.
fn at_end(history: &History, number: fn(&State) -> Option<u64>) -> Option<u64> {
    let mut last: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for state in &history.process_states {
        let Some(now) = number(state) else { continue };
        let known = last.entry(&state.node).or_insert((state.at, now));
        if state.at >= known.0 {
            *known = (state.at, now);
        }
    }
    (!last.is_empty()).then(|| last.values().map(|(_, now)| now).sum())
}

fn failovers_by_kill(history: &History) -> (Vec<u64>, usize) {
    let mut kills: BTreeMap<u64, Option<u64>> = BTreeMap::new();
    for failover in failovers(history) {
        let slowest = kills.entry(failover.at).or_insert(Some(0));
        *slowest = slowest.zip(failover.took_ns).map(|(before, after)| before.max(after));
    }
    let mut times: Vec<u64> = kills.values().flatten().copied().collect();
    times.sort_unstable();
    (times, kills.values().filter(|slowest| slowest.is_none()).count())
}

fn latency(history: &History) -> [Option<Latency>; 3] {
    let first_fault = history.faults.iter().map(|fault| fault.at).min().unwrap_or(u64::MAX);
    let steady = history.phase_start(PhaseName::Steady).unwrap_or(u64::MAX);
    let between = |from: u64, to: u64| {
        let inside = history.awaited_calls().filter(|call| (from..to).contains(&call.invoked));
        Latency::of(inside.filter_map(|call| Some(call.returned? - call.invoked)).collect())
    };
    [between(0, first_fault.min(steady)), between(first_fault, steady), between(steady, u64::MAX)]
}

/// The longest time that a key had requests but no decision.
fn longest_stall(history: &History) -> u64 {
    let (mut longest, until) = (0, history.load_end());
    for calls in calls_by_key(history).into_values() {
        let decided = |call: &&&Call| DecidedBy::of(call) != DecidedBy::Undecided;
        let ends = calls.iter().filter(decided).filter_map(|call| call.returned);
        let mut ends: Vec<u64> = ends.filter(|returned| *returned <= until).collect();
        ends.sort_unstable();
        for pair in ends.windows(2) {
            if pair[1] - pair[0] <= longest {
                continue;
            }
            let waited = |call: &&&Call| {
                let open = DecidedBy::of(call) == DecidedBy::Undecided
                    || call.returned.is_some_and(|returned| returned > pair[0]);
                // An unanswered call has no known end, so it counts only if it was sent during the stall.
                let until = call.returned.unwrap_or(call.invoked);
                open && !call.gave_up_early && call.invoked < pair[1] && until > pair[0]
            };
            let first = calls.iter().filter(waited).map(|call| call.invoked.max(pair[0])).min();
            longest = longest.max(pair[1] - first.unwrap_or(pair[1]));
        }
    }
    longest
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::fixtures::{
        MS, SECOND, allowed, fault, history_10_per_second, phase, unanswered_check,
    };
    use crate::history::{Check, Event, Fault, FaultPhase, LeaseTotals, OutcomeLookup};

    #[test]
    fn a_key_stalls_while_it_has_requests_but_no_decision() {
        let idle = history_10_per_second().with_checks([allowed(0, 1), allowed(9 * SECOND, 1)]);
        assert_eq!(RunStats::of(&idle).stall, 0);
        let waited = Check { returned: Some(3 * SECOND), ..allowed(SECOND, 1) };
        assert_eq!(
            RunStats::of(&history_10_per_second().with_checks([allowed(0, 1), waited])).stall,
            2 * SECOND
        );
        let lost = history_10_per_second().with_checks([
            allowed(0, 1),
            unanswered_check(SECOND, 1, "r"),
            allowed(5 * SECOND, 1),
        ]);
        assert_eq!(RunStats::of(&lost).stall, 4 * SECOND);
        // Neither an earlier unanswered call nor the time after the load extends a stall.
        let idle = history_10_per_second().with_checks([
            unanswered_check(0, 1, "r"),
            allowed(SECOND, 1),
            allowed(5 * SECOND, 1),
        ]);
        assert_eq!(RunStats::of(&idle).stall, 0);
        let stopped = history_10_per_second().with_checks([
            allowed(0, 1),
            unanswered_check(SECOND, 1, "r"),
            allowed(9 * SECOND, 1),
        ]);
        assert_eq!(RunStats::of(&stopped.with(phase(2 * SECOND, PhaseName::OutcomeLookups))).stall, 0);
    }

    #[test]
    fn a_kill_takes_as_long_as_its_slowest_key() {
        let kill = Fault { at: SECOND, targets_owner: true, phase: FaultPhase::Once, ..Fault::default() };
        let on = |key: &str, after| Check {
            keys: vec![format!("shop/a={key}")],
            returned: Some(SECOND + after),
            ..allowed(SECOND, 1)
        };
        let history = history_10_per_second()
            .with(Event::Fault(kill))
            .with_checks([on("x", 5 * MS), on("y", 700 * MS)]);
        let run_stats = RunStats::of(&history);
        assert_eq!((run_stats.failovers.as_slice(), run_stats.unfinished_failovers), (&[700 * MS][..], 0));
        assert_eq!(run_stats.failover_p50(), Some(700 * MS));
    }

    #[test]
    fn unanswered_requests_are_counted_by_their_true_outcome() {
        let found = |id: &str, charged: &[&str], refused| {
            let charged = charged.iter().map(|key| (*key).to_owned()).collect();
            Event::OutcomeLookup(OutcomeLookup { at: 9, id: id.to_owned(), charged, refused })
        };
        let ids = ["charged", "refused", "absent", "unknown", "unknown too"];
        let asked = history_10_per_second().with_checks(ids.map(|id| unanswered_check(5, 1, id)));
        // A successful retry does not remove the request from the count.
        let again = Check { id: Some("charged".to_owned()), ..allowed(8, 1) };
        let history = asked
            .with_checks([again, allowed(5, 1)])
            .with(found("charged", &["shop/a=x"], false))
            .with(found("refused", &[], true))
            .with(found("absent", &[], false));
        let expected = Unanswered { charged: 1, refused: 1, absent: 1, unknown: 2 };
        assert_eq!(RunStats::of(&history).unanswered, expected);
    }

    #[test]
    fn abandoned_calls_do_not_affect_availability() {
        let gave_up_early = Check { gave_up_early: true, ..unanswered_check(5, 1, "r") };
        let run_stats = RunStats::of(&history_10_per_second().with_checks([gave_up_early, allowed(6, 1)]));
        assert_eq!((run_stats.count(DecidedBy::Undecided), run_stats.count(DecidedBy::Owner)), (0, 1));
    }

    #[test]
    fn latency_is_split_by_phase() {
        let took = |at, ns| Check { returned: Some(at + ns), ..allowed(at, 1) };
        let history = history_10_per_second()
            .with(fault(10, "kill", "n", FaultPhase::Once))
            .with(phase(20, PhaseName::Steady))
            .with_checks([took(5, 1), took(12, 7), took(13, 9), took(30, 2)]);
        let latency = RunStats::of(&history).latency.map(|latency| latency.map(|latency| latency.max));
        assert_eq!(latency, [Some(1), Some(9), Some(2)]);
    }

    #[test]
    fn the_last_values_of_all_processes_are_summed() {
        let lease_totals = |at, node: &str, granted| {
            let lease_totals = Some(LeaseTotals { granted, wasted: 1, ..LeaseTotals::default() });
            Event::State(State { at, node: node.to_owned(), lease_totals, ..State::default() })
        };
        let history = history_10_per_second()
            .with(lease_totals(1, "n1", 5))
            .with(lease_totals(2, "n1", 7))
            .with(lease_totals(2, "n2", 1));
        let run_stats = RunStats::of(&history.with_checks([allowed(1, 1)]));
        assert_eq!((run_stats.leased, run_stats.wasted, run_stats.hops), (8, 2, None));
    }
}
