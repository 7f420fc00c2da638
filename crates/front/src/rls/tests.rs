//! The responses to Envoy, and the validation of its requests.

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use leasehold_limit::RetryAfter;
use leasehold_limit::check::{Answer, Outcome, Verdict};
use leasehold_model::Nanos;
use leasehold_wire::Message;
use leasehold_wire::proto::envoy::extensions::common::ratelimit::v3::RateLimitDescriptor;
use leasehold_wire::proto::envoy::extensions::common::ratelimit::v3::rate_limit_descriptor::{
    Entry, RateLimitOverride,
};
use leasehold_wire::proto::envoy::service::ratelimit::v3::rate_limit_response::Code;
use proptest::prelude::*;

use super::*;
use crate::testing::{FakeProcess, allowed_outcome, denied_outcome, one_rule_answer};

/// Callers may reset counters, and so refund them with negative hits.
const ALLOWS_RESET: bool = true;

fn descriptor(value: &str) -> RateLimitDescriptor {
    let entries = vec![Entry { key: "ip".into(), value: value.into() }];
    RateLimitDescriptor { entries, ..RateLimitDescriptor::default() }
}

fn message(descriptors: Vec<RateLimitDescriptor>) -> RateLimitRequest {
    RateLimitRequest { domain: "api".into(), descriptors, hits_addend: 0 }
}

async fn call_service(
    given: Result<Answer, CheckError>,
    message: RateLimitRequest,
) -> Result<RateLimitResponse, Status> {
    let service = RlsService::new(Arc::new(FakeProcess::answering(given)), ALLOWS_RESET);
    service.should_rate_limit(tonic::Request::new(message)).await.map(Response::into_inner)
}

async fn check_code(given: Answer, expected: Code) {
    assert_eq!(
        call_service(Ok(given), message(vec![descriptor("a")])).await.unwrap().overall_code(),
        expected
    );
}

async fn check_invalid(message: RateLimitRequest, expected: &str) {
    let status = call_service(Ok(one_rule_answer(Verdict::Allowed, allowed_outcome())), message)
        .await
        .expect_err("it should be refused");
    assert_eq!(status.code(), tonic::Code::InvalidArgument);
    assert!(status.message().contains(expected), "{:?} lacks {expected:?}", status.message());
}

#[tokio::test]
async fn the_verdict_is_the_overall_code() {
    check_code(one_rule_answer(Verdict::Allowed, allowed_outcome()), Code::Ok).await;
    check_code(
        one_rule_answer(Verdict::OverLimit, denied_outcome(RetryAfter::In(Nanos(1)))),
        Code::OverLimit,
    )
    .await;
    check_code(one_rule_answer(Verdict::Unavailable, Outcome::Unavailable), Code::OverLimit).await;
}

#[tokio::test]
async fn an_invalid_request_is_refused_with_its_field() {
    let one = || vec![descriptor("a")];
    check_invalid(RateLimitRequest { domain: String::new(), ..message(one()) }, "domain: it is empty").await;
    check_invalid(message(Vec::new()), "descriptors: it is empty").await;
}

#[tokio::test]
async fn overload_is_left_to_envoys_failure_mode() {
    let overloaded = CheckError::Overloaded { reason: "keys".into(), retry_after: Nanos(9) };
    let status = call_service(Err(overloaded), message(vec![descriptor("a")])).await.unwrap_err();
    assert_eq!(status.code(), tonic::Code::Unavailable);
}

#[tokio::test]
async fn envoys_deadline_is_the_budget() {
    let service = RlsService::new(Arc::new(FakeProcess::allowing()), ALLOWS_RESET);
    let mut request = tonic::Request::new(message(vec![descriptor("a"), descriptor("b")]));
    request.set_timeout(Duration::from_millis(20));
    service.should_rate_limit(request).await.unwrap();
    let received = service.decider.received_checks.lock().clone();
    assert_eq!(
        (received[0].budget, received[0].costs.as_slice()),
        (Some(Duration::from_millis(20)), &[1, 1][..])
    );
}

#[tokio::test]
async fn a_response_repeats_the_quota_mode_and_an_unknown_one_is_refused() {
    let service = RlsService::new(Arc::new(FakeProcess::allowing()), ALLOWS_RESET);
    let call = async |mode: u8| {
        let sent = [message(vec![descriptor("a")]).encode_to_vec(), vec![4 << 3, mode]].concat();
        let framed = [vec![0, 0, 0, 0, u8::try_from(sent.len()).unwrap()], sent].concat();
        service.serve(http::Request::new(()).into_parts().0, Full::new(Bytes::from(framed))).await
    };
    let body = call(1).await.into_body().collect().await.unwrap().to_bytes();
    assert!(body.ends_with(&[8 << 3, 1]) && usize::from(body[4]) == body.len() - 5, "{body:?}");
    let status = Status::from_header_map(call(4).await.headers()).unwrap();
    assert!(status.message().starts_with("quota_mode: it is unknown"), "{status}");
}

