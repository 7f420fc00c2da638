//! Coverage: the states that a run must reach to have tested anything.
//!
//! Some are derived from the history. The harness records the others as events, under the same names.

use std::collections::{BTreeMap, BTreeSet};

use super::charges::{charges, is_charged};
use super::isolation::isolations;
use crate::history::{Fault, FaultPhase, History, Interned, Mode, Outcome, PhaseName, Source};

/// An unanswered request was later found to be charged.
pub(crate) const UNKNOWN_FOUND_COMMITTED: &str = "unknown_found_committed";
/// An unanswered request was later found in no reply cache.
pub(crate) const UNKNOWN_FOUND_ABSENT: &str = "unknown_found_absent";
/// A charged request was retried and answered after an owner died, within the fault phase. The retries at the end of every
/// run do not count.
pub(crate) const RETRY_ANSWERED_FROM_CACHE: &str = "retry_answered_from_cache";
/// A limit was lowered while its counter had usage.
pub(crate) const RULE_LOWERED_WITH_USAGE: &str = "rule_lowered_with_usage";
/// An isolated node got a request after its leader lease had expired.
pub(crate) const DEPOSED_LEADER_ASKED: &str = "deposed_leader_asked";
/// A sidecar got a request after it was suspended for longer than a lease lasts.
pub(crate) const EDGE_RESUMED_PAST_EXPIRY: &str = "edge_resumed_past_expiry";
/// A node reported a full disk and stopped serving.
pub(crate) const DISK_REPORTED_FULL: &str = "disk_said_to_be_full";
/// The flooded domain has rules, so the flood creates counters.
pub(crate) const FLOOD_HAS_RULES: &str = "flood_has_rules";
/// A sidecar had a direct stream to a leader. One with little traffic opens none.
pub(crate) const DIRECT_STREAM_OPEN: &str = "direct_stream_open";
/// A node reported itself as slow, and led no shard.
pub(crate) const SLOW_NODE_DRAINED: &str = "slow_node_drained";
/// A request was admitted from leased tokens. Keys with little traffic get no lease.
const LEASE_SPENT: &str = "lease_spent";

/// The states that a scenario can require.
pub(crate) const STATES: [&str; 11] = [
    UNKNOWN_FOUND_COMMITTED,
    UNKNOWN_FOUND_ABSENT,
    RETRY_ANSWERED_FROM_CACHE,
    RULE_LOWERED_WITH_USAGE,
    DEPOSED_LEADER_ASKED,
    EDGE_RESUMED_PAST_EXPIRY,
    DISK_REPORTED_FULL,
    FLOOD_HAS_RULES,
    DIRECT_STREAM_OPEN,
    SLOW_NODE_DRAINED,
    LEASE_SPENT,
];

pub(crate) fn reached(history: &History) -> BTreeSet<String> {
    let seen = [
        (UNKNOWN_FOUND_COMMITTED, history.looked_up_outcomes.values().any(|found| !found.charged.is_empty())),
        (
            UNKNOWN_FOUND_ABSENT,
            history.looked_up_outcomes.values().any(|found| found.charged.is_empty() && !found.refused),
        ),
        (RETRY_ANSWERED_FROM_CACHE, has_repeated_answer(history)),
        (RULE_LOWERED_WITH_USAGE, has_lowered_rule(history)),
        (DEPOSED_LEADER_ASKED, has_request_to_isolated_node(history)),
        (EDGE_RESUMED_PAST_EXPIRY, has_resumed_late(history)),
        (
            LEASE_SPENT,
            history.calls.iter().any(|call| is_charged(call) && call.source == Some(Source::Lease)),
        ),
    ];
    let seen = seen.into_iter().filter(|(_, seen)| *seen).map(|(name, _)| name.to_owned());
    seen.chain(history.reached.iter().map(|reached| reached.name.clone())).collect()
}

