//! The *meter* computes each rule's statistics: overshoot, false denials, fail-open admissions and failover
//! time.
//!
//! They come from the history alone, by arithmetic that shares nothing with the limiter's.

mod denials;
mod outages;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::Serialize;

use crate::check::charges::{charges, is_charged};
use crate::check::overshoot;
use crate::check::undershoot::calls_by_key;
use crate::history::{BusyPeriods, Call, History, Interned, Limit, Outcome};
use crate::kit::bound::Operation;

/// One rule's statistics for a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RuleStats {
    /// The rule's domain.
    pub domain: String,
    /// Its name.
    pub rule: String,
    /// Its limit, as a rule file spells it.
    pub limit: String,
    /// Requests that it applied to.
    pub requests: u64,
    /// Requests that passed, `fail_open` included.
    pub admitted: u64,
    /// Requests that were over its limit.
    pub denied: u64,
    /// Tokens admitted beyond the bound, in the worst interval of the worst key. Fail-open admissions count.
    pub overshoot: u64,
    /// The same without fail-open admissions. The guarantee is that this is 0, unless regions were added or removed,
    /// or the rule is eventually consistent across regions.
    pub overshoot_granted: u64,
    /// Requests refused in a healthy cluster although they fit. `None` if the rules changed during the run.
    pub false_denials: Option<u64>,
    /// Requests refused although they fit, where a fault may be the cause.
    pub fault_denials: Option<u64>,
    /// Requests admitted by `allow` or `best_effort`, without the counter's owner.
    pub fail_open: u64,
    /// Requests refused because the owner did not answer.
    pub fail_closed: u64,
    /// Attempts that got no response.
    pub unanswered: u64,
    /// For each fault that its callers noticed, how long they waited or got the failure mode.
    pub failovers_ms: Vec<u64>,
    /// The longest of those.
    pub failover_ms_max: Option<u64>,
}

/// The counters of one rule, each with its calls in the order they were sent.
pub(crate) type Counters<'a> = Vec<(Interned, &'a Limit, Vec<&'a Call>)>;

/// The counters of each rule, by domain and rule.
pub(crate) fn counters(history: &History) -> BTreeMap<(&str, &str), Counters<'_>> {
    let mut rules: BTreeMap<_, Counters<'_>> = BTreeMap::new();
    for (key, calls) in calls_by_key(history) {
        if let Some(limit) = history.rules.iter().find_map(|rules| history.limit(key, rules)) {
            rules.entry((&*limit.domain, limit.rule())).or_default().push((key, limit, calls));
        }
    }
    rules
}

/// Whether a call passed without being counted against the bound.
pub(crate) fn failed_open(call: &Call) -> bool {
    call.outcome == Outcome::Allowed && !is_charged(call)
}

/// The statistics of every rule that had traffic.
pub(crate) fn by_rule(history: &History) -> Vec<RuleStats> {
    by_rule_without(history, &BusyPeriods::NONE)
}

/// The same without the waits, denials and fail-open admissions that an overloaded machine can have caused in the
/// `excused` periods.
pub(crate) fn by_rule_without(history: &History, excused: &BusyPeriods) -> Vec<RuleStats> {
    let (mut charged, faults) = (charges(history), outages::faults(history));
    let is_excused =
        |call: &Call| excused.affects(call) && !faults.iter().any(|fault| fault.contains(&call.invoked));
    let rule_stats = |((domain, rule), counters): ((&str, &str), Counters<'_>)| {
        let calls: Vec<&Call> = counters.iter().flat_map(|(.., calls)| calls).copied().collect();
        let count = |wanted: &dyn Fn(&Call) -> bool| calls.iter().filter(|call| wanted(call)).count() as u64;
        let failovers_ms = outages::failovers_ms(history, &calls, &faults, excused);
        let base_limit = counters.iter().map(|(_, limit, _)| limit).min_by_key(|limit| &limit.name);
        let mut rule_stats = RuleStats {
            domain: domain.to_owned(),
            rule: rule.to_owned(),
            limit: base_limit.map(|limit| limit.text.clone()).unwrap_or_default(),
            requests: calls.len() as u64,
            admitted: count(&|call| call.outcome == Outcome::Allowed),
            denied: count(&|call| call.outcome == Outcome::OverLimit),
            fail_open: count(&|call| failed_open(call) && !is_excused(call)),
            fail_closed: count(&|call| call.outcome == Outcome::Unavailable),
            unanswered: count(&|call| call.outcome == Outcome::Unknown),
            failover_ms_max: failovers_ms.iter().copied().max(),
            failovers_ms,
            ..RuleStats::default()
        };
        for (key, limit, calls) in &counters {
            rule_stats.add_overshoot(history, *key, charged.remove(key).unwrap_or_default(), calls);
            if history.rules.len() == 1 {
                let found = denials::false_denials(history, limit, calls, &faults, excused);
                *rule_stats.false_denials.get_or_insert(0) += found.healthy;
                *rule_stats.fault_denials.get_or_insert(0) += found.around_faults;
            }
        }
        rule_stats
    };
    counters(history).into_iter().map(rule_stats).collect()
}

impl RuleStats {
    fn add_overshoot(
        &mut self,
        history: &History,
        key: Interned,
        mut admitted: Vec<Operation>,
        calls: &[&Call],
    ) {
        self.overshoot_granted = self.overshoot_granted.max(overshoot(history, key, &admitted));
        admitted.extend(calls.iter().filter(|call| failed_open(call)).filter_map(|call| {
            Some(Operation { invoked: call.invoked, returned: call.returned?, cost: call.cost })
        }));
        self.overshoot = self.overshoot.max(overshoot(history, key, &admitted));
    }
}
