//! Derives the charges to each counter from the calls of a history.
//!
//! Calls with the same request id are one operation, charged between the first call and the first admission. A fail-open
//! admission is not a charge. An admission from the fallback reserve is, because the reserve is part of the limit.

use std::collections::BTreeMap;

use crate::kit::bound::Operation;

use crate::history::{Call, History, Interned, Outcome, Source};

/// The operations on each counter, in the order they were first sent.
pub(crate) fn charges(history: &History) -> BTreeMap<Interned, Vec<Operation>> {
    let mut charged: BTreeMap<Interned, Vec<Operation>> = BTreeMap::new();
    let mut under_id: BTreeMap<(Interned, Interned), Operation> = BTreeMap::new();
    for call in history.calls.iter().filter(|call| call.cost > 0) {
        for key in history.keys(call.keys) {
            let Some(operation) = operation(history, call, *key) else { continue };
            match call.id {
                None => charged.entry(*key).or_default().push(operation),
                Some(id) => {
                    let known = under_id.entry((*key, id)).or_insert(operation);
                    known.returned = known.returned.min(operation.returned);
                }
            }
        }
    }
    // The first call under an id may be one without an answer.
    for call in &history.calls {
        for key in history.keys(call.keys) {
            if let Some(operation) = call.id.and_then(|id| under_id.get_mut(&(*key, id))) {
                operation.invoked = operation.invoked.min(call.invoked);
            }
        }
    }
    for ((key, _), operation) in under_id {
        charged.entry(key).or_default().push(operation);
    }
    for operations in charged.values_mut() {
        operations.sort_unstable_by_key(|operation| operation.invoked);
    }
    charged
}

/// The charge that a call certainly made to a counter, if any.
fn operation(history: &History, call: &Call, key: Interned) -> Option<Operation> {
    let returned = match call.outcome {
        Outcome::Allowed if is_charged(call) => call.returned,
        Outcome::Allowed | Outcome::OverLimit | Outcome::DeniedByOtherRule => None,
        Outcome::Unavailable | Outcome::Unknown => {
            // After the load, the harness asked the cluster what each unanswered request id had charged.
            let found = history.looked_up_outcomes.get(&call.id?)?;
            found.charged.contains(&key).then_some(found.at.max(call.invoked))
        }
    };
    returned.map(|returned| Operation { invoked: call.invoked, returned, cost: call.cost })
}

/// Whether the call was admitted and charged, which excludes failing open.
pub(crate) fn is_charged(call: &Call) -> bool {
    call.outcome == Outcome::Allowed && (!call.degraded || call.source == Some(Source::Fallback))
}

/// Whether it is unknown if the call was charged.
pub(crate) fn is_charge_unknown(history: &History, call: &Call) -> bool {
    let unknown = matches!(call.outcome, Outcome::Unavailable | Outcome::Unknown)
        || call.outcome == Outcome::Allowed && !is_charged(call);
    unknown && call.id.is_none_or(|id| !history.looked_up_outcomes.contains_key(&id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::fixtures::{allowed, history_10_per_second, over_limit, unanswered_check};
    use crate::history::{Check, Event, OutcomeLookup};

    #[track_caller]
    fn check(history: &History, expected: &[(u64, u64, u64)]) {
        let key = history.interned("shop/a=x").expect("it was asked for");
        let found: Vec<(u64, u64, u64)> = charges(history)
            .remove(&key)
            .unwrap_or_default()
            .iter()
            .map(|operation| (operation.invoked, operation.returned, operation.cost))
            .collect();
        assert_eq!(found, expected);
    }

    fn lookup(charged: &[&str]) -> Event {
        let charged = charged.iter().map(|key| (*key).to_owned()).collect();
        Event::OutcomeLookup(OutcomeLookup {
            at: 90,
            id: "r".to_owned(),
            charged,
            ..OutcomeLookup::default()
        })
    }

    #[test]
    fn only_what_was_admitted_is_charged() {
        let checks = [allowed(5, 2), over_limit(6, 1), unanswered_check(7, 1, "r"), allowed(8, 0)];
        check(&history_10_per_second().with_checks(checks), &[(5, 5, 2)]);
    }

    #[test]
    fn an_unknown_outcome_is_charged_when_the_log_says_so() {
        let asked = || history_10_per_second().with_checks([unanswered_check(7, 3, "r")]);
        check(&asked(), &[]);
        check(&asked().with(lookup(&[])), &[]);
        check(&asked().with(lookup(&["shop/a=x"])), &[(7, 90, 3)]);
    }

    #[test]
    fn retries_with_one_id_are_one_charge_from_the_first_call() {
        let again = |at| Check { id: Some("r".to_owned()), ..allowed(at, 3) };
        let asked = history_10_per_second().with_checks([unanswered_check(7, 3, "r"), again(20), again(30)]);
        check(&asked.with(lookup(&["shop/a=x"])), &[(7, 20, 3)]);
    }

    #[test]
    fn failing_open_is_no_charge_but_the_fallback_reserve_is() {
        let failed_open = Check { degraded: true, source: None, ..allowed(5, 1) };
        let share = Check { degraded: true, source: Some(Source::Fallback), ..allowed(6, 1) };
        check(&history_10_per_second().with_checks([failed_open, share]), &[(6, 6, 1)]);
    }
}
