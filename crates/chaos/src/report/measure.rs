//! Statistics of a whole run for the report. They do not affect the verdict.

use std::collections::{BTreeMap, BTreeSet};

use crate::check::undershoot::{by_key, undershoot};
use crate::check::{Reach, reach, regrants, unserved_when_calm};
use crate::history::{Call, History, Mode, Name, Outcome, PhaseName, Source, State};

/// The source of a decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum By {
    Owner,
    Lease,
    DenyCache,
    Fallback,
    /// The check failed open or closed, or got no response.
    Nobody,
}

/// In the order of the plot's colours.
pub(crate) const BY: [By; 5] = [By::Lease, By::Owner, By::DenyCache, By::Fallback, By::Nobody];

impl By {
    pub(crate) fn of(call: &Call) -> Self {
        match (call.outcome, call.source) {
            (Outcome::Unavailable | Outcome::Unknown, _) | (_, None) => Self::Nobody,
            (_, Some(Source::Fallback | Source::BestEffort)) => Self::Fallback,
            (_, Some(_)) if call.degraded => Self::Nobody,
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
            Self::Nobody => "undecided",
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
        let ids: BTreeSet<Name> =
            history.calls.iter().filter(unanswered).filter_map(|call| call.id).collect();
        for id in ids {
            let count = match history.resolved.get(&id) {
                None => &mut found.unknown,
                Some(log) if log.refused => &mut found.refused,
                Some(log) if log.charged.is_empty() => &mut found.absent,
                Some(_) => &mut found.charged,
            };
            *count += 1;
        }
        found
    }
}

/// Times are in nanoseconds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Measures {
    pub(crate) checks: usize,
    pub(crate) allowed: usize,
    pub(crate) over_limit: usize,
    pub(crate) by: BTreeMap<By, usize>,
    pub(crate) unanswered: Unanswered,
    /// Tokens beyond the bound, on the worst counter.
    pub(crate) overshoot: u64,
    /// The counter that came nearest to its bound.
    pub(crate) fullest: Option<(Reach, String)>,
    /// For each kill, the failover time of its slowest key, in ascending order.
    pub(crate) regrants: Vec<u64>,
    /// Kills after which some key never got an owner.
    pub(crate) never: usize,
    /// The longest time that a key had requests but no decision.
    pub(crate) silence: u64,
    /// The tokens that an exact limiter would have admitted, and how many of them were refused.
    pub(crate) exact: u64,
    pub(crate) undershoot: u64,
    /// The tokens leased, and how many of them expired unreported.
    pub(crate) lent: u64,
    pub(crate) stranded: u64,
    /// Calls to owners.
    pub(crate) hops: Option<u64>,
    /// The number of undecided checks in the steady phase, and of all checks in it.
    pub(crate) unserved_when_calm: (usize, usize),
    /// Before the first fault, during faults and recovery, and in the steady phase.
    pub(crate) latency: [Option<Latency>; 3],
}

impl Measures {
    pub(crate) fn of(history: &History) -> Self {
        let count = |outcome| history.calls.iter().filter(|call| call.outcome == outcome).count();
        let mut by = BTreeMap::new();
        for call in history.waited_for() {
            *by.entry(By::of(call)).or_default() += 1;
        }
        let reach = reach(history);
        let share = |reach: &&Reach| reach.most_at_once.saturating_mul(1_000_000) / reach.at_once_max.max(1);
        let fullest =
            reach.iter().max_by_key(share).map(|reach| (*reach, history.text(reach.key).to_owned()));
        let (exact, undershoot) = undershoot(history);
        let (regrants, never) = regrants_by_kill(history);
        Self {
            checks: history.calls.len(),
            allowed: count(Outcome::Allowed),
            over_limit: count(Outcome::OverLimit),
            by,
            unanswered: Unanswered::of(history),
            overshoot: reach.iter().map(|reach| reach.overshoot).max().unwrap_or(0),
            fullest,
            regrants,
            never,
            silence: if history.run.mode == Mode::Scenario { longest_silence(history) } else { 0 },
            exact,
            undershoot,
            lent: at_end(history, |state| state.lent.map(|lent| lent.granted)).unwrap_or(0),
            stranded: at_end(history, |state| state.lent.map(|lent| lent.stranded)).unwrap_or(0),
            hops: at_end(history, |state| state.hops),
            unserved_when_calm: unserved_when_calm(history),
            latency: latency(history),
        }
    }

