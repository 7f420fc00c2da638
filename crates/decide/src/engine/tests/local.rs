//! Checks that the authority decides without waiting.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use leasehold_limit::Decision;
use leasehold_limit::check::Source;
use leasehold_shard::{Demand, LimitSpec};

use super::support::*;
use super::*;
use crate::{LeaseSettings, LocalReply, ProposeError};

/// Admits every acquire from a lease. Its owners are older nodes, which refuse whatever is proposed.
struct Leased;

impl Authority for Leased {
    fn patience(&self) -> Option<Duration> {
        Some(Duration::from_secs(1))
    }

    fn try_local(&self, demands: &[Demand], limits: &[LimitSpec], _: &[LeaseSettings]) -> Option<LocalReply> {
        let taken = (Decision { granted: 1, remaining: 7, ..Decision::NOT_EVALUATED }, Source::Lease);
        // `needs_options` is true of reports and refunds, which no lease decides.
        let is_plain_check = limits.iter().all(|spec| !spec.limit.needs_options());
        is_plain_check.then(|| LocalReply::new(true, demands.iter().map(|_| taken)))
    }

    async fn propose(&self, _: Proposal, _: Option<Instant>) -> Result<ProposalReply, ProposeError> {
        Ok(ProposalReply::by_owner(Reply::Refused(Refusal::Malformed)))
    }

    async fn preview(
        &self,
        _: &[LimitSpec],
        _: &[LeaseSettings],
        _: &Acquire,
        _: Option<Instant>,
    ) -> Result<ProposalReply, ProposeError> {
        Ok(ProposalReply::by_owner(Reply::Refused(Refusal::Malformed)))
    }

    fn health(&self) -> Result<(), String> {
        Ok(())
    }
}

fn expect_ready<T>(future: impl Future<Output = T>) -> T {
    let Poll::Ready(output) = pin!(future).poll(&mut Context::from_waker(Waker::noop())) else {
        panic!("it waits")
    };
    output
}

#[test]
fn a_local_check_of_two_rules_allocates_only_its_matches_and_its_answer() {
    let engine = engine_with_authority(Leased, &ten_a_day_overall_and_per_user("allow"));
    let request = request_with_cost(&[("user", "ann")], 1);
    let answer = expect_ready(engine.check(&request, None)).unwrap();
    assert_eq!(remaining_per_rule(&answer), [Some(7); 2]);
    assert!(answer.is_allowed() && answer.matched().all(|matched| matched.source == Source::Lease));
    assert_eq!(engine.host().counts_allowed_over_limit_unavailable(), [1, 0, 0]);

    let book = Arc::clone(&engine.host().active().unwrap().book);
    let matching =
        allocation_counter::measure(|| drop(book.matching("d", &request.descriptors[0].attributes)));
    let check = allocation_counter::measure(|| drop(expect_ready(engine.check(&request, None))));
    // `Answer::descriptors` and `DescriptorAnswer::matched` are vectors.
    assert_eq!(check.count_total, matching.count_total + 2);
}

#[test]
fn the_future_of_a_check_does_not_hold_what_waits() {
    let (engine, request) =
        (engine_with_authority(Leased, TEN_A_DAY_PER_USER), request_with_cost(&[("user", "ann")], 1));
    let bytes = size_of_val(&engine.check(&request, None));
    assert!(bytes <= 512, "{bytes} bytes");
}

#[test]
fn peeks_request_ids_and_expired_deadlines_spend_no_lease() {
    let engine = engine_with_authority(Leased, TEN_A_DAY_PER_USER);
    let check = request_with_cost(&[("user", "ann")], 1);
    let with_id = Request { request_id: Some(engine.request_id("d", "a")), ..check.clone() };
    for (request, budget) in
        [(request_with_cost(&[("user", "ann")], 0), None), (with_id, None), (check, Some(Duration::ZERO))]
    {
        assert_eq!(
            remaining_per_rule(&expect_ready(engine.check(&request, budget)).unwrap()),
            [None],
            "{request:?}"
        );
    }
}

#[test]
fn a_report_that_the_owner_does_not_understand_is_not_called_overload() {
    let (engine, request) =
        (engine_with_authority(Leased, TEN_A_DAY_PER_USER), request_with_cost(&[("user", "ann")], 1));
    let refused =
        expect_ready(engine.check_with(&request, CheckOptions::within(None).recording(Usage::Report, None)));
    assert_eq!(refused.unwrap_err(), bounds::invalid("cost", REPORTS_UNSUPPORTED_MESSAGE));
}
