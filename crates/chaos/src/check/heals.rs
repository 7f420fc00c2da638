//! Checks recovery: the keys of a killed owner fail over in time, and in the steady phase, after all faults
//! have ended, requests are decided again without an operator.

use std::collections::BTreeMap;

use super::spans::constant_bound_spans;
use super::{Finding, seconds};
use crate::history::{
    Algorithm, BusyPeriods, Call, FaultPhase, History, Interned, Limit, Mode, Outcome, PhaseName, Source,
};

/// The state that a run records when the recovery phase times out. Its note names the processes that are not ready.
pub(crate) const RECOVERY_TIMED_OUT: &str = "not-healed";

/// How that note describes a crash, which no busy machine explains.
pub(crate) const EXITED: &str = "has exited";

/// A key's failover is measured only if it is requested within this many nanoseconds of the kill.
const REQUEST_GAP_NS_MAX: u64 = 200_000_000;

/// The failover of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Failover {
    /// When its owner was killed.
    pub(crate) at: u64,
    pub(crate) key: Interned,
    /// The time until a check showed that the key had an owner again, less the time in which no caller waited or was
    /// refused. `None` if no check did.
    pub(crate) took_ns: Option<u64>,
    /// How long callers waited or were refused.
    pub(crate) waited: u64,
    /// Whether no other fault was active until the failover ended or was overdue.
    pub(crate) is_only_fault: bool,
}

/// The failover of every key that was requested just after a kill. The history does not say which keys the killed node
/// owned, so the others appear with a time near zero.
pub(crate) fn failovers(history: &History) -> Vec<Failover> {
    let kills = history.faults.iter().filter(|fault| fault.targets_owner && fault.phase != FaultPhase::End);
    let kills: Vec<u64> = kills.map(|kill| kill.at).collect();
    // This needs a steady load on each key. For other traffic, see `meter::outages`.
    if kills.is_empty() || history.run.mode != Mode::ScenarioLoads {
        return Vec::new();
    }
    let mut calls: Vec<&Call> = history.calls.iter().collect();
    calls.sort_by_key(|call| call.invoked);
    let of_kill = |at: &u64| {
        let later = &calls[calls.partition_point(|call| call.invoked < *at)..];
        after_kill(history, *at, later)
    };
    kills.iter().flat_map(of_kill).collect()
}

/// Tracks the calls on one key after a kill.
#[derive(Clone, Copy, Debug, Default)]
struct Tracker {
    /// The end of the latest call.
    until: u64,
    /// Time in which nobody waited or was refused.
    idle: u64,
    /// Whether the latest call was degraded, or refused without a known reason.
    unserved: bool,
    /// The time until an owner decided a check again.
    took_ns: Option<u64>,
    /// Whether a correct refusal can last long, as until the end of a window.
    has_long_refusals: bool,
    /// Tokens that leases from before the kill may still hold.
    leased_before: u64,
    /// The latest response that spent from a lease.
    last_lease_spend: u64,
}

impl Tracker {
    fn new(history: &History, key: Interned, kill: u64) -> Self {
        // Outstanding tokens never exceed the capacity, so take the largest that any rule has given the key so far.
        let so_far = constant_bound_spans(history, key).into_iter().filter(|span| span.from <= kill);
        let leased_before = so_far.map(|span| span.bound.burst).max().unwrap_or(u64::MAX);
        let refills_soon = |limit: &Limit| {
            matches!(limit.algorithm, Algorithm::TokenBucket | Algorithm::LeakyBucket)
                && limit.period_ns <= limit.amount.saturating_mul(REQUEST_GAP_NS_MAX)
        };
        let has_long_refusals =
            !history.rules.iter().filter_map(|rules| history.limit(key, rules)).all(refills_soon);
        Self { until: kill, leased_before, has_long_refusals, ..Self::default() }
    }

    fn add(&mut self, call: &Call, kill: u64) {
        // The gaps between quick refusals are part of the outage.
        let pause = call.invoked.saturating_sub(self.until);
        if !self.unserved || pause > REQUEST_GAP_NS_MAX {
            self.idle += pause;
        }
        let justified = self.has_long_refusals && call.outcome == Outcome::OverLimit;
        self.unserved = call.degraded || !(call.outcome == Outcome::Allowed || justified);
        self.until = self.until.max(call.returned.unwrap_or(call.invoked));
        if let Some(shown) = self.shows_an_owner(call) {
            let took_ns = (shown - kill).saturating_sub(self.idle);
            self.took_ns = Some(self.took_ns.map_or(took_ns, |first| first.min(took_ns)));
        }
    }