    pub(crate) fn regrant_median(&self) -> Option<u64> {
        self.regrants.get(self.regrants.len().saturating_sub(1) / 2).copied()
    }

    pub(crate) fn count(&self, by: By) -> usize {
        self.by.get(&by).copied().unwrap_or(0)
    }
}

/// Sums the last value that each process reported.
fn at_end(history: &History, number: fn(&State) -> Option<u64>) -> Option<u64> {
    let mut last: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for state in &history.states {
        let Some(now) = number(state) else { continue };
        let known = last.entry(&state.node).or_insert((state.at, now));
        if state.at >= known.0 {
            *known = (state.at, now);
        }
    }
    (!last.is_empty()).then(|| last.values().map(|(_, now)| now).sum())
}

fn regrants_by_kill(history: &History) -> (Vec<u64>, usize) {
    let mut kills: BTreeMap<u64, Option<u64>> = BTreeMap::new();
    for regrant in regrants(history) {
        let slowest = kills.entry(regrant.at).or_insert(Some(0));
        *slowest = slowest.zip(regrant.after).map(|(before, after)| before.max(after));
    }
    let mut times: Vec<u64> = kills.values().flatten().copied().collect();
    times.sort_unstable();
    (times, kills.values().filter(|slowest| slowest.is_none()).count())
}

fn latency(history: &History) -> [Option<Latency>; 3] {
    let first_fault = history.faults.iter().map(|fault| fault.at).min().unwrap_or(u64::MAX);
    let calm = history.began(PhaseName::Calm).unwrap_or(u64::MAX);
    let between = |from: u64, to: u64| {
        let inside = history.waited_for().filter(|call| (from..to).contains(&call.invoked));
        Latency::of(inside.filter_map(|call| Some(call.returned? - call.invoked)).collect())
    };
    [between(0, first_fault.min(calm)), between(first_fault, calm), between(calm, u64::MAX)]
}

