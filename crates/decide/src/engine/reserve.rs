//! Opens reservations.
//!
//! Invariant: a caller without a request id gets either a reservation to settle, or its charges cancelled. Under a request
//! id, the charges stay for the retry.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use leasehold_limit::Decision;
use leasehold_limit::check::{Answer, Request, RuleAnswer, Verdict};
use leasehold_limit::late::GRACE;
use leasehold_limit::rules::Domain;
use leasehold_model::Key;
use scopeguard::ScopeGuard;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use super::Engine;
use super::owners::IfUnavailable;
use super::quotas::demands_for;
use crate::deadline::Deadline;
use crate::plan::Planner;
use crate::reservation::{ReservedCounter, nonce_of};
use crate::{Active, Authority, CheckError, CheckOptions, Host, Reservation, Reserved, bounds};

/// Middleware releases a slot after its response, which the end user's next request can overtake. That request is therefore
/// tried again after this long.
const RELEASE_WAIT: Duration = Duration::from_millis(25);
/// The longest that a cancellation waits for a reservation that may still be on its way.
const IN_FLIGHT_MAX: Duration = Duration::from_secs(60);

impl<A: Authority, H: Host> Engine<A, H> {
    /// Reserves under `rules`, or else the active ones. Dropping the future cancels a reservation without a request id.
    pub(super) async fn open_reservation(
        &self,
        rules: Option<Arc<Active<H::Meters>>>,
        request: &Request<'_>,
        mut options: CheckOptions<'_>,
    ) -> Result<Reserved, CheckError> {
        if options.reports_or_refunds()
            || (!options.reserves_only_slots && request.descriptors.iter().all(|sent| sent.cost == 0))
        {
            return Err(bounds::invalid("cost", "a reservation needs an estimate; send at least 1"));
        }
        let active = rules.or_else(|| self.host.active()).ok_or_else(|| self.no_rules_error())?;
        options.reservation_nonce = Some(match request.request_id {
            None => self.host.nonce(),
            Some(id) => {
                let plan = self.planner(&active, request, &options, self.timing(&options)).plan()?;
                nonce_of(id, request, plan.counter_uses().map(|counter| counter.limit))
            }
        });
        let deadline = self.timing(&options).deadline;
        let pending = PendingReservation { engine: self, active, request, options, deadline };
        let attempt = pending.decide().await?;
        // Only the caller knows whether it will retry under its id, so it gets the means to cancel.
        let may_be_charged = attempt.answer.degraded && request.request_id.is_some();
        if !attempt.answer.is_allowed() && !may_be_charged {
            pending.cancel_if_late(&attempt);
            return Ok(Reserved { answer: attempt.answer, reservation: None });
        }
        let answer = attempt.answer;
        if options.reserves_only_slots && !answer.matched().any(|one| one.rule.is_concurrency()) {
            return Ok(Reserved { answer, reservation: None });
        }
        let parts = pending.parts(&answer)?;
        let reservation = (!options.reserves_only_slots || !parts.is_empty())
            .then(|| Reservation::new(request.domain, parts, pending.domain().map(|domain| &domain.secret)));
        Ok(Reserved { answer, reservation })
    }
}

/// A reservation that its caller has not received yet.
struct PendingReservation<'a, A, H: Host> {
    engine: &'a Engine<A, H>,
    active: Arc<Active<H::Meters>>,
    request: &'a Request<'a>,
    options: CheckOptions<'a>,
    deadline: Deadline,
}

struct Attempt {
    answer: Answer,
    /// An owner may have charged it without a reply.
    lacks_reply: bool,
    /// The counters that were left out, because their owners are known to be down.
    unsent: Vec<Key>,
}

impl<'a, A: Authority, H: Host> PendingReservation<'a, A, H> {
    /// Tries once, and again after [`RELEASE_WAIT`] if middleware lacks nothing but a slot.
    async fn decide(&self) -> Result<Attempt, CheckError> {
        let (started, options) = (Instant::now(), self.options);
        let first = self.attempt(options).await?;
        let lacks_slot = first.answer.verdict == Verdict::OverLimit
            && first.answer.violated().all(|one| one.rule.is_concurrency());
        let elapsed_at_retry = started.elapsed() + RELEASE_WAIT;
        let timeout = options.budget_left().or_else(|| self.engine.authority.patience());
        let tries_again = lacks_slot
            && options.reserves_only_slots
            && self.request.request_id.is_none()
            && timeout.is_none_or(|timeout| timeout > 4 * elapsed_at_retry);
        if !tries_again {
            return Ok(first);
        }
        sleep(RELEASE_WAIT).await;
        let Ok(second) = self.attempt(options.after_waiting(elapsed_at_retry)).await else {
            return Ok(first);
        };
        if second.answer.matched().any(|one| one.degraded() && !one.rule.shadow) {
            self.cancel_if_late(&second);
            return Ok(first);
        }
        Ok(second)
    }

