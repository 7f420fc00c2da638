//! From a request to its plan: which rules match, and what each does to its counter.
//!
//! Envoy sends a cost for the whole request (`Hits::OfRequest`), for one descriptor (`OfDescriptor`), or as a refund
//! (`Negative`). Of a counter's regional copies, the *home* one is in the region that its key selects.

use std::sync::Arc;

use leasehold_limit::check::{Answer, Descriptor, DescriptorAnswer, Outcome, Request, RuleAnswer, Source};
use leasehold_limit::late::WhenLate;
use leasehold_limit::rules::{Lease, Matched, Mismatch, OnUnavailable, Rule, RuleBook, drop_replaced};
use leasehold_limit::{
    Algorithm, CalendarUnit, CommitMode, Consistency, Limit, Operation, RuleKeys, TokenRequest, Window, Zone,
};
use leasehold_model::{Key, Nanos, RulesVersion, Stamp};
use leasehold_shard::{Demand, LimitSpec, hold_number};

use super::{AnswerPosition, CallerLimits, Effect, InlineVec, KEEP_STORED_LIMIT, Plan};
use crate::best_effort::BestEffortDemand;
use crate::region::{CopyChoice, copy_or_share, id_needs_home_region, key_in_rule_scope};
use crate::shaping::WaitBound;
use crate::{CheckError, CheckOptions, Hits, LeaseSettings, Region, Step, Usage, bounds};

/// Replaces the rule's name in the keys of overridden descriptors. It is not a valid name, so it
/// collides with no rule's counters.
const OVERRIDE_KEYS: &str = "\0override";

/// The inputs of a plan. Proposing a plan consumes its demands, so it may have to be built again.
#[derive(Debug)]
pub(crate) struct Planner<'a> {
    pub(crate) book: &'a RuleBook,
    pub(crate) region: Option<&'a Region>,
    pub(crate) request: &'a Request<'a>,
    pub(crate) options: &'a CheckOptions<'a>,
    /// `None`: the caller waits for a shaper's turn by itself.
    pub(crate) wait_bound: Option<WaitBound>,
    pub(crate) demands_max: usize,
    /// The request is refused if any owner is late, whatever its rules declare.
    pub(crate) fails_closed: bool,
}