/// The longest time that a key had requests but no decision.
fn longest_silence(history: &History) -> u64 {
    let (mut longest, until) = (0, history.asked_until());
    for calls in by_key(history).into_values() {
        let decided = |call: &&&Call| By::of(call) != By::Nobody;
        let ends = calls.iter().filter(decided).filter_map(|call| call.returned);
        let mut ends: Vec<u64> = ends.filter(|returned| *returned <= until).collect();
        ends.sort_unstable();
        for pair in ends.windows(2) {
            if pair[1] - pair[0] <= longest {
                continue;
            }
            let waited = |call: &&&Call| {
                let open =
                    By::of(call) == By::Nobody || call.returned.is_some_and(|returned| returned > pair[0]);
                // An unanswered call has no known end, so it counts only if it was sent during the stall.
                let until = call.returned.unwrap_or(call.invoked);
                open && !call.hasty && call.invoked < pair[1] && until > pair[0]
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
    use crate::history::sample::{MS, SECOND, allowed, fault, history, phase, unknown};
    use crate::history::{Check, Event, Fault, FaultPhase, Lent, Resolved};

    #[test]
    fn a_key_stalls_while_it_has_requests_but_no_decision() {
        let idle = history().with_checks([allowed(0, 1), allowed(9 * SECOND, 1)]);
        assert_eq!(Measures::of(&idle).silence, 0);
        let waited = Check { returned: Some(3 * SECOND), ..allowed(SECOND, 1) };
        assert_eq!(Measures::of(&history().with_checks([allowed(0, 1), waited])).silence, 2 * SECOND);
        let lost = history().with_checks([allowed(0, 1), unknown(SECOND, 1, "r"), allowed(5 * SECOND, 1)]);
        assert_eq!(Measures::of(&lost).silence, 4 * SECOND);
        // Neither an earlier unanswered call nor the time after the load extends a stall.
        let idle = history().with_checks([unknown(0, 1, "r"), allowed(SECOND, 1), allowed(5 * SECOND, 1)]);
        assert_eq!(Measures::of(&idle).silence, 0);
        let stopped = history().with_checks([allowed(0, 1), unknown(SECOND, 1, "r"), allowed(9 * SECOND, 1)]);
        assert_eq!(Measures::of(&stopped.with(phase(2 * SECOND, PhaseName::Quiet))).silence, 0);
    }

    #[test]
    fn a_kill_takes_as_long_as_its_slowest_key() {
        let kill = Fault { at: SECOND, owner: true, phase: FaultPhase::Once, ..Fault::default() };
        let on = |key: &str, after| Check {
            keys: vec![format!("shop/a={key}")],
            returned: Some(SECOND + after),
            ..allowed(SECOND, 1)
        };
        let history = history().with(Event::Fault(kill)).with_checks([on("x", 5 * MS), on("y", 700 * MS)]);
        let measures = Measures::of(&history);
        assert_eq!((measures.regrants.as_slice(), measures.never), (&[700 * MS][..], 0));
        assert_eq!(measures.regrant_median(), Some(700 * MS));
    }

    #[test]
    fn unanswered_requests_are_counted_by_their_true_outcome() {
        let found = |id: &str, charged: &[&str], refused| {
            let charged = charged.iter().map(|key| (*key).to_owned()).collect();
            Event::Log(Resolved { at: 9, id: id.to_owned(), charged, refused })
        };
        let ids = ["charged", "refused", "absent", "unknown", "unknown too"];
        let asked = history().with_checks(ids.map(|id| unknown(5, 1, id)));
        // A successful retry does not remove the request from the count.
        let again = Check { id: Some("charged".to_owned()), ..allowed(8, 1) };
        let history = asked
            .with_checks([again, allowed(5, 1)])
            .with(found("charged", &["shop/a=x"], false))
            .with(found("refused", &[], true))
            .with(found("absent", &[], false));
        let expected = Unanswered { charged: 1, refused: 1, absent: 1, unknown: 2 };
        assert_eq!(Measures::of(&history).unanswered, expected);
    }

    #[test]
    fn abandoned_calls_do_not_affect_availability() {
        let hasty = Check { hasty: true, ..unknown(5, 1, "r") };
        let measures = Measures::of(&history().with_checks([hasty, allowed(6, 1)]));
        assert_eq!((measures.count(By::Nobody), measures.count(By::Owner)), (0, 1));
    }

    #[test]
    fn latency_is_split_by_phase() {
        let took = |at, ns| Check { returned: Some(at + ns), ..allowed(at, 1) };
        let history = history()
            .with(fault(10, "kill", "n", FaultPhase::Once))
            .with(phase(20, PhaseName::Calm))
            .with_checks([took(5, 1), took(12, 7), took(13, 9), took(30, 2)]);
        let latency = Measures::of(&history).latency.map(|latency| latency.map(|latency| latency.max));
        assert_eq!(latency, [Some(1), Some(9), Some(2)]);
    }

    #[test]
    fn the_last_values_of_all_processes_are_summed() {
        let lent = |at, node: &str, granted| {
            let lent = Some(Lent { granted, stranded: 1, ..Lent::default() });
            Event::State(State { at, node: node.to_owned(), lent, ..State::default() })
        };
        let history = history().with(lent(1, "n1", 5)).with(lent(2, "n1", 7)).with(lent(2, "n2", 1));
        let measures = Measures::of(&history.with_checks([allowed(1, 1)]));
        assert_eq!((measures.lent, measures.stranded, measures.hops), (8, 2, None));
    }
}
