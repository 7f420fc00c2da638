//! The gRPC response or status for each result of a check, and the requests that reach the decider.

use std::time::Duration;

use leasehold_limit::check::{Outcome, RETRY_UNDECIDED};
use leasehold_model::Nanos;
use tonic::metadata::MetadataValue;

use super::*;
use crate::testing::{FakeProcess, allowed_outcome, denied_outcome, one_rule_answer};

fn service(fake: FakeProcess) -> LimiterService<FakeProcess> {
    LimiterService { decider: Arc::new(fake), allows_reset: true }
}

fn message() -> v1::CheckRequest {
    let attributes = vec![v1::Attribute { name: "ip".into(), value: "10.0.0.1".into() }];
    v1::CheckRequest { domain: "api".into(), attributes, ..v1::CheckRequest::default() }
}

/// The verdict, or the error code and retry time, that the decider's result becomes. With `status_errors` set to
/// `true`, the caller asks to get denials as gRPC errors.
async fn check(
    given: Result<Answer, CheckError>,
    status_errors: &'static str,
) -> Result<v1::Verdict, (Code, Option<Nanos>)> {
    let mut request = tonic::Request::new(message());
    request.metadata_mut().insert("leasehold-status-errors", MetadataValue::from_static(status_errors));
    let got = service(FakeProcess::answering(given)).check(request).await;
    got.map(|response| response.get_ref().verdict())
        .map_err(|status| (status.code(), status::retry_after(&status)))
}

/// A message that is refused before it reaches the process.
async fn check_invalid(message: v1::CheckRequest, expected: &str) {
    let service = service(FakeProcess::allowing());
    let status = service.check(tonic::Request::new(message)).await.expect_err("it should be refused");
    assert_eq!(status.code(), Code::InvalidArgument);
    assert!(status.message().contains(expected), "{:?} lacks {expected:?}", status.message());
    assert!(service.decider.received_checks.lock().is_empty());
}

#[tokio::test]
async fn over_the_limit_is_a_response_unless_asked_otherwise() {
    let over = |retry| Ok(one_rule_answer(Verdict::OverLimit, denied_outcome(retry)));
    let soon = RetryAfter::In(Nanos(5));
    assert_eq!(check(over(soon), "false").await, Ok(v1::Verdict::OverLimit));
    assert_eq!(check(over(soon), "true").await, Err((Code::ResourceExhausted, Some(Nanos(5)))));
    assert_eq!(check(over(RetryAfter::Never), "true").await, Err((Code::ResourceExhausted, None)));
    assert_eq!(
        check(Ok(one_rule_answer(Verdict::Allowed, allowed_outcome())), "true").await,
        Ok(v1::Verdict::Allowed)
    );
}

#[tokio::test]
async fn an_unavailable_owner_is_a_response_unless_status_errors_are_on() {
    let unavailable = || Ok(one_rule_answer(Verdict::Unavailable, Outcome::Unavailable));
    assert_eq!(check(unavailable(), "").await, Ok(v1::Verdict::Unavailable));
    assert_eq!(check(unavailable(), "true").await, Err((Code::Unavailable, Some(RETRY_UNDECIDED))));
}

#[tokio::test]
async fn a_check_error_is_a_status() {
    assert_eq!(check(Err(bounds::invalid("cost", "")), "").await, Err((Code::InvalidArgument, None)));
    assert_eq!(check(Err(CheckError::RequestIdReused), "").await, Err((Code::AlreadyExists, None)));
    let overloaded = CheckError::Overloaded { reason: "keys".into(), retry_after: Nanos(9) };
    assert_eq!(check(Err(overloaded), "").await, Err((Code::Unavailable, Some(Nanos(9)))));
}

#[tokio::test]
async fn a_message_past_a_bound_is_refused_by_its_field() {
    check_invalid(v1::CheckRequest { domain: String::new(), ..message() }, "domain: it is empty").await;
    check_invalid(v1::CheckRequest { request_id: "i".repeat(129), ..message() }, "request_id: at most 128")
        .await;
    let attributes = vec![v1::Attribute { name: "n".repeat(129), value: "v".into() }];
    check_invalid(v1::CheckRequest { attributes, ..message() }, "attributes[0]: at most 128").await;
}

