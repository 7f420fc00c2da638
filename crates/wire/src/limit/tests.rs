//! Round trips and invalid input for limits. `Window::Epoch` aligns fixed windows to the Unix epoch.

use proptest::prelude::*;

use super::*;

fn check_round_trip(algorithm: Algorithm, n: u64, period: Nanos) {
    let limit = Limit::new(algorithm, n, period).unwrap();
    assert_eq!(Limit::try_from(&v1::Limit::from(&limit)), Ok(limit));
}

fn check_refused(proto: v1::Limit, expected: &str) {
    let error = Limit::try_from(&proto).expect_err("it should be refused").to_string();
    assert!(error.contains(expected), "{error:?} lacks {expected:?}");
}

#[test]
fn every_kind_of_limit_survives_a_round_trip() {
    let minute = Nanos::from_secs(60);
    check_round_trip(Algorithm::TokenBucket { burst: 7 }, 5, minute);
    check_round_trip(Algorithm::LeakyBucket { burst: 7 }, 5, Nanos(1));
    check_round_trip(Algorithm::Shaper { queue: 3 }, 5, minute);
    check_round_trip(Algorithm::FixedWindow(Window::Epoch), 0, Nanos::MAX);
    check_round_trip(Algorithm::SlidingLog, u64::MAX, minute);
    check_round_trip(Algorithm::SlidingCounter, 5, minute);
    for unit in [CalendarUnit::Minute, CalendarUnit::Hour, CalendarUnit::Day, CalendarUnit::Week] {
        let zone = Zone::new("Europe/Berlin").unwrap();
        check_round_trip(Algorithm::FixedWindow(Window::Calendar { unit, zone }), 5, unit.nominal());
    }
    for unit in [CalendarUnit::Month, CalendarUnit::Year] {
        check_round_trip(
            Algorithm::FixedWindow(Window::Calendar { unit, zone: Zone::utc() }),
            5,
            unit.nominal(),
        );
    }
}

#[test]
fn an_invalid_limit_is_refused_with_its_field() {
    let minute = Some(prost_types::Duration { seconds: 60, nanos: 0 });
    let fixed_window = v1::Limit { algorithm: 4, n: 5, period: minute, ..v1::Limit::default() };
    check_refused(v1::Limit::default(), "algorithm: 0 is not valid");
    check_refused(v1::Limit { algorithm: 99, ..fixed_window.clone() }, "algorithm: 99 is not valid");
    check_refused(v1::Limit { period: None, ..fixed_window.clone() }, "period: it is absent");
    check_refused(v1::Limit { algorithm: 1, ..fixed_window.clone() }, "burst is 0");
    let calendar = Some(v1::Calendar { unit: 3, zone: "Mars/Base".to_owned() });
    check_refused(v1::Limit { calendar, ..fixed_window.clone() }, "unknown time zone");
    let calendar = Some(v1::Calendar { unit: 0, zone: "UTC".to_owned() });
    check_refused(v1::Limit { calendar, ..fixed_window }, "calendar.unit: 0 is not valid");
}

proptest! {
    #[test]
    fn no_numbers_panic(
        algorithm in -1..9, n: u64, seconds: i64, nanos: i32, burst: u64, queue: u64, unit in -1..9, zone in ".{0,9}",
    ) {
        let period = Some(prost_types::Duration { seconds, nanos });
        let calendar = (unit > 0).then_some(v1::Calendar { unit, zone });
        let proto = v1::Limit { algorithm, n, period, burst, queue, calendar };
        if let Ok(limit) = Limit::try_from(&proto) {
            prop_assert_eq!(Limit::try_from(&v1::Limit::from(&limit)), Ok(limit));
        }
    }
}

#[test]
fn options_are_absent_by_default_and_invalid_ones_are_named() {
    let limit = crate::testing::fixed_window(5, Nanos::from_secs(60));
    assert_eq!(options::to_proto(&limit), None);
    for (operation, billing_day, message) in
        [(99, 0, "options.operation: 99"), (0, 5, "options.billing_day: 5")]
    {
        let invalid = v1::LimitOptions { operation, billing_day, ..v1::LimitOptions::default() };
        let error = options::apply_to_limit(limit.clone(), Some(invalid)).unwrap_err().to_string();
        assert!(error.starts_with(message), "{error}");
    }
}

/// An older node would ignore the operation of a plain acquire and miscount. It refuses the newer kind of
/// request.
#[test]
fn reports_and_refunds_are_not_sent_as_plain_acquires() {
    use leasehold_limit::Operation::{Check, CheckWithin, Refund, Report};
    use leasehold_model::{Key, RequestId, RulesVersion, Stamp, TenantId};
    use leasehold_shard::{Demand, LimitSpec};

    use crate::lease::{BatchedRequest, RequestBatch, RequestKind, RequestedLimit};

    let shaper_wait_max = Nanos(5);
    for (operation, is_plain_acquire) in
        [(Check, true), (CheckWithin(shaper_wait_max), true), (Report, false), (Refund, false)]
    {
        let limit = crate::testing::fixed_window(5, Nanos::from_secs(60)).with_operation(operation);
        let spec = LimitSpec { tenant: TenantId(1), version: RulesVersion(1), since: Stamp::ZERO, limit };
        let demand =
            Demand { key: Key::MIN, limit: 0, ask: leasehold_limit::TokenRequest::exactly(1), shadow: false };
        let (id, what) = (RequestId { session: 1, seq: 1 }, RequestKind::Acquire(vec![demand]));
        let asks = vec![BatchedRequest { tag: 1, id, budget: None, trace: None, what }];
        let limits = vec![RequestedLimit { spec, scope: leasehold_limit::rules::Scope::Global }];
        let sent = v1::Asks::from(RequestBatch { limits, asks, ..RequestBatch::default() });
        assert_eq!(
            matches!(sent.asks[0].ask, Some(v1::ask::Ask::Acquire(_))),
            is_plain_acquire,
            "{operation:?}"
        );
    }
}
