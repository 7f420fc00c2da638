//! Checks that a healthy cluster never reports a counter as used up that cannot be.
//!
//! A denial is false if its cost fits beside everything that may have been charged and not yet refilled. A slow machine
//! causes no finding: unanswered requests and expired leases count as charged, and a recall that times out says to retry at
//! once, which does not claim that the counter is used up.

use std::collections::BTreeMap;

use super::undershoot::calls_by_key;
use super::{Finding, seconds};
use crate::history::{Algorithm, Call, History, Interned, Limit, OnUnavailable, Outcome, PhaseName};

/// The longest retry time of a denial that only leased tokens cause.
const RETRY_AT_ONCE_NS: u64 = 500_000_000;

/// A request makes its holder lease at most this many times its cost.
const LEASED_PER_COST: u64 = 5;

/// What may have been charged to one counter.
struct Counter {
    capacity: u64,
    /// How long a charge can count against it.
    charge_lifetime_ns: u64,
    /// With `block_for`, the highest cost of any request: its refusal locks the key out for cheaper ones too. Otherwise 0.
    lockout_cost: u64,
    costs_by_send_time: CumulativeCosts,
    costs_by_response_time: CumulativeCosts,
    /// A sliding counter's leases end with their window. They can then expire unreported even without a fault, and their
    /// tokens still count in the next window.
    is_sliding_counter: bool,
}

pub(super) fn findings(history: &History) -> Vec<Finding> {
    let expired = expired(history);
    let is_stalled = |call: &&Call| {
        call.is_degraded_or_unanswered()
            || call.returned.is_none_or(|at| at - call.invoked > history.run.lease_lifetime_ns / 4)
    };
    let stalled = CumulativeCosts::by(&history.calls.iter().filter(is_stalled).collect::<Vec<_>>(), |call| {
        call.invoked
    });
    let counters: BTreeMap<_, _> = calls_by_key(history)
        .into_iter()
        .filter_map(|(key, calls)| Some((key, Counter::new(history, key, &calls)?)))
        .collect();
    let faults_from = history.faults.iter().map(|fault| fault.at).min().unwrap_or(u64::MAX);
    let steady_from = history.phase_start(PhaseName::Steady).unwrap_or(u64::MAX);
    let finding = |denial: &Call| {
        let (keys, to) = (history.keys(denial.keys), denial.returned.unwrap_or(u64::MAX));
        let with_room = keys.iter().map(|key| {
            let Counter {
                capacity,
                charge_lifetime_ns,
                lockout_cost,
                costs_by_send_time,
                costs_by_response_time,
                is_sliding_counter,
            } = counters.get(key)?;
            let from = denial.invoked.saturating_sub(*charge_lifetime_ns);
            let own = if may_charge(history, denial) { denial.cost } else { 0 };
            let charged =
                costs_by_send_time.before(to.saturating_add(1)) - costs_by_response_time.before(from) - own;
            // Owners count expired tokens per shard, not per key. They count against this key only if something can have
            // made its leases expire, and only up to the tokens that it can have leased.
            let may_have_expired = *is_sliding_counter || stalled.before(to) > stalled.before(from);
            let used_max = charged
                + if may_have_expired { expired.min(charged.saturating_mul(LEASED_PER_COST)) } else { 0 };
            let fits = used_max + denial.cost.max(*lockout_cost) <= *capacity;
            (fits && (to < faults_from || from >= steady_from))
                .then(|| format!("{} with at most {used_max} of {capacity} used", history.text(*key)))
        });
        let with_room = with_room.collect::<Option<Vec<_>>>().filter(|all| !all.is_empty())?.join(" and ");
        let retry = seconds(denial.retry_after_ns.unwrap_or_default());
        Some(Finding::at(to, format!("{} refused {with_room}, for {retry}", history.text(denial.endpoint))))
    };
    history.calls.iter().filter(|call| claims_used_up(call)).filter_map(finding).collect()
}

impl Counter {
    /// Any version of the rules may have decided, so it has the smallest of their capacities.
    fn new(history: &History, key: Interned, calls: &[&Call]) -> Option<Self> {
        let cost_max = history.cost_max(key);
        let limits: Vec<_> = history.rules.iter().filter_map(|rules| history.limit(key, rules)).collect();
        let sizes: Vec<_> = limits.iter().map(|limit| capacity(limit, cost_max)).collect::<Option<_>>()?;
        let block_for_ns = limits.iter().map(|limit| limit.block_for_ns).max()?;
        // Usage that is carried over to another limit can last longer than under either.
        let is_unchanged = limits
            .iter()
            .zip(&sizes)
            .all(|(limit, size)| limit.algorithm == limits[0].algorithm && *size == sizes[0]);
        let refill_ns = if is_unchanged { sizes[0].1 } else { u64::MAX };
        let charges: Vec<_> = calls.iter().copied().filter(|call| may_charge(history, call)).collect();
        Some(Self {
            capacity: sizes.iter().map(|&(capacity, _)| capacity).min()?,
            // A charge may be reported a lease's lifetime late, and a lease request may be as late again.
            charge_lifetime_ns: refill_ns
                .saturating_add(block_for_ns)
                .saturating_add(2 * history.run.lease_lifetime_ns),
            lockout_cost: if block_for_ns > 0 { cost_max } else { 0 },
            costs_by_send_time: CumulativeCosts::by(&charges, |call| call.invoked),
            costs_by_response_time: CumulativeCosts::by(&charges, |call| call.returned.unwrap_or(u64::MAX)),
            is_sliding_counter: limits.iter().any(|limit| limit.algorithm == Algorithm::SlidingCounter),
        })
    }
}