impl Planner<'_> {
    /// Every rule that matches any descriptor, with the demands on its counters.
    ///
    /// # Errors
    /// The request needs more counters than `demands_max`, or refunds a rule that its caller may not.
    pub(crate) fn plan(&self) -> Result<Plan, CheckError> {
        self.plan_by(CopyChoice::LocalUnlessSingleOwner)
    }

    /// The demands of `plan` whose single owner is in another region, on the local copies. `None` if there are none.
    pub(crate) fn plan_on_local_copies(&self, plan: &Plan) -> Option<Plan> {
        // A request with an id may be the retry of one that took the last token, which a local copy would refuse.
        let applies = plan.limits.iter().any(|spec| spec.limit.has_owner_region())
            && self.request.request_id.is_none()
            && !plan.records_usage();
        let mut local = applies.then(|| self.plan_by(CopyChoice::Local))?.ok()?;
        local.retain(|key| plan.demands.iter().all(|demand| demand.key != *key));
        (!local.demands.is_empty()).then_some(local)
    }

    /// A function from a descriptor's position and one of its rules to the sum of the request's costs on that counter.
    pub(crate) fn costs_on_counters(&self) -> impl Fn(usize, &Arc<Rule>) -> u64 {
        let descriptors = &self.request.descriptors;
        let matches: Vec<_> = (0..descriptors.len()).map(|descriptor| self.matching(descriptor)).collect();
        move |position, rule| {
            let key_in = |matches: &[Matched]| matches.iter().find(|one| Arc::ptr_eq(&one.rule, rule))?.key;
            let key = key_in(&matches[position]);
            let sharing = (0..descriptors.len()).filter(|&other| key_in(&matches[other]) == key);
            let (once, each): (Vec<_>, Vec<_>) =
                sharing.partition(|&other| self.options.hits(other) == Some(Hits::OfRequest));
            once.first()
                .into_iter()
                .chain(&each)
                .map(|&other| descriptors[other].cost)
                .fold(0, u64::saturating_add)
        }
    }

    fn plan_by(&self, copy_choice: CopyChoice) -> Result<Plan, CheckError> {
        let descriptors = &self.request.descriptors;
        let mut matches: InlineVec<_> =
            (0..descriptors.len()).map(|descriptor| self.matching(descriptor)).collect();
        // In an envoyproxy/ratelimit file, a limit switches off those that it lists under `replaces`.
        drop_replaced(&mut matches);
        if descriptors.len() > 1 && descriptors.iter().any(|descriptor| descriptor.limit_override.is_some()) {
            self.use_lowest_sent_limits(&mut matches);
        }
        // The caller may send its own rate and burst for rules with `caller_limit: true`.
        let mut limits = CallerLimits::default();
        if !self.options.caller_limits.is_empty() {
            limits =
                CallerLimits::new(self.book.domains.get(self.request.domain), self.options.caller_limits)?;
            matches.iter_mut().for_each(|matches| limits.apply(matches));
        }
        // Retries in two regions would give two reservation ids, which could both be settled at once.
        let is_strict_reservation = || {
            self.options.reservation_nonce.is_some()
                && matches
                    .iter()
                    .flatten()
                    .any(|one| one.rule.consistency(&one.limit) == Some(Consistency::Strict))
        };
        // A refund goes where its check went, because it is void if that was refused.
        let is_refund = self.options.report_or_refund == Some(Usage::Refund);
        let deciding = matches.iter().enumerate().flat_map(|(descriptor, matches)| {
            matches.iter().filter(move |one| is_refund || self.applies(&one.rule, descriptor))
        });
        let goes_home = self.request.request_id.is_some()
            && (id_needs_home_region(self.region, deciding) || is_strict_reservation());
        let copy_choice = if goes_home { CopyChoice::Home } else { copy_choice };
        let mut plan = Plan { rules_version: self.book.version, step: self.options.step, ..Plan::default() };
        plan.descriptors.reserve_exact(descriptors.len());
        plan.reserve_demands(matches.iter().map(Vec::len).sum::<usize>().min(self.demands_max));
        let mut counters = 0;
        for (descriptor, (matches, sent)) in matches.into_iter().zip(descriptors).enumerate() {
            let mut answers = Vec::with_capacity(matches.len());
            for matched in matches.into_iter().filter(|matched| self.applies(&matched.rule, descriptor)) {
                let is_concurrency = matched.rule.is_concurrency();
                // A reservation's nonce keeps its holds apart from those of other reservations.
                let nonce = self
                    .options
                    .reservation_nonce
                    .filter(|_| sent.cost > 0 && (is_concurrency || !self.options.reserves_only_slots));
                let hold = nonce.map(|nonce| hold_number(nonce, descriptor));
                // Only a reservation can release a concurrency slot, so nothing else takes one.
                let cost = if is_concurrency { hold.is_some().into() } else { sent.cost };
                // A dry run could not undo a debt, and the verdict is the same.
                let cost = if plan.is_dry_run() && matched.rule.post_paid() { cost.min(1) } else { cost };
                let position = AnswerPosition {
                    descriptor,
                    match_index: answers.len(),
                    cost,
                    hold,
                    effect: Effect::Check,
                };
                let copy_choice = if is_concurrency && position.is_peek() && !goes_home {
                    CopyChoice::Local
                } else {
                    copy_choice
                };
                let answer = self.answer_or_add(&mut plan, matched, &limits, position, copy_choice)?;
                if answer.outcome == Outcome::Unavailable {
                    counters += 1 + usize::from(hold.is_some());
                }
                answers.push(answer);
            }
            plan.descriptors.push(DescriptorAnswer { matched: answers });
            bounds::at_most("descriptors", counters, self.demands_max, "counters")?;
        }
        Ok(plan)
    }

    pub(super) fn matching(&self, index: usize) -> Vec<Matched> {
        let (domain, descriptor) = (self.request.domain, &self.request.descriptors[index]);
        let mut matches = self.book.matching(domain, &descriptor.attributes).unwrap_or_default();
        if let Some(limit) = &descriptor.limit_override {
            // A blocked customer stays blocked. A replaced rule records no usage.
            let blocks = |matched: &&Matched| {
                is_blocked_by_override(matched)
                    && !matched.rule.post_paid()
                    && self.usage(&matched.rule, index, descriptor.cost).is_none()
            };
            let blocks: Vec<_> = matches.iter().filter(blocks).cloned().collect();
            matches = overridden(self.book, domain, descriptor, limit, matches);
            matches.extend(blocks);
        }
        for &unit in self.options.ratelimit_calendar.iter().flatten() {
            matches.iter_mut().for_each(|matched| align_to_calendar(matched, unit));
        }
        matches
    }

    /// A report or refund leaves out concurrency rules, and all others if it names one.
    fn applies(&self, rule: &Rule, descriptor: usize) -> bool {
        let records = self.options.only_records() || self.options.hits(descriptor) == Some(Hits::Negative);
        !(records && rule.is_concurrency()) && self.options.rule.is_none_or(|name| *rule.name == *name)
    }

    /// The answer of a match so far. Adds its demand, if it needs one.
    fn answer_or_add(
        &self,
        plan: &mut Plan,
        matched: Matched,
        caller_limits: &CallerLimits<'_>,
        position: AnswerPosition,
        copy_choice: CopyChoice,
    ) -> Result<RuleAnswer, CheckError> {
        let answer =
            |Matched { rule, limit, .. }, outcome| RuleAnswer { rule, limit, outcome, source: Source::Owner };
        // There is no key if a required attribute is absent.
        let Some(key) = matched.key else { return Ok(answer(matched, Outcome::Unidentified)) };
        let key = key_in_rule_scope(self.region, &matched.rule, key);
        // `fixed` decides a blocked or unlimited limit.
        let Some(fixed) = matched.fixed(self.request.descriptors[position.descriptor].cost) else {
            let outcome = self.add(plan, &matched, key, position, copy_choice, self.book.version)?;
            return Ok(answer(matched, outcome));
        };
        // A blocked counter still records usage, and refusals under an id, whose refunds must credit nothing.
        let records_refusal = self.request.request_id.is_some()
            && position.cost > 0
            && !matched.rule.is_concurrency()
            && !matched.rule.shadow;
        let is_recorded =
            records_refusal || self.usage(&matched.rule, position.descriptor, position.cost).is_some();
        let counted = is_recorded.then(|| caller_limits.unblocked(&matched)).flatten();
        let fixed = answer(matched, Outcome::Decided(fixed));
        let Some(counted) = counted else { return Ok(fixed) };
        let position = AnswerPosition { hold: None, ..position };
        plan.refused |= fixed.violated();
        plan.blocked.push((position, fixed));
        let outcome = self.add(plan, &counted, key, position, copy_choice, KEEP_STORED_LIMIT)?;
        Ok(answer(counted, outcome))
    }

    /// Returns the outcome that the match has until its counter answers.
    fn add(
        &self,
        plan: &mut Plan,
        matched: &Matched,
        counter: Key,
        mut position: AnswerPosition,
        copy_choice: CopyChoice,
        version: RulesVersion,
    ) -> Result<Outcome, CheckError> {
        let (key, limit) = copy_or_share(self.region, matched, counter, copy_choice)
            .unwrap_or_else(|| (counter, Limit::clone(matched.owner())));
        let (rule, shadow) = (&matched.rule, matched.rule.shadow);
        let operation = self.operation(matched, position)?;
        if matches!(operation, Operation::Overdraw | Operation::Report | Operation::Refund) {
            position.cost = position.cost.min(overdraft_max(&limit));
        }
        let is_files_own_limit = self.request.descriptors[position.descriptor].limit_override.is_none();
        let lease = if position.hold.is_some() || plan.is_dry_run() {
            // A hold and its charge must be in one command. A lease knows nothing of reported usage.
            Lease::Never
        } else if operation == Operation::Count
            && is_files_own_limit
            && !self.options.ratelimit_without_leases
        {
            // A ratelimit file has no `lease` setting.
            Lease::Auto
        } else {
            rule.lease
        };
        let fails_open = rule.on_unavailable == OnUnavailable::Allow || shadow;
        // A late report gets an error, and without an id its retry would count too.
        let may_be_sent_again = self.options.report_or_refund.is_some()
            && self.request.request_id.is_none()
            && !rule.best_effort();
        let when_late = match () {
            () if may_be_sent_again => WhenLate::Unspecified,
            () if fails_open && !self.fails_closed => WhenLate::Charge,
            () => WhenLate::RollBack,
        };
        let limit = limit.with_operation(operation).with_when_late(when_late);
        let since = self.book.since_of(self.request.domain, matched);
        let limit = plan.limit(matched, limit, lease, version, since);
        // Hits count even beyond the limit, which a dry run could not undo. It peeks, and compares afterwards.
        let cost = if plan.is_dry_run() && operation == Operation::Count { 0 } else { position.cost };
        position.effect = Effect::of(operation, cost);
        let demand = Demand { key, limit, ask: TokenRequest::exactly(cost), shadow };
        if let Some(outcome) = self.join_earlier_demand(plan, matched, &demand, position) {
            return Ok(outcome);
        }
        plan.demands.push(demand);
        plan.answer_positions.push(position);
        if rule.best_effort() {
            let limit = Arc::clone(&matched.limit);
            let id = self.request.request_id.map(|id| (id, position.descriptor));
            plan.best_effort_demands.push((
                position,
                BestEffortDemand { key: counter, limit, since, operation, cost, shadow, id },
            ));
        }
        Ok(Outcome::Unavailable)
    }

    /// Whether the request that got `answer` asked to be admitted. Peeks, reports and refunds do not.
    pub(crate) fn asks_for_admission(&self, answer: &Answer) -> bool {
        if let Some(step) = self.options.step {
            return step == Step::Check;
        }
        let descriptors = || self.request.descriptors.iter().zip(&answer.descriptors).enumerate();
        let is_check = |index, cost, rule: &Rule| {
            // A post-paid rule learns the cost later.
            (cost > 0 || (rule.post_paid() && !self.options.is_peek))
                && self.usage(rule, index, cost).is_none()
        };
        if answer.matched().next().is_none() {
            return !self.options.reports_or_refunds() && descriptors().any(|(_, (sent, _))| sent.cost > 0);
        }
        descriptors().any(|(index, (sent, answered))| {
            answered.matched.iter().any(|one| is_check(index, sent.cost, &one.rule))
        })
    }

    /// What a match records whatever the verdict is, if anything.
    fn usage(&self, rule: &Rule, descriptor: usize, cost: u64) -> Option<Usage> {
        let hits = self.options.hits(descriptor);
        if hits == Some(Hits::Negative) {
            return Some(Usage::Refund);
        }
        let is_envoy_usage = match self.options.step {
            Some(Step::Check) => false,
            // The hits of a ratelimit file always count.
            Some(Step::Consume) => cost > 0 && rule.ratelimit().is_none(),
            // Envoy then sends usage as ordinary hits when the stream ends.
            None => {
                rule.post_paid()
                    && ((hits == Some(Hits::OfDescriptor) && cost > 0) || (hits.is_some() && cost > 1))
            }
        };
        self.options.report_or_refund.or(is_envoy_usage.then_some(Usage::Report))
    }

    fn operation(&self, matched: &Matched, position: AnswerPosition) -> Result<Operation, CheckError> {
        let Matched { rule, limit, .. } = matched;
        let is_ratelimit = rule.ratelimit().is_some();
        let is_shaper = matches!(limit.algorithm(), Algorithm::Shaper { .. });
        Ok(match self.usage(rule, position.descriptor, position.cost) {
            Some(Usage::Refund) if self.options.may_reset || rule.post_paid() || is_ratelimit => {
                Operation::Refund
            }
            Some(Usage::Refund) => {
                return Err(CheckError::Forbidden(format!(
                    "refunding the rule {:?} requires the right to reset counters; refund only rules with post_paid: true",
                    rule.name
                )));
            }
            // Tokens that were already used are charged even beyond the limit.
            Some(Usage::Report) => Operation::Report,
            // Charged even if refused.
            None if is_ratelimit => Operation::Count,
            None if position.is_peek() => Operation::Check,
            // Allowed while one token is left, and charged in full.
            None if rule.post_paid() => Operation::Overdraw,
            None => self.wait_bound.filter(|_| is_shaper).map_or(Operation::Check, |bound| {
                Operation::CheckWithin(bound.wait_max(limit, position.cost))
            }),
        })
    }
}