/// The required states and faults that never occurred.
pub(crate) fn missed(history: &History) -> Vec<String> {
    let reached = reached(history);
    let missed = history.run.must_reach.iter().filter(|name| !reached.contains(*name)).cloned();
    let is_done = |name: &&String| history.faults.iter().any(|fault| fault.name == **name);
    let not_injected = history.run.faults.iter().filter(|name| !is_done(name));
    let undecided = history.run.mode != Mode::ScenarioLoads
        && history.calls.iter().all(|call| call.is_degraded_or_unanswered() || call.from_max_overshoot);
    let undecided = undecided.then(|| "a decision by a counter's owner".to_owned());
    let overloaded = super::heals::overloaded(history).map(|percent| {
        format!("a healthy start; {percent} % of the requests timed out before any fault, so lower --rate or raise --timeout")
    });
    missed
        .chain(not_injected.map(|name| format!("fault {name}")))
        .chain(undecided)
        .chain(overloaded)
        .collect()
}

fn has_repeated_answer(history: &History) -> bool {
    let deaths: Vec<u64> = history
        .faults
        .iter()
        .filter(|fault| fault.targets_owner && fault.phase != FaultPhase::End)
        .map(|death| death.at)
        .collect();
    let recovery_start = history.phase_start(PhaseName::Recovery).unwrap_or(u64::MAX);
    let mut first: BTreeMap<Interned, u64> = BTreeMap::new();
    history.calls.iter().filter(|call| is_charged(call)).any(|call| {
        let (Some(id), Some(returned)) = (call.id, call.returned) else { return false };
        let answered = *first.entry(id).or_insert(returned);
        call.invoked < recovery_start && deaths.iter().any(|death| (answered..call.invoked).contains(death))
    })
}

fn has_lowered_rule(history: &History) -> bool {
    let charges = charges(history);
    history.rules.windows(2).any(|pair| {
        charges.iter().any(|(key, operations)| {
            let (Some(before), Some(after)) = (history.limit(*key, &pair[0]), history.limit(*key, &pair[1]))
            else {
                return false;
            };
            let lower = after.amount < before.amount || after.burst < before.burst;
            lower && operations.iter().any(|operation| operation.returned < pair[1].sent_at)
        })
    })
}

fn has_request_to_isolated_node(history: &History) -> bool {
    let leader_lease = history.run.leader_lease_ns;
    isolations(history).iter().filter(|isolation| !history.text(isolation.endpoint).starts_with("edge")).any(
        |isolation| {
            let after = isolation.from.saturating_add(leader_lease)..isolation.to;
            history
                .calls
                .iter()
                .any(|call| call.endpoint == isolation.endpoint && after.contains(&call.invoked))
        },
    )
}

