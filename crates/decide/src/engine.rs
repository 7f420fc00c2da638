//! Decides requests: rules → demands → one acquire → an answer.
//!
//! Invariant: one acquire charges all of a request's counters, or none. If an owner is unavailable, the fallback reserve or
//! the rule's `on_unavailable` decides. The answer is then marked degraded and counted; it is not an error.

mod check;
mod outage;
mod owners;
mod peek;
mod pending_costs;
mod quotas;
mod reserve;
mod retry;

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

use leasehold_limit::KeySecret;
use leasehold_limit::check::{Answer, RETRY_UNDECIDED, Request, Verdict};
use leasehold_limit::rules::{Domain, Matched, Mismatch, Rule, RuleBook};
use leasehold_model::future::box_in_place;
use leasehold_model::{Key, RequestId};
use leasehold_shard::{Acquire, Batch, Command, REFUND_SALT, REPORT_SALT, Refusal, Reply, Reset};
use tokio::time::Instant;
use tokio_util::task::TaskTracker;
use tracing::{Instrument as _, Span};

use self::check::CheckProgress;
use self::outage::BestEffort;
use self::pending_costs::PendingCosts;
use crate::breaker::Breaker;
use crate::deadline::{CallResult, Deadline};
use crate::plan::{Plan, Planner, SourcedDecisions};
use crate::region::{self, key_in_rule_scope};
use crate::shaping::DelayedAnswers;
use crate::{
    Active, Authority, CheckError, CheckOptions, Decider, Host, Proposal, ProposalReply, Readiness, Region,
    Reservation, Reserved, ResetTarget, RuleUsage, Settlement, SettlementAttempt, Usage, bounds,
    settlement_retry,
};

/// Retries of a request whose counters were evicted between the peek and the charge. Only unused counters are evicted, so a
/// second retry is rare. Beyond this, the request fails as overloaded.
const ROUNDS_MAX: u32 = 3;

const REPORTS_UNSUPPORTED_MESSAGE: &str = "the counter's owner takes no reports or refunds; they need feature level 4, so upgrade all nodes \
                        and run `leasehold feature-level raise`";

/// Decides requests with the rules of a [`Host`] and the counters of an [`Authority`].
#[derive(Debug)]
pub struct Engine<A, H> {
    host: H,
    authority: Arc<A>,
    demands_max: usize,
    breaker: Breaker,
    /// The answers that wait for a shaper's turn.
    delayed: DelayedAnswers,
    best_effort: OnceLock<BestEffort>,
    pending_costs: PendingCosts,
    /// The tasks that settle reservations in the background.
    settlements: LazyLock<TaskTracker>,
    /// The tasks that charge checks which have failed open unsent.
    overdue_checks: LazyLock<TaskTracker>,
}

// Released code may rely on these. Servers, too, go on using an engine after a request has panicked.
impl<A: RefUnwindSafe, H: UnwindSafe> UnwindSafe for Engine<A, H> {}
impl<A: RefUnwindSafe, H: RefUnwindSafe> RefUnwindSafe for Engine<A, H> {}

impl<A: Authority, H: Host> Engine<A, H> {
    /// An engine whose requests may be charged to `demands_max` counters each; more are refused as invalid.
    pub const fn new(host: H, authority: Arc<A>, demands_max: usize) -> Self {
        Self {
            host,
            authority,
            demands_max,
            breaker: Breaker::new(),
            delayed: DelayedAnswers::new(),
            best_effort: OnceLock::new(),
            pending_costs: PendingCosts::new(),
            settlements: LazyLock::new(TaskTracker::new),
            overdue_checks: LazyLock::new(TaskTracker::new),
        }
    }

    /// The host that supplies the rules and records metrics.
    pub const fn host(&self) -> &H {
        &self.host
    }

    /// The authority that holds the counters.
    pub const fn authority(&self) -> &Arc<A> {
        &self.authority
    }

    /// How many shards have lately been asked for and do not answer.
    pub fn unreachable_shards(&self) -> usize {
        self.breaker.open_count(Instant::now())
    }

    /// Waits until no reservation is being settled in the background, and no check that failed open is being sent.
    pub async fn finish_background_work(&self) {
        for tasks in [&self.settlements, &self.overdue_checks] {
            tasks.close();
            tasks.wait().await;
        }
    }
}

