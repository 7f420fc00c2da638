//! The steps of one check: plan it, decide it in this process or wait for its owners, then count the answer.
//!
//! Invariant: a check that need not wait is decided before [`Engine::begin`] returns. Everything that waits is in one
//! boxed future, so callers' futures stay small.

use std::cell::LazyCell;
use std::iter::repeat;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use leasehold_limit::Decision;
use leasehold_limit::check::{Answer, Outcome, Request, Verdict};
use leasehold_limit::late::WhenLate;
use leasehold_model::future::box_in_place;
use leasehold_model::{Key, Nanos};
use tokio::time::{Instant, timeout_at};

use super::{Engine, PlanStatus, decisions_of, overloaded, require_rule};
use crate::batch_order::Turn;
use crate::deadline::{Deadline, decision_budget};
use crate::plan::{Plan, Planner};
use crate::shaping::WaitBound;
use crate::{Active, Authority, BatchOrder, CheckError, CheckOptions, Host, Step, bounds, shaping};

/// The most that a peek at a local copy can delay an answer, while its shard has no leader.
const LOCAL_COPY_TIMEOUT: Duration = Duration::from_millis(50);

/// A longer timeout counts as this one in the wait for a batch's earlier checks.
const TURN_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// The time for a node to remove an expired override, and for all processes to learn of it.
const OVERRIDE_REMOVAL: Duration = Duration::from_secs(1);

/// How far a check got without waiting.
pub(super) enum CheckProgress<'a> {
    Decided(Answer),
    Waiting(Pin<Box<dyn Future<Output = Result<Answer, CheckError>> + Send + 'a>>),
}

/// The times of one check.
#[derive(Clone, Copy)]
pub(super) struct Timing {
    started: Instant,
    pub(super) deadline: Deadline,
    /// How long the answer may be delayed until a shaper's scheduled time. `None`: the caller waits
    /// by itself.
    shaper_delay_max: Option<Duration>,
    wait_bound: Option<WaitBound>,
}