    /// The time by which this response proves that there was an owner. A sidecar that renews early never waits for one, so
    /// the proof is that more was spent than the dead owner can have leased.
    fn shows_an_owner(&mut self, call: &Call) -> Option<u64> {
        let returned = call.returned.filter(|_| !call.degraded)?;
        if (call.source, call.outcome) == (Some(Source::Lease), Outcome::Allowed) {
            let left = self.leased_before.checked_sub(call.cost);
            (self.leased_before, self.last_lease_spend) =
                (left.unwrap_or(0), self.last_lease_spend.max(returned));
            return left.is_none().then_some(self.last_lease_spend);
        }
        let decided = matches!(call.outcome, Outcome::Allowed | Outcome::OverLimit);
        (decided && call.source == Some(Source::Owner)).then_some(returned)
    }
}

/// `later` has all calls since the kill, in the order they were sent.
fn after_kill(history: &History, kill: u64, later: &[&Call]) -> Vec<Failover> {
    let mut keys: BTreeMap<Interned, Tracker> = BTreeMap::new();
    let mut keys_without_owner = 0;
    for call in later {
        let soon = call.invoked <= kill.saturating_add(REQUEST_GAP_NS_MAX);
        if !soon && keys_without_owner == 0 {
            break;
        }
        for key in history.keys(call.keys) {
            if soon && !keys.contains_key(key) {
                keys.insert(*key, Tracker::new(history, *key, kill));
                keys_without_owner += 1;
            }
            let Some(tracker) = keys.get_mut(key) else { continue };
            if tracker.took_ns.is_some_and(|took_ns| kill + took_ns <= call.invoked) {
                continue;
            }
            let had_no_owner = tracker.took_ns.is_none();
            tracker.add(call, kill);
            keys_without_owner -= usize::from(had_no_owner && tracker.took_ns.is_some());
        }
    }
    let failover = |(key, tracker): (Interned, Tracker)| {
        let allowed = tracker.took_ns.unwrap_or(u64::MAX).min(history.run.failover_max_ns);
        let to = (kill + tracker.idle).saturating_add(allowed);
        let waited = (tracker.until - kill).saturating_sub(tracker.idle);
        Failover {
            at: kill,
            key,
            took_ns: tracker.took_ns,
            waited,
            is_only_fault: !has_other_fault(history, kill, to),
        }
    };
    keys.into_iter().map(failover).collect()
}

/// Whether any fault other than the kill at `from` was active in the interval.
fn has_other_fault(history: &History, from: u64, to: u64) -> bool {
    history.faults.iter().filter(|fault| fault.phase != FaultPhase::End && fault.at <= to).any(|fault| {
        let same = fault.at == from && fault.targets_owner;
        let ended = history.faults.iter().any(|end| {
            end.phase == FaultPhase::End
                && (&end.name, &end.target) == (&fault.name, &fault.target)
                && (fault.at..from).contains(&end.at)
        });
        !same && !ended && (fault.phase == FaultPhase::Begin || fault.at >= from)
    })
}

pub(super) fn findings(history: &History) -> Vec<Finding> {
    findings_without(history, &BusyPeriods::NONE)
}

/// The findings that remain if the `excused` periods, in which the machine was overloaded, do not count.
pub(super) fn findings_without(history: &History, excused: &BusyPeriods) -> Vec<Finding> {
    let mut failovers = failovers(history);
    for Failover { at, took_ns, waited, .. } in &mut failovers {
        (*took_ns, *waited) =
            (took_ns.map(|took_ns| excused.deduct(*at, took_ns)), excused.deduct(*at, *waited));
    }
    let slow = slow_median(history, &failovers);
    let late = failovers.into_iter().filter(|failover| {
        // The deadline does not apply to overlapping faults.
        failover.is_only_fault && failover.took_ns.unwrap_or(failover.waited) > history.run.failover_max_ns
    });
    let mut found: Vec<Finding> = late
        .map(|failover| {
            let (key, waited) =
                (history.text(failover.key), seconds(failover.took_ns.unwrap_or(failover.waited)));
            let when = if failover.took_ns.is_some() { "after" } else { "not within" };
            Finding::at(failover.at, format!("{key}: granted again {when} {waited} after its owner failed"))
        })
        .collect();
    found.extend(slow);
    if overloaded(history).is_none() {
        found.extend(unserved(history, excused));
    }
    found.extend(unrecovered(history, excused));
    found
}