impl<A: Authority, H: Host> Decider for Engine<A, H> {
    fn check<'a>(
        &'a self,
        request: &'a Request<'a>,
        budget: Option<Duration>,
    ) -> impl Future<Output = Result<Answer, CheckError>> + Send + 'a {
        self.check_with(request, CheckOptions::within(budget))
    }

    fn check_with<'a>(
        &'a self,
        request: &'a Request<'a>,
        options: CheckOptions<'a>,
    ) -> impl Future<Output = Result<Answer, CheckError>> + Send + 'a {
        self.check_with_rules(None, request, options)
    }

    fn reserve<'a>(
        &'a self,
        request: &'a Request<'a>,
        options: CheckOptions<'a>,
    ) -> impl Future<Output = Result<Reserved, CheckError>> + Send + 'a {
        let attempt = move |rules, options| self.open_reservation(rules, request, options);
        // A plan without a nonce takes no slot, and would seem not to need the owners. Each attempt computes its own.
        let mut reserving = options;
        reserving.reservation_nonce = Some(0);
        self.or_under_replaced_rules(request, reserving, attempt(None, options), move |rules, mut options| {
            options.reservation_nonce = None;
            attempt(Some(rules), options)
        })
    }

    fn settle<'a>(
        &'a self,
        reservation: &'a Reservation,
        settlement: Settlement<'a>,
        budget: Option<Duration>,
    ) -> impl Future<Output = Result<bool, CheckError>> + Send + 'a {
        self.close_reservation(reservation, settlement, budget)
    }

    fn spawn_settlement(&self, attempt: SettlementAttempt) {
        settlement_retry::spawn(&self.settlements, attempt);
    }

    fn renew<'a>(
        &'a self,
        reservation: &'a Reservation,
        budget: Option<Duration>,
    ) -> impl Future<Output = Result<bool, CheckError>> + Send + 'a {
        self.renew_slots(reservation, budget)
    }

    fn usage<'a>(
        &'a self,
        request: &'a Request<'a>,
        options: CheckOptions<'a>,
    ) -> impl Future<Output = Result<Vec<RuleUsage>, CheckError>> + Send + 'a {
        self.read_usage(request, options)
    }

    fn knows_domain(&self, domain: &str) -> bool {
        let saved_before_restart = || self.host.last_known();
        let active = self.host.active().or_else(saved_before_restart);
        active.is_some_and(|active| active.book.domains.contains_key(domain))
    }

    async fn reset<'a>(&'a self, target: ResetTarget<'a>) -> Result<u32, CheckError> {
        let active = self.host.active().ok_or_else(|| self.no_rules_error())?;
        let counters = reset_keys(&active.book, active.region.as_ref(), target)?;
        let keys: Vec<Key> = counters.iter().flat_map(|(_, keys)| keys).copied().collect();
        if let Some(best_effort) = self.best_effort.get() {
            counters.iter().for_each(|&(key, _)| best_effort.counters.forget(key));
        }
        let deadline = Deadline::within(Instant::now(), self.authority.patience());
        let mut had_usage = 0_u32;
        // With their shares, the counters can be more than one command may name.
        for keys in keys.chunks(self.demands_max.max(1)) {
            let batch = Batch::of(Vec::new(), Command::Reset(Reset { keys: keys.to_vec() }));
            let proposal = Proposal { batch, terms: Vec::new() };
            match self.authority.propose(proposal, deadline.0).await.map_err(overloaded)?.reply {
                Reply::Reset(part) => had_usage = had_usage.saturating_add(part),
                Reply::Acquired(_) | Reply::Refunded(_) | Reply::Refused(_) | Reply::Leased(_) => {
                    return Err(bounds::invalid(
                        "attributes",
                        "they match more rules than one reset may name",
                    ));
                }
            }
        }
        Ok(had_usage.min(u32::try_from(counters.len()).unwrap_or(had_usage)))
    }

    fn request_id(&self, domain: &str, text: &str) -> RequestId {
        let active = self.host.active();
        let known = active.as_ref().and_then(|active| active.book.domains.get(domain));
        // Without rules nothing is charged under it.
        let secret =
            known.map_or_else(|| KeySecret::new([0; 16]).domain(domain), |known| known.secret.clone());
        let keyed_hash = secret.session(text.as_bytes());
        // A missing header often becomes an empty text, and those requests are no retries of each other.
        let nonce = if text.is_empty() { self.host.nonce() } else { 0 };
        RequestId { session: keyed_hash ^ u128::from(nonce), seq: 0 }
    }

    fn readiness(&self) -> Readiness {
        self.host.readiness().with_health(self.authority.health())
    }

    fn is_disconnected(&self) -> bool {
        self.authority.is_disconnected()
    }
}