fn has_resumed_late(history: &History) -> bool {
    let resumes = |stop: &Fault| {
        let ends = history.faults.iter().filter(|end| {
            end.phase == FaultPhase::End && (&end.name, &end.target) == (&stop.name, &stop.target)
        });
        ends.map(|end| end.at).filter(|at| *at >= stop.at).min()
    };
    let stops = history.faults.iter().filter(|fault| {
        fault.phase == FaultPhase::Begin && fault.name == "stop" && fault.target.starts_with("edge")
    });
    stops.into_iter().any(|stop| {
        let Some(resumed) = resumes(stop).filter(|at| at - stop.at >= history.run.lease_lifetime_ns) else {
            return false;
        };
        let endpoint = history.interned(&stop.target);
        history.calls.iter().any(|call| {
            Some(call.endpoint) == endpoint && call.invoked >= resumed && call.outcome != Outcome::Unknown
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::fixtures::{
        SECOND, allowed, fault, history_10_per_second, per_second_limit, phase, unanswered_check,
    };
    use crate::history::{Check, Event, OutcomeLookup, Reached, Rules};

    #[track_caller]
    fn check(history: &History, expected: &[&str]) {
        assert_eq!(reached(history).iter().map(String::as_str).collect::<Vec<_>>(), expected);
    }

    fn with_id(id: &str, check: Check) -> Check {
        Check { id: Some(id.to_owned()), ..check }
    }

    #[test]
    fn an_uneventful_run_reached_nothing() {
        check(
            &history_10_per_second().with_checks([with_id("r", allowed(5, 1)), with_id("s", allowed(6, 1))]),
            &[],
        );
    }

    #[test]
    fn a_request_is_admitted_from_a_lease() {
        check(
            &history_10_per_second().with_checks([Check { source: Some(Source::Lease), ..allowed(5, 1) }]),
            &[LEASE_SPENT],
        );
    }

    #[test]
    fn unknown_outcomes_are_found_in_the_log_or_not() {
        let lookup = |id: &str, charged: &[&str]| {
            let charged = charged.iter().map(|key| (*key).to_owned()).collect();
            Event::OutcomeLookup(OutcomeLookup {
                at: 9,
                id: id.to_owned(),
                charged,
                ..OutcomeLookup::default()
            })
        };
        let asked = || {
            history_10_per_second().with_checks([unanswered_check(5, 1, "r"), unanswered_check(6, 1, "s")])
        };
        check(&asked().with(lookup("r", &["shop/a=x"])), &[UNKNOWN_FOUND_COMMITTED]);
        check(&asked().with(lookup("s", &[])), &[UNKNOWN_FOUND_ABSENT]);
        let refused = OutcomeLookup { id: "s".to_owned(), refused: true, ..OutcomeLookup::default() };
        check(&asked().with(Event::OutcomeLookup(refused)), &[]);
    }

    #[test]
    fn a_retry_after_its_owners_death_counts_as_cached() {
        let died = |at| {
            let twice = [with_id("r", allowed(5, 1)), with_id("r", allowed(20, 1))];
            let death = Fault { at, name: "kill".to_owned(), targets_owner: true, ..Fault::default() };
            history_10_per_second().with_checks(twice).with(Event::Fault(death))
        };
        check(&died(9), &[RETRY_ANSWERED_FROM_CACHE]);
        check(&died(9).with(phase(30, PhaseName::Recovery)), &[RETRY_ANSWERED_FROM_CACHE]);
        // No owner died in between, or the retry came after the fault phase.
        check(&died(4), &[]);
        check(&died(21), &[]);
        check(&died(9).with(phase(15, PhaseName::Recovery)), &[]);
    }

    #[test]
    fn a_lowered_rule_counts_only_with_earlier_usage() {
        let lowered = |sent_at| {
            let limits = vec![per_second_limit("a", 5)];
            let rules = Rules { version: 2, sent_at, in_force_at: None, limits };
            history_10_per_second().with_checks([allowed(50, 1)]).with(Event::Rules(rules))
        };
        check(&lowered(60), &[RULE_LOWERED_WITH_USAGE]);
        check(&lowered(40), &[]);
    }

    #[test]
    fn an_isolated_node_gets_a_request_after_its_lease() {
        let isolation = |at| {
            history_10_per_second()
                .with_checks([allowed(at, 1)])
                .with(super::super::isolation::isolating_partition(SECOND, "node-1", FaultPhase::Begin))
                .with(super::super::isolation::isolating_partition(9 * SECOND, "node-1", FaultPhase::End))
        };
        check(&isolation(4 * SECOND), &[DEPOSED_LEADER_ASKED]);
        check(&isolation(2 * SECOND), &[]);
    }

    #[test]
    fn a_sidecar_resumes_after_its_lease_expired() {
        let resumed = |at| {
            let asked = Check { endpoint: "edge-1".to_owned(), ..allowed(at + 1, 1) };
            history_10_per_second()
                .with(fault(SECOND, "stop", "edge-1", FaultPhase::Begin))
                .with(fault(at, "stop", "edge-1", FaultPhase::End))
                .with_checks([asked])
        };
        check(&resumed(7 * SECOND), &[EDGE_RESUMED_PAST_EXPIRY]);
        check(&resumed(5 * SECOND), &[]);
    }

    #[test]
    fn a_run_without_its_faults_proves_nothing() {
        let mut run = history_10_per_second();
        run.run.faults = vec!["kill".to_owned(), "cut".to_owned()];
        assert_eq!(missed(&run.with(fault(1, "cut", "node-1", FaultPhase::Begin))), ["fault kill"]);
    }

    #[test]
    fn missed_states_are_reported() {
        let mut run = history_10_per_second();
        run.run.must_reach = vec!["split_brain".to_owned(), UNKNOWN_FOUND_ABSENT.to_owned()];
        let name = "split_brain".to_owned();
        let run = run.with(Event::Reached(Reached { at: 1, name, ..Reached::default() }));
        assert_eq!(missed(&run), [UNKNOWN_FOUND_ABSENT]);
    }
}