/// A finding if the median failover is too slow.
fn slow_median(history: &History, failovers: &[Failover]) -> Option<Finding> {
    let most = history.run.failover_p50_ns?;
    let mut slowest: BTreeMap<u64, u64> = BTreeMap::new();
    for failover in failovers.iter().filter(|failover| failover.is_only_fault) {
        let of_kill = slowest.entry(failover.at).or_default();
        *of_kill = failover.took_ns.unwrap_or(failover.waited).max(*of_kill);
    }
    let mut kills: Vec<u64> = slowest.into_values().collect();
    kills.sort_unstable();
    let median = *kills.get(kills.len().checked_sub(1)? / 2)?;
    let what = || {
        let (median, most) = (seconds(median), seconds(most));
        format!("the median of {} failovers is {median}, and the maximum is {most}", kills.len())
    };
    (median > most).then(|| Finding::untimed(what()))
}

/// Finds processes that did not recover, even if they got no requests.
fn unrecovered(history: &History, excused: &BusyPeriods) -> impl Iterator<Item = Finding> {
    let notes = history.reached.iter().filter(|reached| reached.name == RECOVERY_TIMED_OUT);
    let began = history.phase_start(PhaseName::Recovery).unwrap_or(0);
    let mostly_busy = move |until: u64| excused.within_ns(began, until) > until.saturating_sub(began) / 2;
    notes
        .filter(move |late| late.note.contains(EXITED) || !mostly_busy(late.at))
        .map(|late| Finding::at(late.at, format!("not recovered in time: {}", late.note)))
}

/// In the steady phase, one check in this many may be undecided, because the machine may be busy.
const UNSERVED_ONE_IN: usize = 10;

/// A gap of this many nanoseconds between requests ends an outage, because the key's state during it is unknown.
const IDLE_NS: u64 = 1_000_000_000;

/// A key's availability in the steady phase.
#[derive(Clone, Copy, Debug, Default)]
struct Availability {
    checks: usize,
    unserved: usize,
    /// The start of the current outage.
    since: Option<u64>,
    /// The length and start of the longest outage.
    longest: (u64, u64),
    /// The end of the latest call.
    last: u64,
}

/// Under a user's rules, the percentage of requests that were undecided before the first fault, if that is more than the steady
/// state may have. The machine or the user's timeout is then the cause, and the steady state says nothing about recovery.
pub(super) fn overloaded(history: &History) -> Option<usize> {
    let first_fault = history.faults.iter().map(|fault| fault.at).min().unwrap_or(u64::MAX);
    // Only awaited calls measure availability. The others gave up early on purpose.
    let before = || history.awaited_calls().filter(|call| call.returned.is_some_and(|at| at < first_fault));
    let (undecided, all) =
        (before().filter(|call| call.is_degraded_or_unanswered()).count(), before().count());
    (history.run.mode == Mode::UserRules && undecided * UNSERVED_ONE_IN > all).then(|| undecided * 100 / all)
}

/// Finds keys that were undecided in the steady phase too often, or for longer than a failover may take.
fn unserved(history: &History, excused: &BusyPeriods) -> Vec<Finding> {
    let mut found = Vec::new();
    for (key, served) in steady(history, excused) {
        let (longest, at) = served.longest;
        if longest > history.run.failover_max_ns {
            found.push(Finding::at(
                at,
                format!("{key}: undecided for {} in the steady state", seconds(longest)),
            ));
        } else if served.unserved * UNSERVED_ONE_IN > served.checks {
            let what = format!(
                "{key}: {} of {} checks were undecided in the steady state",
                served.unserved, served.checks
            );
            found.push(Finding::at(at, what));
        }
    }
    found
}

/// The number of undecided checks in the steady phase, and of all checks in it.
pub(crate) fn undecided_when_steady(history: &History) -> (usize, usize) {
    steady(history, &BusyPeriods::NONE)
        .values()
        .fold((0, 0), |sum, key| (sum.0 + key.unserved, sum.1 + key.checks))
}