impl<A: Authority, H: Host> Engine<A, H> {
    /// Decides a request under `rules`, or else the active ones.
    async fn check_with_rules<'a>(
        &'a self,
        rules: Option<Arc<Active<H::Meters>>>,
        request: &'a Request<'a>,
        mut options: CheckOptions<'a>,
    ) -> Result<Answer, CheckError> {
        let turn = match options.order {
            Some(order) => box_in_place(|| self.await_turn(order, request, &mut options)).await,
            None => None,
        };
        let span = leasehold_observe::child!(
            "decide",
            leasehold.domain = tracing::field::Empty,
            leasehold.verdict = tracing::field::Empty,
            leasehold.degraded = tracing::field::Empty,
            leasehold.limits = tracing::field::Empty,
        );
        let may_be_retry = rules.is_none() && request.request_id.is_some();
        let decided = match span.in_scope(|| self.begin(rules, request, options)) {
            Ok(CheckProgress::Decided(answer)) => Ok(answer),
            Ok(CheckProgress::Waiting(rest)) if may_be_retry => {
                let again = |rules, options| async move {
                    match self.begin(Some(rules), request, options)? {
                        CheckProgress::Decided(answer) => Ok(answer),
                        CheckProgress::Waiting(rest) => rest.await,
                    }
                };
                box_in_place(|| self.or_under_replaced_rules(request, options, rest, again))
                    .instrument(span.clone())
                    .await
            }
            Ok(CheckProgress::Waiting(rest)) => rest.instrument(span.clone()).await,
            Err(error) => Err(error),
        };
        if let Some(turn) = turn {
            turn.end(decided.as_ref().ok());
        }
        if matches!(decided, Err(CheckError::Overloaded { .. })) {
            self.host.rejected();
        }
        if !span.is_none() {
            self.record_span(&span, request, &decided);
        }
        decided
    }

    /// Decides `plan`. If the domain is at its key limit, retries with a `rebuilt` plan that omits
    /// the new counters.
    async fn decide_within_key_limit(
        &self,
        plan: &mut Plan,
        rebuilt: impl Fn() -> Result<Plan, CheckError>,
        planner: &Planner<'_>,
        deadline: Deadline,
    ) -> Result<PlanStatus, CheckError> {
        let id = planner.request.request_id.map(|id| salted_by_operation(id, planner));
        let (mut rounds, has_checks) = (0, plan.has_checks());
        loop {
            let status = self.decide_plan(plan, id, deadline).await?;
            if status == PlanStatus::KeysFull || (!has_checks && plan.is_at_key_bound()) {
                // For the host's metrics and alarm.
                self.host.full(planner.request.domain);
            }
            if status != PlanStatus::KeysFull {
                return Ok(status);
            }
            if plan.has_holds() {
                plan.refuse_at_key_bound();
                return Ok(PlanStatus::Done);
            }
            rounds += 1;
            if rounds > ROUNDS_MAX {
                return Err(overloaded("the domain holds as many counters as it may"));
            }
            *plan = rebuilt()?;
            Box::pin(self.omit_new_counters(plan, deadline)).await?;
        }
    }

    /// Records a decision on its span. An unknown domain is omitted, because its name is arbitrary input.
    fn record_span(&self, span: &Span, request: &Request<'_>, decided: &Result<Answer, CheckError>) {
        if self.knows_domain(request.domain) {
            span.record("leasehold.domain", request.domain);
        }
        let verdict = match decided {
            Ok(answer) => {
                span.record("leasehold.degraded", answer.degraded);
                span.record("leasehold.limits", i64::try_from(answer.matched().count()).unwrap_or(i64::MAX));
                match answer.verdict {
                    Verdict::Allowed => "allowed",
                    Verdict::OverLimit => "over_limit",
                    Verdict::Unavailable => "unavailable",
                }
            }
            Err(CheckError::Invalid { .. }) => "invalid",
            Err(CheckError::Forbidden(_)) => "forbidden",
            Err(CheckError::RequestIdReused) => "request_id_reused",
            Err(CheckError::Overloaded { .. }) => "overloaded",
        };
        span.record("leasehold.verdict", verdict);
    }

    /// The error while no rules are loaded. Even "no rule matches" would be a guess then.
    fn no_rules_error(&self) -> CheckError {
        match self.readiness() {
            Readiness::NotReady(reason) => overloaded(reason),
            Readiness::Ready => overloaded("the rules are not known yet"),
        }
    }

    /// Sends the plan's demands to the authority and records the decisions. Undecided demands get their failure mode later.
    async fn decide_plan(
        &self,
        plan: &mut Plan,
        id: Option<RequestId>,
        deadline: Deadline,
    ) -> Result<PlanStatus, CheckError> {
        if plan.demands().is_empty() {
            return Ok(PlanStatus::Done);
        }
        if !plan.charges_owners() {
            // Boxed, so that the future of a plain check does not carry its size.
            return box_in_place(|| self.preview_or_refuse(plan, id, deadline)).await;
        }
        if plan.is_refused() {
            plan.reduce_to_unconditional();
        }
        self.charge(plan, id, deadline).await
    }

    /// At the key limit, a flood of new keys must not disable existing counters. Only the demands that need a new counter
    /// count as unavailable. The rest are charged, unless one of the unavailable ones fails closed.
    async fn omit_new_counters(&self, plan: &mut Plan, deadline: Deadline) -> Result<(), CheckError> {
        let previewed = decisions_of(self.preview(plan, plan.as_peeks(), deadline).await?);
        let Some(SourcedDecisions { acquired: previewed, .. }) = previewed else { return Ok(()) };
        // A demand that needs a new counter and fails open is now charged only if there is room, and blocks no
        // other.
        plan.make_new_counters_optional(&previewed.decisions);
        let result = self.preview(plan, plan.as_preview(), deadline).await?;
        if is_at_key_limit(&result) {
            plan.drop_new_counters(&previewed.decisions);
        }
        Ok(())
    }

    /// Charges the plan's demands, which consumes them.
    async fn charge(
        &self,
        plan: &mut Plan,
        id: Option<RequestId>,
        deadline: Deadline,
    ) -> Result<PlanStatus, CheckError> {
        let records_usage = plan.records_usage();
        let proposal = plan.take_proposal(id);
        let result = deadline.call(|| self.authority.propose(proposal, deadline.0)).await?;
        // An older node cannot say more than that it does not understand the command. No retry changes that.
        if let CallResult::Answered(ProposalReply { reply: Reply::Refused(Refusal::Malformed), .. }) = result
        {
            if plan.has_holds() {
                return Err(quotas::needs_upgrade());
            }
            if records_usage {
                return Err(bounds::invalid("cost", REPORTS_UNSUPPORTED_MESSAGE));
            }
        }
        record_reply(plan, result)
    }

    async fn preview(
        &self,
        plan: &Plan,
        acquire: Acquire,
        deadline: Deadline,
    ) -> Result<CallResult<ProposalReply>, CheckError> {
        let limits = plan.preview_limits();
        deadline.call(|| self.authority.preview(&limits, plan.terms(), &acquire, deadline.0)).await
    }
}