impl<A: Authority, H: Host> Engine<A, H> {
    /// Decides as much as is possible without waiting, under `rules` or else the `Active` rule set, the one in
    /// force.
    pub(super) fn begin<'a>(
        &'a self,
        rules: Option<Arc<Active<H::Meters>>>,
        request: &'a Request<'a>,
        options: CheckOptions<'a>,
    ) -> Result<CheckProgress<'a>, CheckError> {
        let timing = self.timing(&options);
        // A proxy may fail open on an error, so until rules arrive it is answered by those saved before the restart.
        let last_known = || options.proxy_timeout.and_then(|_| self.host.last_known());
        let active =
            rules.or_else(|| self.host.active()).or_else(last_known).ok_or_else(|| self.no_rules_error())?;
        if let Some(name) = options.rule
            && require_rule(&active.book, request.domain, name)?.is_concurrency()
        {
            return Err(bounds::invalid(
                "rule",
                "it limits concurrency; settle the reservation to release a slot",
            ));
        }
        let planner = self.planner(&active, request, &options, timing);
        let mut plan = planner.plan()?;
        let down = self.keys_with_owner_down(&planner, &plan, timing.deadline);
        let is_decided = down.is_empty() && self.try_decide_locally(&mut plan, request, &options);
        if !is_decided || plan.should_repeat_checks() {
            return Ok(CheckProgress::Waiting(box_in_place(|| async move {
                let planner = self.planner(&active, request, &options, timing);
                let status = match planner.plan_on_local_copies(&plan).map(Box::new) {
                    _ if is_decided => Ok(PlanStatus::Done),
                    None => self.decide_by_owners(&planner, &mut plan, &down, timing.deadline).await,
                    Some(to_preview) => {
                        box_in_place(|| {
                            self.decide_after_preview(
                                &planner,
                                &mut plan,
                                *to_preview,
                                &down,
                                timing.deadline,
                            )
                        })
                        .await
                    }
                };
                if status == Ok(PlanStatus::Done) && down.is_empty() && plan.should_repeat_checks() {
                    box_in_place(|| self.repeat_checks(&planner, &mut plan, timing.deadline)).await;
                }
                let was_asked =
                    status == Ok(PlanStatus::Done) && !timing.deadline.left(timing.started).is_zero();
                let answer = self.conclude(&planner, plan, status, timing)?;
                // The verdict did not wait for a late shard.
                if answer.matched().any(|one| {
                    one.outcome == Outcome::Decided(Decision::NOT_EVALUATED)
                        || (was_asked && one.degraded() && !one.is_at_key_bound())
                }) {
                    self.start_probing(&planner.plan()?, timing.started, timing.deadline);
                }
                self.record_metrics(&active, &planner, &answer, timing);
                self.delay_until_turn(answer, timing).await
            })));
        }
        let answer = self.conclude(&planner, plan, Ok(PlanStatus::Done), timing)?;
        self.record_metrics(&active, &planner, &answer, timing);
        Ok(match timing.shaper_delay_max.and_then(|_| shaping::turn(&answer)) {
            None => CheckProgress::Decided(answer),
            Some(_) => CheckProgress::Waiting(box_in_place(|| self.delay_until_turn(answer, timing))),
        })
    }

    /// Waits for the earlier checks of a batch, and takes that time from the budget. `None`: it has no plan, and will fail.
    pub(super) async fn await_turn<'a>(
        &self,
        order: &'a BatchOrder,
        request: &Request<'_>,
        options: &mut CheckOptions<'_>,
    ) -> Option<Turn<'a>> {
        let (timing, active) = (self.timing(options), self.host.active()?);
        let mut turn =
            order.enqueue(self.planner(&active, request, options, timing).plan().ok()?.counter_uses());
        // A verdict out of order is better than a late one.
        let halfway = timing.started + timing.deadline.left(timing.started).min(TURN_TIMEOUT_MAX) / 2;
        let until = options.budget.map_or(halfway, |_| *order.waits_end.get_or_init(|| halfway));
        let _ = timeout_at(until, turn.wait()).await;
        *options = options.after_waiting(timing.started.elapsed());
        Some(turn)
    }

    pub(super) fn timing(&self, options: &CheckOptions<'_>) -> Timing {
        let (started, waited) = (Instant::now(), options.waited());
        let timeout = match self.authority.patience() {
            // This authority is no slower than a failure mode, so it decides for as long as the caller waits.
            None => options.budget_left().map(decision_budget),
            Some(patience) => Some(options.budget.map_or(patience, decision_budget).saturating_sub(waited)),
        };
        // A request whose hits are consumed has been served.
        let delaying_proxy = options.proxy_timeout.filter(|_| options.step != Some(Step::Consume));
        let shaper_delay_max = delaying_proxy.map(|timeout| decision_budget(timeout).saturating_sub(waited));
        let wait_bound =
            shaper_delay_max.map(|timeout| self.delayed.wait_bound(timeout, options.delayed_answers_max));
        Timing { started, deadline: Deadline::within(started, timeout), shaper_delay_max, wait_bound }
    }

    pub(super) fn planner<'a>(
        &self,
        active: &'a Active<H::Meters>,
        request: &'a Request<'a>,
        options: &'a CheckOptions<'a>,
        Timing { wait_bound, .. }: Timing,
    ) -> Planner<'a> {
        let (book, region) = (&*active.book, active.region.as_ref());
        Planner {
            book,
            region,
            request,
            options,
            wait_bound,
            demands_max: self.demands_max,
            fails_closed: false,
        }
    }

    /// Whether the plan needs no counter, or the authority has decided it without waiting.
    fn try_decide_locally(&self, plan: &mut Plan, request: &Request<'_>, options: &CheckOptions<'_>) -> bool {
        if plan.demands().is_empty() {
            return true;
        }
        // A check whose caller has no time left gets its failure mode.
        if options.budget_left() == Some(Duration::ZERO)
            || request.request_id.is_some()
            || plan.only_peeks()
            || plan.has_holds()
            || plan.is_refused()
        {
            return false;
        }
        let reply = self.authority.try_local(plan.demands(), plan.limits(), plan.terms());
        reply.as_ref().map(|reply| plan.record_charged_locally(reply)).is_some()
    }

    /// Asks owners in other regions. If they are late, a counter of `to_preview` that is used up refuses the request:
    /// late checks are still charged, and would otherwise all fail open.
    async fn decide_after_preview(
        &self,
        planner: &Planner<'_>,
        plan: &mut Plan,
        mut to_preview: Plan,
        down: &[Key],
        deadline: Deadline,
    ) -> Result<PlanStatus, CheckError> {
        let left = deadline.left(Instant::now());
        let soon = Deadline::within(Instant::now(), Some((left / 2).min(LOCAL_COPY_TIMEOUT)));
        let previewed = self.preview(&to_preview, to_preview.as_preview(), soon).await;
        let Some(denied) = previewed.ok().and_then(decisions_of).filter(|local| !local.acquired.admitted)
        else {
            return self.decide_by_owners(planner, plan, down, deadline).await;
        };
        if let Some(status) = self.confirm_refusal(planner, plan, down, deadline).await? {
            return Ok(status);
        }
        to_preview.record_decisions(&denied);
        to_preview.skip_undecided();
        *plan = to_preview;
        Ok(PlanStatus::Done)
    }

    /// Asks the owners about a request that a local copy refuses. `None`: they are late, and the refusal stands.
    async fn confirm_refusal(
        &self,
        planner: &Planner<'_>,
        plan: &mut Plan,
        down: &[Key],
        deadline: Deadline,
    ) -> Result<Option<PlanStatus>, CheckError> {
        let fails_closed = plan.fails_closed();
        let planner = &Planner { fails_closed, ..*planner };
        if fails_closed {
            *plan = planner.plan()?;
        }
        // A late check would be both refused and charged, so the owners first get a dry run. That starts no lockout.
        let has_dry_run = down.is_empty()
            && plan.when_late(deadline.left(Instant::now())) == WhenLate::Charge
            && plan.limits().iter().all(|spec| spec.limit.block_for().is_none());
        if has_dry_run {
            let Some(owners) = decisions_of(self.preview(plan, plan.as_preview(), deadline).await?) else {
                return Ok(None);
            };
            if !owners.acquired.admitted {
                plan.record_decisions(&owners);
                return Ok(Some(PlanStatus::Done));
            }
        }
        let status = self.decide_by_owners(planner, plan, down, deadline).await?;
        Ok((has_dry_run || status != PlanStatus::Unreachable).then_some(status))
    }

    /// Asks the owners that are not known to be `down`.
    async fn decide_by_owners(
        &self,
        planner: &Planner<'_>,
        plan: &mut Plan,
        down: &[Key],
        deadline: Deadline,
    ) -> Result<PlanStatus, CheckError> {
        if !down.is_empty() {
            if down.len() == plan.demands().len() {
                return Ok(PlanStatus::Unreachable);
            }
            // Boxed, so that the future of a healthy request does not carry its size.
            Box::pin(self.decide_in_partial_outage(planner, plan, down, deadline)).await
        } else if self.record_in_background(planner, plan, deadline) {
            Ok(PlanStatus::Unreachable)
        } else if self.charge_if_overdue(planner, plan, deadline) {
            Ok(PlanStatus::Done)
        } else if plan.has_best_effort()
            && self.may_be_charged_in_part(plan, deadline)
            && !plan.only_peeks()
            && !plan.is_dry_run()
        {
            box_in_place(|| self.decide_beside_best_effort(planner, plan, deadline)).await
        } else {
            self.decide_within_key_limit(plan, || planner.plan(), planner, deadline).await
        }
    }

    /// Asks again without the request's usage, and so waits for the tokens. The refusal stands if the owners are late, and under a
    /// request id, where it is recorded.
    async fn repeat_checks(&self, planner: &Planner<'_>, plan: &mut Plan, deadline: Deadline) {
        if planner.request.request_id.is_none()
            && !plan.has_holds()
            && let Ok(mut checks) = (Planner { fails_closed: true, ..*planner }).plan()
        {
            checks.drop_usage();
            if self.decide_plan(&mut checks, None, deadline).await == Ok(PlanStatus::Done) {
                plan.adopt_checks(&checks);
            }
        }
    }

    /// The answer, in which the limits that no owner decided are decided as their rules declare.
    fn conclude(
        &self,
        planner: &Planner<'_>,
        mut plan: Plan,
        status: Result<PlanStatus, CheckError>,
        Timing { started, deadline, .. }: Timing,
    ) -> Result<Answer, CheckError> {
        let options = planner.options;
        match status {
            Ok(PlanStatus::Done | PlanStatus::KeysFull) => {}
            Ok(PlanStatus::Unreachable) => {
                plan = self.plan_without_owners(planner)?;
                // After a timeout, the circuit breaker tests these shards in the background.
                self.start_probing(&plan, started, deadline);
            }
            // A proxy may fail open on the error, whatever the rules declare.
            Err(CheckError::Overloaded { .. }) if options.proxy_timeout.is_some() => {
                plan = self.plan_without_owners(planner)?;
            }
            Err(error) => return Err(error),
        }
        let must_be_retried = options.report_or_refund.is_some() && plan.has_unrecorded_demand();
        // Without an id, the retry would count too.
        if plan.has_best_effort() && (!must_be_retried || planner.request.request_id.is_some()) {
            let best_effort = self.best_effort();
            // Whether a late request stays charged was decided by what the counters have at its deadline.
            let now = deadline.0.into_iter().fold(Instant::now(), Instant::min);
            plan.decide_best_effort(
                &best_effort.counters,
                best_effort.stamp(started),
                best_effort.stamp(now),
            );
        }
        if must_be_retried {
            return Err(overloaded("the usage may not have been recorded; retry with the same request_id"));
        }
        if plan.is_dry_run() {
            plan.refuse_excess_hits(planner.request);
        }
        let mut answer = plan.into_answer();
        self.show_ends_of_restrictions(planner, &mut answer);
        let is_uncounted =
            || answer.matched().any(|one| one.outcome == Outcome::Unavailable && !one.rule.shadow);
        match status {
            Err(error) if answer.verdict == Verdict::Allowed && is_uncounted() => Err(error),
            Ok(_) | Err(_) => Ok(answer),
        }
    }

    /// Corrects the retry time of each refusal by an override that expires.
    fn show_ends_of_restrictions(&self, planner: &Planner<'_>, answer: &mut Answer) {
        let cost_on_counter = LazyCell::new(|| planner.costs_on_counters());
        let descriptors = answer.descriptors.iter_mut().enumerate();
        for (position, one) in
            descriptors.flat_map(|(position, answer)| repeat(position).zip(&mut answer.matched))
        {
            if let Outcome::Decided(decision) = &mut one.outcome
                && !decision.allowed
                && let Some(restriction) = one.rule.restriction(&one.limit)
                && let Some(end) = restriction.end_ms().map(Duration::from_millis)
            {
                let cost = || cost_on_counter(position, &one.rule);
                let left = end.saturating_sub(Duration::from_nanos(self.host.wall().0));
                restriction.shorten_waits(decision, cost, Nanos::from(left.saturating_add(OVERRIDE_REMOVAL)));
            }
        }
    }

    fn record_metrics(
        &self,
        active: &Active<H::Meters>,
        planner: &Planner<'_>,
        answer: &Answer,
        timing: Timing,
    ) {
        let request = planner.request;
        if answer.matched().next().is_none() {
            self.host.unmatched(active.book.domains.contains_key(request.domain));
        }
        if planner.asks_for_admission(answer) {
            self.host.decided(&active.meters, answer, Nanos::from(timing.started.elapsed()));
            // Samples the request for the list of top keys.
            self.host.asked(active, request, answer);
        }
        tracing::trace!(
            domain = request.domain,
            verdict = ?answer.verdict,
            degraded = answer.degraded,
            source = ?answer.matched().filter(|one| one.decision().is_some()).map(|one| one.source).collect::<Vec<_>>(),
            matched = answer.matched().count(),
            "decided"
        );
    }

    /// Delays a proxy's answer until the request's turn under a shaper.
    async fn delay_until_turn(&self, answer: Answer, timing: Timing) -> Result<Answer, CheckError> {
        if let Some(timeout) = timing.shaper_delay_max {
            self.delayed.delay_until_turn(&answer, timing.started, timeout).await;
        }
        Ok(answer)
    }
}