/// Any text that a protobuf string may hold: none, some, and one byte past the bound.
fn text(bytes_max: usize) -> impl Strategy<Value = String> {
    prop_oneof![6 => ".{0,9}", 1 => Just(String::new()), 1 => Just("x".repeat(bytes_max + 1))]
}

/// A number from `known`, or any other.
fn arbitrary_number(known: std::ops::Range<i32>) -> impl Strategy<Value = i32> {
    prop_oneof![3 => known, 1 => any::<i32>()]
}

fn arbitrary_entries() -> impl Strategy<Value = Vec<Entry>> {
    let entry = (text(bounds::ATTRIBUTE_NAME_BYTES_MAX), text(bounds::ATTRIBUTE_VALUE_BYTES_MAX))
        .prop_map(|(key, value)| Entry { key, value });
    let one = Entry { key: "k".into(), value: "v".into() };
    let many = Just(vec![one; bounds::ATTRIBUTES_MAX + 1]);
    prop_oneof![8 => proptest::collection::vec(entry, 0..4), 1 => many]
}

fn arbitrary_limit() -> impl Strategy<Value = Option<RateLimitOverride>> {
    let times = proptest::option::of(prop_oneof![0..3_u32, any::<u32>()]);
    let limit = (any::<u32>(), arbitrary_number(-1..9), times);
    proptest::option::of(limit.prop_map(|(requests_per_unit, unit, unit_multiplier)| RateLimitOverride {
        requests_per_unit,
        unit,
        unit_multiplier,
    }))
}

fn arbitrary_descriptor() -> impl Strategy<Value = RateLimitDescriptor> {
    let hits = proptest::option::of(prop_oneof![0..3_u64, any::<u64>()]);
    let flags = proptest::bool::weighted(0.1);
    (arbitrary_entries(), arbitrary_limit(), hits, flags).prop_map(
        |(entries, limit, hits_addend, is_negative_hits)| RateLimitDescriptor {
            entries,
            limit,
            hits_addend,
            is_negative_hits,
        },
    )
}

/// Messages that decode, with every field at, in and past what it may hold.
fn arbitrary_message() -> impl Strategy<Value = RateLimitRequest> {
    let few = proptest::collection::vec(arbitrary_descriptor(), 0..5);
    let many = arbitrary_descriptor().prop_map(|descriptor| vec![descriptor; bounds::DESCRIPTORS_MAX + 1]);
    let descriptors = prop_oneof![9 => few, 1 => many];
    (text(bounds::DOMAIN_BYTES_MAX), descriptors, any::<u32>())
        .prop_map(|(domain, descriptors, hits_addend)| RateLimitRequest { domain, descriptors, hits_addend })
}

/// A message either reaches the decider unchanged, or is refused with one of its fields.
fn check_any(message: &RateLimitRequest) -> Result<(), TestCaseError> {
    // A `Call` is a decoded message that may also have values that are not UTF-8.
    let call = Call::decode(message.encode_to_vec().as_slice()).unwrap();
    prop_assert_eq!(call.message(), message);
    match validated_request(&call) {
        Ok(request) => {
            prop_assert_eq!(request.domain, &message.domain);
            prop_assert_eq!(request.descriptors.len(), message.descriptors.len());
            for (received, sent) in request.descriptors.iter().zip(&message.descriptors) {
                prop_assert_eq!(received.attributes.len(), sent.entries.len());
                prop_assert_eq!(received.limit_override.is_some(), sent.limit.is_some());
                prop_assert_eq!(received.cost, sent.hits_addend.unwrap_or(message.hits_addend.max(1).into()));
            }
        }
        Err(CheckError::Invalid { field, message }) => {
            prop_assert!(field.starts_with("domain") || field.starts_with("descriptors"), "{}", field);
            prop_assert!(!message.is_empty());
        }
        Err(other) => prop_assert!(false, "{other}"),
    }
    Ok(())
}

proptest! {
    #[test]
    fn any_message_is_decided_unchanged_or_refused_with_its_field(message in arbitrary_message()) {
        check_any(&message)?;
    }

    #[test]
    fn a_corrupted_message_never_panics(
        message in arbitrary_message(),
        breaks in proptest::collection::vec((any::<proptest::sample::Index>(), any::<u8>()), 1..4),
        kept in any::<proptest::sample::Index>(),
        cut in any::<bool>(),
    ) {
        let mut bytes = message.encode_to_vec();
        if !bytes.is_empty() {
            for (index, byte) in breaks {
                let index = index.index(bytes.len());
                bytes[index] = byte;
            }
            if cut {
                bytes.truncate(kept.index(bytes.len()));
            }
        }
        if let Ok(call) = Call::decode(bytes.as_slice()) {
prop_assert_eq!(call.request().is_ok(), Call::from(call.message().clone()).request().is_ok());
check_any(call.message())?;
        }
    }
}