impl Plan {
    fn reserve_demands(&mut self, count: usize) {
        self.limits.reserve_exact(count);
        self.terms.reserve_exact(count);
        self.demands.reserve_exact(count);
        self.answer_positions.reserve_exact(count);
    }

    /// The batch index of the limit that the owner enforces. A batch carries equal limits once.
    fn limit(
        &mut self,
        matched: &Matched,
        limit: Limit,
        lease: Lease,
        version: RulesVersion,
        since: Stamp,
    ) -> u32 {
        let limit = with_commit_mode(&matched.rule, limit);
        let fallback_slots_of_copy = limit.own_slots(matched.rule.edges);
        let terms = LeaseSettings { lease, edges: fallback_slots_of_copy, ..LeaseSettings::of(matched) };
        self.is_strict |= limit.is_strict();
        let spec = LimitSpec { tenant: matched.rule.tenant, version, since, limit };
        self.limit_index(spec, terms)
    }

    pub(super) fn limit_index(&mut self, spec: LimitSpec, terms: LeaseSettings) -> u32 {
        let known = self.limits.iter().zip(&self.terms).position(|known| known == (&spec, &terms));
        let index = known.unwrap_or_else(|| {
            self.terms.push(terms);
            self.limits.push(spec);
            self.limits.len() - 1
        });
        u32::try_from(index).expect("a request has far fewer limits")
    }
}