/// By key; under a user's rules by limit, because each of their keys has only a few requests.
fn steady<'a>(history: &'a History, excused: &BusyPeriods) -> BTreeMap<&'a str, Availability> {
    let Some(steady) = history.phase_start(PhaseName::Steady) else { return BTreeMap::new() };
    let end = history.phase_start(PhaseName::End).unwrap_or_else(|| history.end());
    let mut calls: Vec<&Call> =
        history.awaited_calls().filter(|call| (steady..end).contains(&call.invoked)).collect();
    // An admission from the rule's `max_overshoot` says nothing about the owner.
    calls.retain(|call| {
        !(call.from_max_overshoot || (call.is_degraded_or_unanswered() && excused.affects(call)))
    });
    calls.sort_by_key(|call| call.returned.unwrap_or(call.invoked));
    let mut keys: BTreeMap<&str, Availability> = BTreeMap::new();
    for call in calls {
        // The end of the run cut this call off.
        if call.returned.is_none() && call.invoked >= end.saturating_sub(REQUEST_GAP_NS_MAX) {
            continue;
        }
        let unserved = call.is_degraded_or_unanswered();
        for key in history.keys(call.keys) {
            let key = history.text(*key);
            let limit = key.split_once('=').filter(|_| history.run.mode != Mode::ScenarioLoads);
            keys.entry(limit.map_or(key, |(limit, _)| limit)).or_default().add(call, unserved);
        }
    }
    for served in keys.values_mut() {
        // An open outage ends with the last call.
        served.extend_outage(served.last);
    }
    keys
}

impl Availability {
    fn add(&mut self, call: &Call, unserved: bool) {
        self.checks += 1;
        if call.invoked > self.last.saturating_add(IDLE_NS) {
            self.extend_outage(self.last);
            self.since = None;
        }
        self.last = self.last.max(call.returned.unwrap_or(call.invoked));
        self.unserved += usize::from(unserved);
        if unserved {
            self.since = Some(self.since.unwrap_or(call.invoked).min(call.invoked));
        } else {
            self.extend_outage(call.returned.unwrap_or(call.invoked));
            self.since = None;
        }
    }

