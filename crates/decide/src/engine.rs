//! Decides requests: rules → demands → one acquire → an answer.
//!
//! Invariant: what a request is charged to is charged in one acquire, or nothing is. A limit that can't be asked is
//! answered by what is set aside for that or by its own `on_unavailable`, marked degraded and counted, never by an error.

mod check;
mod outage;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use leasehold_limit::check::{Answer, RETRY_UNDECIDED, Request, Verdict};
use leasehold_limit::rules::{Domain, Matched, Rule, RuleBook};
use leasehold_limit::{Decision, KeySecret};
use leasehold_model::{Key, Nanos, RequestId};
use leasehold_shard::{Acquire, Batch, Command, Refusal, Reply, Reset};
use tokio::time::Instant;
use tracing::{Instrument as _, Span};

use self::check::Begun;
use self::outage::Local;
use crate::breaker::Breaker;
use crate::deadline::{Asked, Deadline};
use crate::plan::{Plan, Planner, Told};
use crate::region::{self, counter};
use crate::shaping::Holds;
use crate::{
    Authority, CheckError, CheckOptions, Decider, Host, Proposal, Proposed, Readiness, Region, ResetTarget,
    Usage, bounds,
};

/// How often a request is asked anew because the counters it found were dropped before it was charged. Counters are
/// dropped when they are fresh, so a second time is rare; beyond this it is refused as overload.
const ROUNDS_MAX: u32 = 3;

const NO_USAGE: &str = "the counter's owner takes no reports or refunds; they need feature level 4, so upgrade all nodes \
                        and run `leasehold feature-level raise`";

/// Decides by the rules of a host over an authority.
#[derive(Debug)]
pub struct Engine<A, H> {
    host: H,
    authority: Arc<A>,
    demands_max: usize,
    breaker: Breaker,
    holds: Holds,
    local: OnceLock<Local>,
}

impl<A: Authority, H: Host> Engine<A, H> {
    /// An engine whose requests may be charged to `demands_max` counters each; more are refused as invalid.
    pub const fn new(host: H, authority: Arc<A>, demands_max: usize) -> Self {
        Self {
            host,
            authority,
            demands_max,
            breaker: Breaker::new(),
            holds: Holds::new(),
            local: OnceLock::new(),
        }
    }

    /// What it decides in.
    pub const fn host(&self) -> &H {
        &self.host
    }

    /// Whom it asks.
    pub const fn authority(&self) -> &Arc<A> {
        &self.authority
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

    async fn check_with<'a>(
        &'a self,
        request: &'a Request<'a>,
        options: CheckOptions<'a>,
    ) -> Result<Answer, CheckError> {
        let span = leasehold_observe::child!(
            "decide",
            leasehold.domain = tracing::field::Empty,
            leasehold.verdict = tracing::field::Empty,
            leasehold.degraded = tracing::field::Empty,
            leasehold.limits = tracing::field::Empty,
        );
        let decided = match span.in_scope(|| self.begin(request, options)) {
            Ok(Begun::Decided(answer)) => Ok(answer),
            Ok(Begun::Waiting(rest)) => rest.instrument(span.clone()).await,
            Err(error) => Err(error),
        };
        if !span.is_none() {
            self.note(&span, request, &decided);
        }
        decided
    }

    fn knows_domain(&self, domain: &str) -> bool {
        let active = self.host.active().or_else(|| self.host.last_known());
        active.is_some_and(|active| active.book.domains.contains_key(domain))
    }