/// A takeover's charge must not distort a `lease: never` quota, or start a lockout long after the crash.
pub(crate) fn with_commit_mode(rule: &Rule, limit: Limit) -> Limit {
    let commits_first = rule.is_exact() || limit.has_exact_lockout();
    limit.with_commit_mode(if commits_first { CommitMode::WriteThrough } else { CommitMode::WriteBehind })
}

/// The largest post-paid cost, report or refund. A larger one could saturate its counter, and its rollback or refund erase real usage.
pub(super) fn overdraft_max(limit: &Limit) -> u64 {
    const CENTURY: Nanos = Nanos::from_secs(100 * 365 * 86_400);
    limit.refill_in(CENTURY).unwrap_or(u64::MAX).min(u64::MAX / 2).max(limit.cap())
}

fn align_to_calendar(Matched { rule, limit, .. }: &mut Matched, unit: CalendarUnit) {
    if rule.ratelimit().is_some() && limit.period() == unit.nominal() {
        let window = Algorithm::FixedWindow(Window::Calendar { unit, zone: Zone::utc() });
        *limit = Arc::new(Limit::new(window, limit.n(), limit.period()).expect("any count fits a window"));
    }
}

fn is_blocked_by_override(matched: &Matched) -> bool {
    matched.fixed(0).is_some_and(|decision| !decision.allowed)
        && matched.rule.ratelimit().is_none()
        && !matched.has_default_numbers()
}