    /// Extends the current outage, if any, to `at`.
    fn extend_outage(&mut self, at: u64) {
        if let Some(since) = self.since {
            self.longest = self.longest.max((at.saturating_sub(since), since));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::assert_findings;
    use super::*;
    use crate::history::fixtures::{
        MS, SECOND, allowed, fault, history_10_per_second, over_limit, phase, unanswered_check,
    };
    use crate::history::{Check, Event, Fault, Reached};

    fn killed(at: u64) -> Event {
        let (name, target) = ("kill".to_owned(), "node-1".to_owned());
        Event::Fault(Fault {
            at,
            name,
            target,
            targets_owner: true,
            phase: FaultPhase::Once,
            ..Fault::default()
        })
    }

    /// A check that is sent at the kill and answered `ns` later.
    fn granted_after(ns: u64) -> Check {
        Check { returned: Some(SECOND + ns), ..allowed(SECOND, 1) }
    }

    #[test]
    fn the_keys_of_a_killed_owner_are_granted_again_in_time() {
        let kill =
            |took_ns| history_10_per_second().with(killed(SECOND)).with_checks([granted_after(took_ns)]);
        assert_findings(&findings(&kill(2 * SECOND)), 0, "");
        assert_findings(&findings(&kill(2 * SECOND + MS)), 1, "shop/a=x: granted again after 2.001 s");
        let given_up = |ns| Check { returned: Some(SECOND + ns), ..unanswered_check(SECOND, 1, "r") };
        let never = |waited| history_10_per_second().with(killed(SECOND)).with_checks([given_up(waited)]);
        assert_findings(&findings(&never(3 * SECOND)), 1, "not within 3.000 s");
        assert_findings(&findings(&never(SECOND)), 0, "");
    }

    #[test]
    fn the_median_failover_has_its_own_deadline() {
        let kills = |slower: &[u64]| {
            let mut run = history_10_per_second();
            run.run.failover_p50_ns = Some(SECOND);
            for (number, took_ns) in (1..).zip(slower) {
                let at = 10 * number * SECOND;
                run = run
                    .with(killed(at))
                    .with_checks([Check { returned: Some(at + took_ns), ..allowed(at, 1) }]);
            }
            findings(&run)
        };
        assert_findings(&kills(&[300 * MS, 1_900 * MS, SECOND]), 0, "");
        assert_findings(
            &kills(&[300 * MS, 1_900 * MS, 1_100 * MS]),
            1,
            "the median of 3 failovers is 1.100 s",
        );
        assert_findings(&kills(&[]), 0, "");
    }

    #[test]
    fn an_unrecovered_process_is_reported_without_traffic() {
        let late = Reached {
            at: SECOND,
            name: RECOVERY_TIMED_OUT.to_owned(),
            note: "node-2 isn't ready".to_owned(),
        };
        let served = || history_10_per_second().with_checks([allowed(5, 1)]);
        assert_findings(&findings(&served()), 0, "");
        let unrecovered = served().with(Event::Reached(late));
        assert_findings(&findings(&unrecovered), 1, "at 1.000 s: not recovered in time: node-2 isn't ready");
    }

    #[test]
    fn a_refusal_by_the_new_owner_is_a_decision_and_a_lease_is_none() {
        let refused = Check { returned: Some(2 * SECOND), ..over_limit(SECOND, 1) };
        let from_lease = Check { source: Some(Source::Lease), ..granted_after(MS) };
        let history = history_10_per_second().with(killed(SECOND)).with_checks([from_lease, refused]);
        let took_ns: Vec<_> = failovers(&history).iter().map(|failover| failover.took_ns).collect();
        assert_eq!(took_ns, [Some(SECOND)]);
    }

    /// Spends from leases that follow each other closely, 50 ms each.
    fn spends(from: u64, count: u64) -> impl Iterator<Item = Check> {
        (0..count).map(move |number| from + number * 50 * MS).map(|at| Check {
            source: Some(Source::Lease),
            returned: Some(at + 50 * MS),
            ..allowed(at, 1)
        })
    }

    #[test]
    fn renewed_leases_prove_a_new_owner() {
        let history = history_10_per_second().with(killed(SECOND)).with_checks(spends(SECOND, 100));
        assert_findings(&findings(&history), 0, "");
        assert_eq!(failovers(&history)[0].took_ns, Some(550 * MS), "the eleventh unit of a burst of ten");
    }

    #[test]
    fn neither_old_leases_nor_quick_refusals_hide_a_slow_failover() {
        let refused =
            (150..400).map(|at| Check { source: Some(Source::DenyCache), ..over_limit(at * 10 * MS, 1) });
        let checks = spends(SECOND, 10).chain(refused).chain(spends(4 * SECOND, 10));
        let mut history = history_10_per_second().with(killed(SECOND)).with_checks(checks);
        assert_findings(&findings(&history), 1, "after 3.050 s");
        // A full window refuses until its end, with an owner or without.
        history.rules[0].limits[0].algorithm = Algorithm::FixedWindow;
        assert_findings(&findings(&history), 0, "");
    }

    #[test]
    fn an_awaited_token_counts_at_its_response() {
        let waited = Check { source: Some(Source::Lease), ..granted_after(5 * SECOND) };
        let checks = spends(SECOND + MS, 10).chain([waited]);
        assert_findings(
            &findings(&history_10_per_second().with(killed(SECOND)).with_checks(checks)),
            1,
            "after 5.000 s",
        );
    }

    #[test]
    fn a_fault_that_begins_when_a_key_is_late_already_is_no_excuse() {
        let late = history_10_per_second().with(killed(SECOND)).with_checks([granted_after(7 * SECOND)]);
        let next = fault(5 * SECOND, "cut", "node-2", FaultPhase::Begin);
        assert_findings(&findings(&late.with(next)), 1, "after 7.000 s");
    }

    #[test]
    fn time_without_requests_is_not_counted() {
        let given_up =
            Check { returned: Some(SECOND + 500 * MS), outcome: Outcome::Unavailable, ..allowed(SECOND, 1) };
        let later = Check { returned: Some(8 * SECOND + 30 * MS), ..allowed(8 * SECOND, 1) };
        let history = history_10_per_second().with(killed(SECOND)).with_checks([later, given_up]);
        let took_ns: Vec<_> = failovers(&history).iter().map(|failover| failover.took_ns).collect();
        assert_eq!(took_ns, [Some(530 * MS)]);
    }

    #[test]
    fn a_key_without_requests_after_the_kill_is_not_measured() {
        assert_findings(
            &findings(&history_10_per_second().with(killed(SECOND)).with_checks([allowed(9 * SECOND, 1)])),
            0,
            "",
        );
    }

    #[test]
    fn the_deadline_does_not_apply_to_overlapping_faults() {
        let cut = |at, phase| fault(at, "cut", "node-2", phase);
        let late = || history_10_per_second().with(killed(SECOND)).with_checks([granted_after(3 * SECOND)]);
        assert_findings(&findings(&late().with(cut(2 * SECOND, FaultPhase::Begin))), 0, "");
        assert_findings(&findings(&late().with(cut(5, FaultPhase::Begin))), 0, "");
        let before = late().with(cut(5, FaultPhase::Begin)).with(cut(9, FaultPhase::End));
        assert_findings(&findings(&before), 1, "after 3.000 s");
        assert_findings(&findings(&late().with(cut(9 * SECOND, FaultPhase::Begin))), 1, "after 3.000 s");
    }

    #[test]
    fn requests_are_decided_in_the_steady_phase() {
        let steady = || {
            history_10_per_second()
                .with(phase(5 * SECOND, PhaseName::Steady))
                .with(phase(9 * SECOND, PhaseName::End))
        };
        let valid = [unanswered_check(4 * SECOND, 1, "r"), over_limit(6 * SECOND, 1), allowed(7 * SECOND, 1)];
        let cut_short = unanswered_check(9 * SECOND - MS, 1, "last");
        assert_findings(&findings(&steady().with_checks(valid).with_checks([cut_short])), 0, "");
        let degraded = Check { degraded: true, ..allowed(6 * SECOND, 1) };
        let unavailable = Check { outcome: Outcome::Unavailable, ..allowed(6 * SECOND + MS, 1) };
        let again = steady().with_checks([degraded.clone(), unavailable.clone(), allowed(7 * SECOND, 1)]);
        assert_findings(&findings(&again), 1, "2 of 3 checks were undecided");
        let given_up = Check { returned: Some(8 * SECOND + MS), ..unavailable };
        let never = steady().with_checks([allowed(5 * SECOND, 1), degraded, given_up]);
        assert_findings(
            &findings(&never),
            1,
            "at 6.000 s: shop/a=x: undecided for 2.001 s in the steady state",
        );
    }

    #[test]
    fn user_rules_that_time_out_before_any_fault_make_a_run_inconclusive() {
        let late = |at| Check { outcome: Outcome::Unavailable, ..allowed(at, 1) };
        let run = |first: Check| {
            let mut history = history_10_per_second()
                .with(fault(SECOND, "kill", "node-1", FaultPhase::Once))
                .with(phase(5 * SECOND, PhaseName::Steady))
                .with_checks([first, late(6 * SECOND), allowed(7 * SECOND, 1), allowed(8 * SECOND, 1)]);
            history.run.mode = Mode::UserRules;
            (findings(&history).len(), super::super::reached::missed(&history).len())
        };
        assert_eq!((run(allowed(5, 1)), run(late(5))), ((1, 0), (0, 1)));
    }

    #[test]
    fn an_idle_key_has_no_outage() {
        let steady = history_10_per_second()
            .with(phase(5 * SECOND, PhaseName::Steady))
            .with(phase(60 * SECOND, PhaseName::End));
        let late = Check { outcome: Outcome::Unavailable, ..allowed(6 * SECOND, 1) };
        let served = (0..30).map(|second| over_limit((20 + second) * SECOND, 1));
        assert_findings(&findings(&steady.with_checks([late]).with_checks(served)), 0, "");
    }

    #[test]
    fn a_busy_machine_may_cost_one_check_of_many() {
        let steady = || {
            history_10_per_second()
                .with(phase(5 * SECOND, PhaseName::Steady))
                .with(phase(9 * SECOND, PhaseName::End))
        };
        let late = Check { outcome: Outcome::Unavailable, ..allowed(6 * SECOND, 1) };
        let served = (0..30).map(|tenth| over_limit(5 * SECOND + tenth * 100 * MS, 1));
        let history = steady().with_checks(served).with_checks([late]);
        assert_findings(&findings(&history), 0, "");
        assert_eq!(undecided_when_steady(&history), (1, 31));
    }
}