/// The result of sending a plan to the authority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PlanStatus {
    /// The plan holds all decisions that were made.
    Done,
    /// Nothing was charged: a demand needs a new counter, and the domain is at its key limit.
    KeysFull,
    /// The owner was unreachable, or its reply was lost.
    Unreachable,
}

/// The decisions in a reply, if it has any.
fn decisions_of(result: CallResult<ProposalReply>) -> Option<SourcedDecisions> {
    match result {
        CallResult::Answered(ProposalReply { reply: Reply::Acquired(acquired), sources }) => {
            Some(SourcedDecisions { acquired, sources })
        }
        CallResult::Answered(_) | CallResult::Unreachable | CallResult::DeadlinePassed => None,
    }
}

const fn is_at_key_limit(result: &CallResult<ProposalReply>) -> bool {
    matches!(result, CallResult::Answered(ProposalReply { reply: Reply::Refused(Refusal::KeysFull(_)), .. }))
}

fn record_reply(plan: &mut Plan, result: CallResult<ProposalReply>) -> Result<PlanStatus, CheckError> {
    let ProposalReply { reply, sources } = match result {
        CallResult::Answered(answered) => answered,
        CallResult::Unreachable => return Ok(PlanStatus::Unreachable),
        CallResult::DeadlinePassed => return Ok(PlanStatus::Done),
    };
    match reply {
        Reply::Acquired(mut acquired) => {
            // A hold refuses only if an earlier reservation under the same request id is open, or this one is closed.
            if plan.is_refused_by_hold(&acquired.decisions) {
                return Err(CheckError::RequestIdReused);
            }
            acquired.decisions.truncate(plan.demands_without_holds());
            plan.record_charged(&SourcedDecisions { acquired, sources });
        }
        Reply::Refused(Refusal::RequestIdReused) => return Err(CheckError::RequestIdReused),
        Reply::Refused(Refusal::KeysFull(_)) => return Ok(PlanStatus::KeysFull),
        // Failing open would let a caller bypass limits by filling the reply cache with ids.
        Reply::Refused(refusal @ Refusal::RepliesFull(_)) => return Err(overloaded(refusal)),
        Reply::Refused(Refusal::Malformed) | Reply::Refunded(_) | Reply::Reset(_) | Reply::Leased(_) => {
            tracing::error!(?reply, "an acquire was answered with this: please report it");
        }
    }
    Ok(PlanStatus::Done)
}