    async fn reset<'a>(&'a self, target: ResetTarget<'a>) -> Result<u32, CheckError> {
        let active = self.host.active().ok_or_else(|| self.without_rules())?;
        let counters = reset_keys(&active.book, active.region.as_ref(), target)?;
        let keys: Vec<Key> = counters.iter().flat_map(|(_, keys)| keys).copied().collect();
        if let Some(local) = self.local.get() {
            counters.iter().for_each(|&(key, _)| local.counters.forget(key));
        }
        let deadline = Deadline::within(Instant::now(), self.authority.patience());
        let mut held = 0_u32;
        // With their shares, the counters can be more than one command may name.
        for keys in keys.chunks(self.demands_max.max(1)) {
            let commands = vec![Command::Reset(Reset { keys: keys.to_vec() })];
            let proposal = Proposal { batch: Batch { commands, ..Batch::default() }, terms: Vec::new() };
            match self.authority.propose(proposal, deadline.0).await.map_err(overloaded)?.reply {
                Reply::Reset(part) => held = held.saturating_add(part),
                Reply::Acquired(_) | Reply::Refunded(_) | Reply::Refused(_) | Reply::Leased(_) => {
                    return Err(bounds::invalid(
                        "attributes",
                        "they match more rules than one reset may name",
                    ));
                }
            }
        }
        Ok(held.min(u32::try_from(counters.len()).unwrap_or(held)))
    }

    fn request_id(&self, domain: &str, text: &str) -> RequestId {
        let active = self.host.active();
        let known = active.as_ref().and_then(|active| active.book.domains.get(domain));
        // Without rules nothing is charged under it.
        let secret =
            known.map_or_else(|| KeySecret::new([0; 16]).domain(domain), |known| known.secret.clone());
        RequestId { session: secret.session(text.as_bytes()), seq: 0 }
    }

    fn readiness(&self) -> Readiness {
        match self.host.readiness() {
            Readiness::Ready => {
                self.authority.health().map_or_else(Readiness::NotReady, |()| Readiness::Ready)
            }
            closed @ Readiness::NotReady(_) => closed,
        }
    }
}

impl<A: Authority, H: Host> Engine<A, H> {
    /// Settles `plan`. If the domain has no room for a new counter, settles a `rebuilt` one without those that need it.
    async fn settle_within_bounds(
        &self,
        plan: &mut Plan,
        rebuilt: impl Fn() -> Result<Plan, CheckError>,
        planner: &Planner<'_>,
        deadline: Deadline,
    ) -> Result<Settled, CheckError> {
        let id = planner.request.request_id.map(|id| scoped(id, planner.options.usage));
        let mut rounds = 0;
        loop {
            let settled = self.settle(plan, id, deadline).await?;
            if settled != Settled::KeysFull {
                return Ok(settled);
            }
            self.host.full(planner.request.domain);
            rounds += 1;
            if rounds > ROUNDS_MAX {
                return Err(overloaded("the domain holds as many counters as it may"));
            }
            *plan = rebuilt()?;
            Box::pin(self.leave_out_what_has_no_room(plan, deadline)).await?;
        }
    }