/// Turns a limit sent with a descriptor into an unnamed rule that replaces the domain's rules. Each period has separate
/// counters. If post-paid rules match, they adopt its rate instead, so that reports and resets find the same counters.
/// Shadow rules do so beside the enforced limit.
///
/// Requires a known domain. Otherwise callers could create any number of tenants, each with its own key quota.
fn overridden(
    book: &RuleBook,
    domain: &str,
    descriptor: &Descriptor<'_>,
    limit: &Limit,
    matches: Vec<Matched>,
) -> Vec<Matched> {
    let replaces_exact = matches.iter().any(|matched| matched.rule.is_exact());
    let replaced = matches.first().map(|matched| Arc::clone(&matched.rule));
    let mut post_paid: Vec<_> = matches.into_iter().filter(|matched| matched.rule.post_paid()).collect();
    // If several post-paid rules match, the sent limit is meant for those with the same period.
    let has_period = |matched: &Matched| matched.limit.period() == limit.period();
    for shadow in [false, true] {
        let any_has_period =
            post_paid.iter().any(|matched| matched.rule.shadow == shadow && has_period(matched));
        // A blocked customer stays blocked.
        let counted = post_paid
            .iter_mut()
            .filter(|matched| matched.rule.shadow == shadow && matched.fixed(0).is_none());
        for matched in counted.filter(|matched| !any_has_period || has_period(matched)) {
            matched.limit = Arc::new(matched.limit.with_rate_of(limit));
        }
    }
    if post_paid.iter().any(|matched| !matched.rule.shadow) {
        return post_paid;
    }
    let Some(domain) = book.domains.get(domain) else { return Vec::new() };
    let keys = RuleKeys::new(&domain.secret, OVERRIDE_KEYS);
    let mut key = keys.start();
    key.push(Some(&limit.period().0.to_le_bytes()));
    for attribute in &descriptor.attributes {
        key.push(Some(attribute.name.as_bytes()));
        key.push(Some(&domain.normal_value(attribute.name, attribute.value)));
    }
    let limit = Arc::new(limit.clone());
    // An unlimited rule is no match, but still says that the cost comes later.
    let mut enforced_post_paid = domain.rules.iter().filter(|rule| rule.post_paid() && !rule.shadow);
    let is_post_paid = !replaces_exact
        && enforced_post_paid
            .any(|rule| matches!(Rule::explain(rule, &descriptor.attributes), Err(Mismatch::Unlimited)));
    // Under `caller_limit`, its `lease: never` leaves write-behind on.
    let options = domain.override_options().with_caller_limit(!replaces_exact).with_post_paid(is_post_paid);
    let options = if let Some(rule) = replaced { options.replacing(&rule) } else { options };
    let rule = Rule { options, ..domain.bare_rule(keys, Arc::clone(&limit)) };
    post_paid.insert(0, Matched { rule: Arc::new(rule), limit, escrow: None, key: Some(key.finish()) });
    post_paid
}