/// Keeps a check, a report and a refund under one request id apart.
fn salted_by_operation(id: RequestId, planner: &Planner<'_>) -> RequestId {
    let is_ratelimit = || planner.book.domains.get(planner.request.domain).is_some_and(Domain::is_ratelimit);
    let salt = match planner.options.report_or_refund {
        None => 0,
        Some(Usage::Report) => REPORT_SALT,
        // By `REFUND_SALT`, a shard finds a refund's check, and credits nothing if that was refused. A ratelimit file
        // charges refused checks too, so its refunds use another salt.
        Some(Usage::Refund) if is_ratelimit() => !REFUND_SALT,
        Some(Usage::Refund) => REFUND_SALT,
    };
    RequestId { session: id.session ^ salt, ..id }
}

pub(crate) fn overloaded(reason: impl ToString) -> CheckError {
    CheckError::Overloaded { reason: reason.to_string(), retry_after: RETRY_UNDECIDED }
}

fn require_domain<'a>(book: &'a RuleBook, domain: &str) -> Result<&'a Domain, CheckError> {
    book.domains.get(domain).ok_or_else(|| bounds::invalid("domain", "no rules are loaded for it"))
}

fn require_rule<'a>(book: &'a RuleBook, domain: &str, name: &str) -> Result<&'a Arc<Rule>, CheckError> {
    let rule = require_domain(book, domain)?.rule(name);
    rule.ok_or_else(|| bounds::invalid("rule", "the domain has no rule of this name"))
}

/// For each counter, its key and the keys of its regional copies or shares.
fn reset_keys(
    book: &RuleBook,
    region: Option<&Region>,
    target: ResetTarget<'_>,
) -> Result<Vec<(Key, Vec<Key>)>, CheckError> {
    let rules = match target.rule {
        Some(name) => std::slice::from_ref(require_rule(book, target.domain, name)?),
        None => &require_domain(book, target.domain)?.rules[..],
    };
    // A rule that is named need not be selected by its conditions.
    let matched = rules.iter().filter_map(|rule| match Rule::explain(rule, target.attributes) {
        Ok(matched) => Some(matched),
        Err(mismatch) if target.rule.is_some() || matches!(mismatch, Mismatch::Unlimited) => {
            Rule::counter_of_customer(rule, target.attributes)
        }
        Err(_) => None,
    });
    let keys = |matched: Matched| {
        let key = key_in_rule_scope(region, &matched.rule, matched.key?);
        Some((key, region::reset_keys(region, &matched, key)))
    };
    Ok(matched.filter_map(keys).collect())
}

#[cfg(test)]
mod tests;
