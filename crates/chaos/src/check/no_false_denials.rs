//! Checks that a healthy cluster never reports a counter as used up that cannot be.
//!
//! A denial is false if its cost fits beside everything that may have been charged and not yet refilled. A slow machine
//! causes no finding: unanswered requests and expired leases count as charged, and a recall that times out says to retry at
//! once, which does not claim that the counter is used up.

use std::collections::BTreeMap;

use super::undershoot::by_key;
use super::{Finding, seconds};
use crate::history::{Algorithm, Call, History, Limit, OnUnavailable, Outcome, PhaseName};

/// The longest retry time of a denial that only leased tokens cause.
const RETRY_AT_ONCE_NS: u64 = 500_000_000;

pub(super) fn findings(history: &History) -> Vec<Finding> {
    let [rules] = history.rules.as_slice() else { return Vec::new() };
    let expired = expired(history);
    let faults_from = history.faults.iter().map(|fault| fault.at).min().unwrap_or(u64::MAX);
    let steady_from = history.began(PhaseName::Steady).unwrap_or(u64::MAX);
    let mut findings = Vec::new();
    for (key, calls) in by_key(history) {
        let Some(limit) = history.limit(key, rules) else { continue };
        let Some((capacity, refill_ns)) = capacity(limit, history.cost_max(key)) else { continue };
        // The most expensive request can lock a key out for all others.
        let locking_cost = if limit.block_for_ns > 0 { history.cost_max(key) } else { 0 };
        let refill_ns = refill_ns.saturating_add(limit.block_for_ns);
        let (denials, others): (Vec<&Call>, Vec<&Call>) =
            calls.into_iter().partition(|call| claims_used_up(history, call));
        let begun = Costs::by(&others, |call| call.invoked);
        let ended = Costs::by(&others, |call| call.returned.unwrap_or(u64::MAX));
        for denial in denials {
            // A charge may be reported a lease's lifetime late, and a lease request may be as late again.
            let from = denial.invoked.saturating_sub(refill_ns.saturating_add(2 * history.run.lease_ns));
            let to = denial.returned.unwrap_or(u64::MAX);
            let used_max = begun.before(to.saturating_add(1)) - ended.before(from) + expired;
            if (to < faults_from || from >= steady_from)
                && used_max + denial.cost.max(locking_cost) <= capacity
            {
                let (process, key) = (history.text(denial.endpoint), history.text(key));
                let retry = seconds(denial.retry_after_ns.unwrap_or_default());
                findings.push(Finding::at(
                    to,
                    format!("{process} refused {key} for {retry} with at most {used_max} of {capacity} used"),
                ));
            }
        }
    }
    findings
}

/// Whether a denial says that its counter is used up now. A request with an id may get a cached answer, and
/// with several limits any may have refused.
fn claims_used_up(history: &History, call: &Call) -> bool {
    call.outcome == Outcome::OverLimit
        && !call.degraded
        && call.id.is_none()
        && history.keys(call.keys).len() == 1
        && call.retry_after_ns.is_some_and(|retry| retry > RETRY_AT_ONCE_NS)
}

/// A counter's capacity, and how long a charge can count against it.
fn capacity(limit: &Limit, cost_max: u64) -> Option<(u64, u64)> {
    match limit.algorithm {
        _ if limit.on_unavailable == OnUnavailable::Local => None,
        Algorithm::Shaper => None,
        Algorithm::TokenBucket | Algorithm::LeakyBucket => {
            let used_max = limit.burst.saturating_add(limit.debt_max(cost_max));
            Some((limit.burst, limit.period_ns.div_ceil(limit.amount.max(1)).saturating_mul(used_max)))
        }
        Algorithm::FixedWindow | Algorithm::SlidingLog => Some((limit.amount, limit.period_ns)),
        Algorithm::SlidingCounter => Some((limit.amount, limit.period_ns.saturating_mul(2))),
    }
}

/// The tokens of all leases that expired unreported.
fn expired(history: &History) -> u64 {
    let mut by_node = BTreeMap::<&str, u64>::new();
    for state in &history.states {
        let most = by_node.entry(&state.node).or_default();
        *most = state.lease_totals.map_or(0, |lease_totals| lease_totals.wasted).max(*most);
    }
    by_node.values().sum()
}

/// Running sums of costs, by time.
pub(crate) struct Costs(Vec<(u64, u64)>);

impl Costs {
    pub(crate) fn by(calls: &[&Call], time: impl Fn(&Call) -> u64) -> Self {
        let mut sums: Vec<_> = calls.iter().map(|call| (time(call), call.cost)).collect();
        sums.sort_unstable();
        for index in 1..sums.len() {
            sums[index].1 += sums[index - 1].1;
        }
        Self(sums)
    }

    pub(crate) fn before(&self, time: u64) -> u64 {
        self.0[..self.0.partition_point(|&(at, _)| at < time)].last().map_or(0, |&(_, sum)| sum)
    }
}

#[cfg(test)]
mod tests {
    use super::super::expect;
    use super::*;
    use crate::history::sample::{MS, SECOND, allowed, fault, history, over_limit, phase, unknown};
    use crate::history::{Check, FaultPhase};

    fn denied(at: u64, retry_ns: u64) -> Check {
        Check { retry_after_ns: Some(retry_ns), ..over_limit(at, 1) }
    }

    #[test]
    fn a_denial_is_false_while_its_cost_fits_or_fits_again() {
        let after = |used, at| findings(&history().with_checks([allowed(1, used), denied(at, SECOND)]));
        expect(&after(9, 5), 1, "at most 9 of 10 used");
        expect(&after(10, 5), 0, "");
        expect(&after(10, 12 * SECOND), 1, "at most 0 of 10 used");
    }

    #[test]
    fn what_a_slow_machine_causes_is_no_finding() {
        for slow in [unknown(2, 1, "r"), denied(2, 100 * MS)] {
            expect(&findings(&history().with_checks([allowed(1, 9), slow, denied(5, SECOND)])), 0, "");
        }
    }

    #[test]
    fn a_fault_excuses_denials_until_the_counter_has_refilled() {
        let faulty = history()
            .with(fault(1, "kill", "edge-1", FaultPhase::Once))
            .with(phase(SECOND, PhaseName::Steady));
        expect(
            &findings(&faulty.with_checks([denied(5 * SECOND, SECOND), denied(13 * SECOND, SECOND)])),
            1,
            "at 13.000 s",
        );
    }
}
