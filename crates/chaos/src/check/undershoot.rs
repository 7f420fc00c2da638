//! Measures undershoot: the tokens that an exact limiter would have admitted, but leases, timeouts or faults refused.
//!
//! Only buckets that are the sole limit of their requests count, because otherwise another limit may have refused.

use std::collections::{BTreeMap, BTreeSet};

use super::charges::{charges, is_charged};
use crate::history::{Algorithm, Call, History, Interned, Limit, Outcome};

/// The calls on each key, in the order they were sent.
pub(crate) fn calls_by_key(history: &History) -> BTreeMap<Interned, Vec<&Call>> {
    let mut keys: BTreeMap<Interned, Vec<&Call>> = BTreeMap::new();
    for call in history.calls.iter().filter(|call| call.cost > 0) {
        for key in history.keys(call.keys) {
            keys.entry(*key).or_default().push(call);
        }
    }
    for calls in keys.values_mut() {
        calls.sort_by_key(|call| call.invoked);
    }
    keys
}

/// The tokens that exact buckets would have admitted, and how many of them were refused.
pub(crate) fn undershoot(history: &History) -> (u64, u64) {
    let (mut exact_sum, mut missing) = (0, 0);
    let charged = charges(history);
    let [rules] = history.rules.as_slice() else { return (0, 0) };
    for (key, calls) in calls_by_key(history) {
        let Some(limit) = history.limit(key, rules) else { continue };
        let bucket = matches!(limit.algorithm, Algorithm::TokenBucket | Algorithm::LeakyBucket);
        if !bucket || calls.iter().any(|call| history.keys(call.keys).len() > 1) {
            continue;
        }
        let exact = admitted_by_exact_bucket(limit, &calls);
        let failed_open = calls.iter().filter(|call| call.outcome == Outcome::Allowed && !is_charged(call));
        let charged = charged.get(&key).into_iter().flatten().map(|operation| operation.cost).sum::<u64>();
        let admitted = charged + failed_open.map(|call| call.cost).sum::<u64>();
        exact_sum += exact;
        missing += exact.saturating_sub(admitted);
    }
    (exact_sum, missing)
}

/// The tokens that an exact bucket admits if each call is decided when it is sent.
fn admitted_by_exact_bucket(limit: &Limit, calls: &[&Call]) -> u64 {
    let period = u128::from(limit.period_ns);
    let (mut used, mut at, mut admitted) = (0_u128, 0, 0);
    let mut ids = BTreeSet::new();
    for call in calls
        .iter()
        .filter(|call| call.outcome != Outcome::DeniedByOtherRule && call.id.is_none_or(|id| ids.insert(id)))
    {
        used = used.saturating_sub(u128::from(call.invoked - at) * u128::from(limit.amount));
        at = call.invoked;
        let with = used + u128::from(call.cost) * period;
        if with <= u128::from(limit.burst) * period {
            used = with;
            admitted += call.cost;
        }
    }
    admitted
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::fixtures::{allowed, history_10_per_second, over_limit};

    #[test]
    fn undershoot_is_the_shortfall_from_an_exact_limiter() {
        let refused = (0..4).map(|_| over_limit(5, 1));
        let history = history_10_per_second().with_checks((0..8).map(|_| allowed(5, 1))).with_checks(refused);
        assert_eq!(undershoot(&history), (10, 2));
    }
}