    /// What a trace says of a decision. A domain is told only where there are rules of it: its name may be anything else.
    fn note(&self, span: &Span, request: &Request<'_>, decided: &Result<Answer, CheckError>) {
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

    /// Without rules nothing can be decided, not even that nothing applies.
    fn without_rules(&self) -> CheckError {
        match self.readiness() {
            Readiness::NotReady(reason) => overloaded(reason),
            Readiness::Ready => overloaded("the rules are not known yet"),
        }
    }

    /// Asks the counters. What stays unasked in the plan has its declared failure behaviour stand in.
    async fn settle(
        &self,
        plan: &mut Plan,
        id: Option<RequestId>,
        deadline: Deadline,
    ) -> Result<Settled, CheckError> {
        if plan.demands().is_empty() {
            return Ok(Settled::Done);
        }
        if plan.only_peeks() || (plan.is_refused() && !plan.keep_unconditional()) {
            // Boxed, as the search for room is, so that the future of a plain check does not carry its size.
            return Box::pin(self.look(plan, deadline)).await;
        }
        self.take(plan, id, deadline).await
    }

    /// A flood of new counters must not switch off the limits whose counters are there: only the demands that need a
    /// new counter count as unavailable, and the rest is charged, unless one of them declares that to be a refusal.
    async fn leave_out_what_has_no_room(
        &self,
        plan: &mut Plan,
        deadline: Deadline,
    ) -> Result<(), CheckError> {
        let looked = told(self.preview(plan, plan.as_peeks(), deadline).await?);
        let Some(Told { acquired: looked, .. }) = looked else { return Ok(()) };
        plan.let_go_of_new(&looked.decisions);
        let asked = self.preview(plan, plan.as_asked(), deadline).await?;
        if has_no_room(&asked) {
            plan.give_up_new(&looked.decisions);
        }
        Ok(())
    }

    /// Takes what is planned, and the demands out of the plan.
    async fn take(
        &self,
        plan: &mut Plan,
        id: Option<RequestId>,
        deadline: Deadline,
    ) -> Result<Settled, CheckError> {
        let records_usage = plan.records_usage();
        let proposal = plan.take_proposal(id);
        match deadline.keep(|| self.authority.propose(proposal, deadline.0)).await? {
            // An older node cannot say more than that it does not understand the command. No retry changes that.
            Asked::Answered(Proposed { reply: Reply::Refused(Refusal::Malformed), .. }) if records_usage => {
                Err(bounds::invalid("cost", NO_USAGE))
            }
            Asked::Answered(proposed) => settle_by(plan, proposed),
            Asked::Unreached => Ok(Settled::Unreached),
            Asked::Late => Ok(Settled::Done),
        }
    }

    /// Asks without taking: for peeks, and for a request that is refused whatever the counters say.
    async fn look(&self, plan: &mut Plan, deadline: Deadline) -> Result<Settled, CheckError> {
        let asked = self.preview(plan, plan.as_asked(), deadline).await?;
        // Of a request that is refused anyway nothing is set against what is set aside.
        if matches!(asked, Asked::Unreached) && plan.only_peeks() {
            return Ok(Settled::Unreached);
        }
        let Some(mut looked) = told(asked) else { return Ok(Settled::Done) };
        if plan.only_peeks() {
            let no_room = self.without_room(plan, &looked.acquired.decisions, deadline).await?;
            plan.decided(&looked);
            plan.no_room_for(&no_room);
            return Ok(Settled::Done);
        }
        if looked.acquired.admitted {
            // What would be taken isn't: the counters as they are now.
            let seen = told(self.preview(plan, plan.as_peeks(), deadline).await?);
            let Some(seen) = seen else { return Ok(Settled::Done) };
            looked.see(&seen);
        }
        plan.decided(&looked);
        Ok(Settled::Done)
    }

    /// The demands, by place, that a check instead of this peek would find no room for. `looks` are the counters as they
    /// are.
    async fn without_room(
        &self,
        plan: &Plan,
        looks: &[Decision],
        deadline: Deadline,
    ) -> Result<Vec<usize>, CheckError> {
        let new: Vec<_> = (0..looks.len()).filter(|&place| plan.is_new(place, &looks[place])).collect();
        if new.is_empty() {
            return Ok(new);
        }
        let mut checks = plan.as_checks();
        let asked = self.preview(plan, checks.clone(), deadline).await?;
        if !has_no_room(&asked) {
            return Ok(Vec::new());
        }
        plan.let_go_of_new_among(&mut checks, looks);
        Ok(match told(self.preview(plan, checks, deadline).await?) {
            Some(Told { acquired, .. }) if acquired.admitted => {
                new.into_iter().filter(|&place| acquired.decisions[place].granted == 0).collect()
            }
            // Refused by a counter that is there: each says what it holds.
            Some(_) => Vec::new(),
            // Refused by those that declare it: the others aren't charged, and say what they hold.
            None => new.into_iter().filter(|&place| !plan.may_go_uncharged(place)).collect(),
        })
    }

    async fn preview(
        &self,
        plan: &Plan,
        acquire: Acquire,
        deadline: Deadline,
    ) -> Result<Asked<Proposed>, CheckError> {
        deadline.keep(|| self.authority.preview(plan.limits(), plan.terms(), &acquire, deadline.0)).await
    }
}

/// How far asking the counters got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Settled {
    /// What was answered is in the plan.
    Done,
    /// Nothing was charged: some demand needs a new counter, and there is no room for one.
    KeysFull,
    /// Nobody could be asked, or it isn't known what was answered.
    Unreached,
}