/// Whether a denial says that a counter is used up now. A request with an id may get a cached answer.
fn claims_used_up(call: &Call) -> bool {
    call.outcome == Outcome::OverLimit
        && call.cost > 0
        && !call.degraded
        && call.id.is_none()
        && call.retry_after_ns.is_some_and(|retry| retry > RETRY_AT_ONCE_NS)
}

/// A refused request with several limits holds tokens until its rollback.
fn may_charge(history: &History, call: &Call) -> bool {
    !claims_used_up(call) || history.keys(call.keys).len() > 1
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
    for state in &history.process_states {
        let most = by_node.entry(&state.node).or_default();
        *most = state.lease_totals.map_or(0, |lease_totals| lease_totals.wasted).max(*most);
    }
    by_node.values().sum()
}

/// Running sums of costs, by time.
pub(crate) struct CumulativeCosts(Vec<(u64, u64)>);

impl CumulativeCosts {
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
    use super::super::assert_findings;
    use super::*;
    use crate::history::fixtures::{
        MS, SECOND, allowed, fault, history_10_per_second, history_with_limits, over_limit, per_second_limit,
        phase, unanswered_check,
    };
    use crate::history::{Check, Event, FaultPhase, LeaseTotals, Rules, State};

    fn denied(at: u64, retry_ns: u64) -> Check {
        Check { retry_after_ns: Some(retry_ns), ..over_limit(at, 1) }
    }

    #[test]
    fn a_denial_is_false_while_its_cost_fits_or_fits_again() {
        let after =
            |used, at| findings(&history_10_per_second().with_checks([allowed(1, used), denied(at, SECOND)]));
        assert_findings(&after(9, 5), 1, "at most 9 of 10 used");
        assert_findings(&after(10, 5), 0, "");
        assert_findings(&after(10, 12 * SECOND), 1, "at most 0 of 10 used");
    }

    #[test]
    fn a_denial_under_several_limits_is_false_if_all_have_room() {
        let both = || Check { keys: vec!["shop/a=x".into(), "shop/b=x".into()], ..denied(5, SECOND) };
        let after = |used| {
            findings(
                &history_with_limits(vec![per_second_limit("a", 10), per_second_limit("b", 1)])
                    .with_checks([allowed(1, used), both()]),
            )
        };
        assert_findings(&after(9), 1, "9 of 10 used and shop/b=x");
        assert_findings(&after(10), 0, "");
    }

    #[test]
    fn a_denial_is_false_if_every_version_of_the_rules_has_room() {
        let lowered = || {
            Event::Rules(Rules {
                version: 2,
                sent_at: 2,
                in_force_at: Some(3),
                limits: vec![per_second_limit("a", 5)],
            })
        };
        let after = |used| {
            findings(
                &history_10_per_second().with(lowered()).with_checks([allowed(1, used), denied(5, SECOND)]),
            )
        };
        assert_findings(&after(4), 1, "at most 4 of 5 used");
        assert_findings(&after(5), 0, "");
    }

    #[test]
    fn expired_tokens_of_other_keys_or_times_excuse_nothing() {
        let lease_totals = Some(LeaseTotals { wasted: 100, ..LeaseTotals::default() });
        let expired =
            || history_10_per_second().with(Event::State(State { lease_totals, ..State::default() }));
        assert_findings(&findings(&expired().with_checks([denied(5, SECOND)])), 1, "at most 0 of 10 used");
        assert_findings(
            &findings(&expired().with_checks([allowed(1, 1), denied(5, SECOND)])),
            1,
            "at most 1 of 10 used",
        );
    }

    #[test]
    fn what_a_slow_machine_causes_is_no_finding() {
        for slow in [unanswered_check(2, 1, "r"), denied(2, 100 * MS)] {
            assert_findings(
                &findings(&history_10_per_second().with_checks([allowed(1, 9), slow, denied(5, SECOND)])),
                0,
                "",
            );
        }
    }

    #[test]
    fn a_fault_excuses_denials_until_the_counter_has_refilled() {
        let faulty = history_10_per_second()
            .with(fault(1, "kill", "edge-1", FaultPhase::Once))
            .with(phase(SECOND, PhaseName::Steady));
        assert_findings(
            &findings(&faulty.with_checks([denied(5 * SECOND, SECOND), denied(13 * SECOND, SECOND)])),
            1,
            "at 13.000 s",
        );
    }
}
