//! Failure modes when the authority is unreachable or overloaded.

use leasehold_limit::check::Verdict;
use leasehold_shard::{Bounds, LimitSpec};

use super::support::*;
use super::*;
use crate::{LeaseSettings, ProposeError};

const TIMEOUT: Duration = Duration::from_millis(10);

/// An authority that returns this error when the deadline arrives.
struct Failing(ProposeError);

impl Failing {
    async fn fail(&self, deadline: Option<Instant>) -> ProposeError {
        tokio::time::sleep_until(deadline.expect("a caller's or its own")).await;
        self.0.clone()
    }
}

impl Authority for Failing {
    fn patience(&self) -> Option<Duration> {
        Some(TIMEOUT)
    }

    async fn propose(&self, _: Proposal, deadline: Option<Instant>) -> Result<ProposalReply, ProposeError> {
        Err(self.fail(deadline).await)
    }

    async fn preview(
        &self,
        _: &[LimitSpec],
        _: &[LeaseSettings],
        _: &Acquire,
        deadline: Option<Instant>,
    ) -> Result<ProposalReply, ProposeError> {
        Err(self.fail(deadline).await)
    }

    fn health(&self) -> Result<(), String> {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn a_deadline_ends_in_the_declared_failure_and_not_in_a_queue() {
    for budget in [Some(Duration::ZERO), Some(Duration::from_millis(2)), None] {
        for (on_unavailable, verdict) in [("allow", Verdict::Allowed), ("deny", Verdict::Unavailable)] {
            let engine = engine_with_authority(
                Failing(ProposeError::Unreachable),
                &ten_a_day_overall_and_per_user(on_unavailable),
            );
            let answer =
                engine.check(&request_with_cost(&[("user", "u")], 1), budget).await.expect("an answer");
            assert_eq!((answer.verdict, answer.degraded), (verdict, true));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn overload_is_an_error_and_does_not_fail_open() {
    let engine = engine_with_authority(
        Failing(ProposeError::Overloaded("too many")),
        &ten_a_day_overall_and_per_user("allow"),
    );
    for cost in [0, 1] {
        let answered = engine.check(&request_with_cost(&[("user", "u")], cost), None).await;
        let Err(CheckError::Overloaded { reason, .. }) = answered else { panic!("{answered:?}") };
        assert_eq!(reason, "too many");
    }
}

#[tokio::test(start_paused = true)]
async fn without_rules_nothing_is_decided() {
    let engine =
        Engine::new(TestHost::without_rules(), Arc::new(SingleShard::new(Bounds::default())), DEMANDS_MAX);
    let answered = engine.check(&request_with_cost(&[("user", "u")], 1), None).await;
    let Err(CheckError::Overloaded { reason, .. }) = answered else { panic!("{answered:?}") };
    assert_eq!(reason, NOT_READY_REASON);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_charged_for_a_caller_whose_deadline_has_passed() {
    let engine = engine(TEN_A_DAY_PER_USER);
    let late =
        engine.check(&request_with_cost(&[("user", "u")], 1), Some(Duration::ZERO)).await.expect("an answer");
    assert_eq!((late.degraded, remaining_per_rule(&late)), (true, vec![None]));
    assert_eq!(remaining_per_rule(&peek(&engine, &[("user", "u")]).await), [Some(10)]);
    let in_time =
        engine.check(&request_with_cost(&[("user", "u")], 1), Some(Duration::MAX)).await.expect("an answer");
    assert_eq!((in_time.degraded, remaining_per_rule(&in_time)), (false, vec![Some(9)]));
}

#[tokio::test(start_paused = true)]
async fn overload_is_no_error_for_a_proxy_unless_a_rule_fails_open() {
    for (on_unavailable, verdict) in
        [("allow", None), ("best_effort", Some(Verdict::Allowed)), ("deny", Some(Verdict::Unavailable))]
    {
        let engine = engine_with_authority(
            Failing(ProposeError::Overloaded("too many")),
            &ten_a_day_overall_and_per_user(on_unavailable),
        );
        let options = CheckOptions::default().for_proxy(Duration::from_millis(20));
        let answered = engine.check_with(&request_with_cost(&[("user", "u")], 1), options).await;
        assert_eq!(answered.ok().map(|answer| answer.verdict), verdict);
    }
}

#[tokio::test(start_paused = true)]
async fn the_wait_for_earlier_items_of_a_batch_counts_towards_the_servers_timeout() {
    let engine =
        engine_with_authority(Failing(ProposeError::Unreachable), &ten_a_day_overall_and_per_user("allow"));
    let (order, request) = (crate::BatchOrder::default(), request_with_cost(&[("user", "u")], 1));
    let item = || engine.check_with(&request, CheckOptions::default().in_order(&order));
    let started = Instant::now();
    let answers = tokio::join!(item(), item());
    assert!(answers.0.unwrap().degraded && answers.1.unwrap().degraded);
    assert_eq!(started.elapsed(), TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn the_items_of_a_batch_keep_the_margin_before_their_callers_timeout() {
    let engine =
        engine_with_authority(Failing(ProposeError::Unreachable), &ten_a_day_overall_and_per_user("allow"));
    let (order, request) = (crate::BatchOrder::default(), request_with_cost(&[("user", "u")], 1));
    let (started, options) = (Instant::now(), CheckOptions::within(Some(Duration::from_millis(20))));
    let item = || engine.check_with(&request, options.in_order(&order));
    let answers = tokio::join!(item(), item());
    assert!(answers.0.unwrap().degraded && answers.1.unwrap().degraded);
    assert_eq!(started.elapsed().as_millis(), 11);
}