/// What was answered of every demand, if that is what was answered.
fn told(asked: Asked<Proposed>) -> Option<Told> {
    match asked {
        Asked::Answered(Proposed { reply: Reply::Acquired(acquired), sources }) => {
            Some(Told { acquired, sources })
        }
        Asked::Answered(_) | Asked::Unreached | Asked::Late => None,
    }
}

const fn has_no_room(asked: &Asked<Proposed>) -> bool {
    matches!(asked, Asked::Answered(Proposed { reply: Reply::Refused(Refusal::KeysFull(_)), .. }))
}

fn settle_by(plan: &mut Plan, Proposed { reply, sources }: Proposed) -> Result<Settled, CheckError> {
    match reply {
        Reply::Acquired(acquired) => plan.taken(&Told { acquired, sources }),
        Reply::Refused(Refusal::RequestIdReused) => return Err(CheckError::RequestIdReused),
        Reply::Refused(Refusal::KeysFull(_)) => return Ok(Settled::KeysFull),
        // To let it pass would be to let everybody pass who makes up enough ids.
        Reply::Refused(refusal @ Refusal::RepliesFull(_)) => return Err(overloaded(refusal)),
        Reply::Refused(Refusal::Malformed) | Reply::Refunded(_) | Reply::Reset(_) | Reply::Leased(_) => {
            tracing::error!(?reply, "an acquire was answered with this: please report it");
        }
    }
    Ok(Settled::Done)
}

/// Saturates after 584 years.
pub(crate) fn nanos(duration: Duration) -> Nanos {
    Nanos(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX))
}

/// Keeps a check, a report and a refund under one request id apart.
const fn scoped(id: RequestId, usage: Option<Usage>) -> RequestId {
    let salt = match usage {
        None => 0,
        Some(Usage::Report) => u128::from_be_bytes(*b"leasehold-report"),
        Some(Usage::Refund) => u128::from_be_bytes(*b"leasehold-refund"),
    };
    RequestId { session: id.session ^ salt, ..id }
}

pub(crate) fn overloaded(reason: impl ToString) -> CheckError {
    CheckError::Overloaded { reason: reason.to_string(), retry_after: RETRY_UNDECIDED }
}

/// The domain, which must have the named rule.
fn domain_with<'a>(book: &'a RuleBook, domain: &str, rule: Option<&str>) -> Result<&'a Domain, CheckError> {
    let Some(domain) = book.domains.get(domain) else {
        return Err(bounds::invalid("domain", "no rules are loaded for it"));
    };
    if let Some(name) = rule
        && !domain.rules.iter().any(|rule| *rule.name == *name)
    {
        return Err(bounds::invalid("rule", "the domain has no rule of this name"));
    }
    Ok(domain)
}

/// For each counter, its key and those that shards have it under.
fn reset_keys(
    book: &RuleBook,
    region: Option<&Region>,
    target: ResetTarget<'_>,
) -> Result<Vec<(Key, Vec<Key>)>, CheckError> {
    let domain = domain_with(book, target.domain, target.rule)?;
    let named = |rule: &&Arc<Rule>| target.rule.is_none_or(|name| *rule.name == *name);
    let matched = domain.rules.iter().filter(named).filter_map(|rule| Rule::matched(rule, target.attributes));
    let keys = |matched: Matched| {
        let key = counter(region, &matched.rule, matched.key?);
        Some((key, region::reset_keys(region, &matched, key)))
    };
    Ok(matched.filter_map(keys).collect())
}

#[cfg(test)]
mod tests;