#[tokio::test]
async fn no_attributes_are_a_mistake_as_over_http() {
    check_invalid(v1::CheckRequest { attributes: vec![], ..message() }, "attributes: it is empty").await;
    let message = v1::ResetRequest { domain: "api".into(), ..v1::ResetRequest::default() };
    let refused = service(FakeProcess::allowing()).reset(tonic::Request::new(message)).await;
    assert_eq!(refused.expect_err("it should be refused").code(), Code::InvalidArgument);
}

#[tokio::test]
async fn the_deadline_is_passed_on_and_the_request_id_is_scoped_to_its_domain() {
    let service = service(FakeProcess::allowing());
    let mut request = tonic::Request::new(v1::CheckRequest { request_id: "abc".into(), ..message() });
    request.set_timeout(Duration::from_millis(20));
    service.check(request).await.unwrap();
    service
        .peek(tonic::Request::new(v1::PeekRequest { domain: "api".into(), attributes: message().attributes }))
        .await
        .unwrap();
    let received = service.decider.received_checks.lock().clone();
    assert_eq!(received[0].budget, Some(Duration::from_millis(20)));
    assert_eq!(received[0].request_id, Some(service.decider.request_id("api", "abc")));
    assert_eq!((received[0].costs.as_slice(), received[1].costs.as_slice()), (&[1][..], &[0][..]));
    assert_eq!((received[1].budget, received[1].request_id), (None, None));
}

#[tokio::test]
async fn one_bad_check_does_not_spoil_its_batch() {
    let service = service(FakeProcess::allowing());
    let checks = vec![message(), v1::CheckRequest::default(), message()];
    let response = service.check_batch(tonic::Request::new(v1::CheckBatchRequest { checks })).await.unwrap();
    let codes = response.get_ref().results.iter().map(|result| match result.result.as_ref().unwrap() {
        v1::batch_result::Result::Response(_) => 0,
        v1::batch_result::Result::Error(status) => status.code,
    });
    assert_eq!(codes.collect::<Vec<_>>(), [0, 3, 0]);
}

#[tokio::test]
async fn a_batch_stops_deciding_when_its_response_lists_too_many_limits() {
    let mut many = one_rule_answer(Verdict::Allowed, allowed_outcome());
    let matched = many.descriptors[0].matched[0].clone();
    many.descriptors[0].matched = vec![matched; bounds::BATCH_RESPONSE_LIMITS_MAX];
    let service = service(FakeProcess::answering(Ok(many)));
    let request = tonic::Request::new(v1::CheckBatchRequest { checks: vec![message(); 2] });
    let mut results = service.check_batch(request).await.unwrap().into_inner().results;
    let Some(v1::batch_result::Result::Error(refused)) = results.remove(1).result else {
        panic!("the second is answered");
    };
    assert_eq!(refused.code, i32::from(Code::OutOfRange));
    assert_eq!(service.decider.received_checks.lock().len(), 1);
}

#[tokio::test]
async fn an_empty_or_overlong_batch_is_refused() {
    for count in [0, bounds::BATCH_MAX + 1] {
        let checks = vec![message(); count];
        let request = tonic::Request::new(v1::CheckBatchRequest { checks });
        let status =
            service(FakeProcess::allowing()).check_batch(request).await.expect_err("it should be refused");
        assert_eq!(status.code(), Code::InvalidArgument);
    }
}

#[tokio::test]
async fn a_reset_names_one_rule_or_none() {
    // The fake reports two counters as reset, or one if a rule is named.
    for (rule, expected) in [("", 2), ("login", 1)] {
        let message =
            v1::ResetRequest { domain: "api".into(), attributes: message().attributes, rule: rule.into() };
        let response = service(FakeProcess::allowing()).reset(tonic::Request::new(message)).await.unwrap();
        assert_eq!(response.get_ref().reset, expected);
    }
}

#[tokio::test]
async fn a_reset_that_is_switched_off_names_the_setting() {
    let service = LimiterService { allows_reset: false, ..service(FakeProcess::allowing()) };
    let message = v1::ResetRequest { domain: "api".into(), attributes: vec![], rule: String::new() };
    let status = service.reset(tonic::Request::new(message)).await.expect_err("it should be refused");
    assert_eq!(status.code(), Code::PermissionDenied);
    assert!(status.message().contains("http.reset"), "{:?}", status.message());
}