    async fn attempt(&self, options: CheckOptions<'a>) -> Result<Attempt, CheckError> {
        let cancel_on_drop = scopeguard::guard(self, Self::cancel_undecided);
        let mut check =
            pin!(self.engine.check_with_rules(Some(Arc::clone(&self.active)), self.request, options));
        let (mut unsent, mut has_waited) = (self.keys_with_open_breaker(), false);
        let answer = poll_fn(|context| {
            let polled = check.as_mut().poll(context);
            has_waited |= polled.is_pending();
            polled
        })
        .await;
        ScopeGuard::into_inner(cancel_on_drop);
        let answer = answer?;
        // A call can also fail before the deadline: if its node stops, or is overloaded when it is resent.
        let has_timed_out = self.deadline.left(Instant::now()).is_zero();
        let unanswered = answer.matched().filter(|one| is_unanswered(one)).count();
        let lacks_reply = has_waited && (has_timed_out || unanswered > unsent.len());
        if has_timed_out {
            unsent.clear();
        }
        Ok(Attempt { answer, lacks_reply, unsent })
    }

    fn keys_with_open_breaker(&self) -> Vec<Key> {
        let Some(Ok(plan)) = self.engine.breaker.is_probing().then(|| self.planner().plan()) else {
            return Vec::new();
        };
        let keys = plan.demands().iter().map(|demand| demand.key);
        keys.filter(|&key| self.engine.is_breaker_open(key, self.deadline, Instant::now())).collect()
    }

    fn cancel_undecided(&self) {
        let (Ok(plan), Ok(_)) = (self.planner().plan(), Handle::try_current()) else { return };
        self.cancel(&plan.into_answer(), &|_| true);
    }

    fn cancel_if_late(&self, Attempt { answer, lacks_reply, unsent }: &Attempt) {
        // Some owners have admitted it without waiting for the others.
        let is_charged = answer.degraded
            && answer
                .matched()
                .any(|one| !one.degraded() && one.decision().is_some_and(|decision| decision.granted > 0));
        if is_charged || *lacks_reply {
            // Each request during an outage must not queue a cancellation.
            self.cancel(answer, &|part| is_charged || (part.is_late && !unsent.contains(&part.key)));
        }
    }

    /// Settles for 0, in the background, each part that `may_be_charged`.
    fn cancel(&self, answer: &Answer, may_be_charged: &dyn Fn(&ReservedCounter) -> bool) {
        if self.request.request_id.is_some() {
            return;
        }
        let (Ok(parts), Some(domain)) = (self.parts(answer), self.domain()) else { return };
        let settle = |part: &ReservedCounter| may_be_charged(part).then(|| part.settlement(Some(0)));
        let demands = demands_for(&parts, settle, domain, &self.active);
        // An attempt may overtake the reservation until that is past its deadline.
        let in_flight = self.deadline.0.map(|_| self.deadline.left(Instant::now()).min(IN_FLIGHT_MAX));
        let pauses = [Duration::ZERO, GRACE].into_iter().chain(in_flight.filter(|left| !left.is_zero()));
        self.engine.apply_again(demands, &[], pauses.collect(), IfUnavailable::Retry);
    }

    fn planner(&self) -> Planner<'_> {
        let Self { engine, active, request, options, .. } = self;
        engine.planner(active, request, options, engine.timing(options))
    }

    fn parts(&self, answer: &Answer) -> Result<Vec<ReservedCounter>, CheckError> {
        let planner = self.planner();
        Ok(planner.plan()?.reserved_parts(answer, &planner))
    }

    /// `None` if no owner has the domain's counters.
    fn domain(&self) -> Option<&Domain> {
        let book = &self.active.book;
        book.domains.get(self.request.domain).filter(|_| !self.engine.host.is_offline(book))
    }
}

/// Another limit's refusal may stand in for the owner's reply.
fn is_unanswered(answer: &RuleAnswer) -> bool {
    (answer.degraded() && !answer.is_at_key_bound()) || answer.decision() == Some(&Decision::NOT_EVALUATED)
}
