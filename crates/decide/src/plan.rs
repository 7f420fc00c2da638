//! A request's plan: its demands on counters, and their outcomes, from which the answer is built. It does no I/O.

mod beside_usage;
mod build;
mod caller_limits;
mod fallback;
mod holds;
mod same_counter;
mod steps;

use std::borrow::Cow;
use std::mem;
use std::num::NonZeroU64;
use std::sync::Arc;

use leasehold_limit::check::{
    Answer, DescriptorAnswer, Outcome, RETRY_UNDECIDED, RuleAnswer, Source, Verdict,
};
use leasehold_limit::rules::{OnUnavailable, Rule, Scope};
use leasehold_limit::{Decision, Operation, RetryAfter, TokenRequest};
use leasehold_model::{Nanos, RequestId, RulesVersion};
use leasehold_shard::{Acquire, Acquired, Batch, Command, Demand, LimitSpec, refusal_id};
use smallvec::SmallVec;

use self::beside_usage::Effect;
use self::same_counter::SharedDemand;
use crate::batch_order::CounterUse;
use crate::best_effort::BestEffortDemand;
use crate::{LeaseSettings, LocalReply, Proposal, Step};
// This `Planner` builds a request's plan. It is unrelated to the one that moves replicas.
pub(crate) use build::{Planner, with_commit_mode};
pub(crate) use caller_limits::CallerLimits;

/// Under this version, a counter keeps the limit that it was last charged under.
pub(crate) const KEEP_STORED_LIMIT: RulesVersion = RulesVersion(0);

/// The longest retry time under a concurrency rule. Slots are usually released long before they expire.
const CONCURRENCY_RETRY: Nanos = Nanos::from_secs(1);

/// Most requests match one or two rules, and their plans allocate only what the answer keeps.
type InlineVec<T> = SmallVec<[T; 2]>;

/// Moves all elements into a vector. For inline ones, `into_vec` would allocate room for four.
fn take_all<T>(few: &mut InlineVec<T>) -> Vec<T> {
    if few.spilled() {
        return std::mem::take(few).into_vec();
    }
    let mut all = Vec::with_capacity(few.len());
    all.extend(few.drain(..));
    all
}

/// The demands of one request, and their outcomes so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct Plan {
    /// Outcomes are `Unavailable` until the counter has answered.
    descriptors: Vec<DescriptorAnswer>,
    limits: InlineVec<LimitSpec>,
    /// One for each of `limits`.
    terms: InlineVec<LeaseSettings>,
    demands: InlineVec<Demand>,
    /// Where each demand's outcome goes.
    answer_positions: InlineVec<AnswerPosition>,
    /// Until the answer is built, only the last match of each has an outcome. The others show `NOT_EVALUATED`.
    shared: Vec<SharedDemand>,
    /// Usage that is recorded although an override blocks its customer, with the answer that it gets.
    blocked: Vec<(AnswerPosition, RuleAnswer)>,
    best_effort_demands: Vec<(AnswerPosition, BestEffortDemand)>,
    /// A `best_effort` counter or a block refuses the request, which no outcome shows yet.
    refused: bool,
    step: Option<Step>,
    /// Some limit is strict, so a denial may be provisional while it waits for other regions.
    is_strict: bool,
    /// The digest of the whole request, if it has an id and the demands are only some of it.
    part_of: Option<u64>,
    rules_version: RulesVersion,
}

/// An acquire's decisions, with their sources.
#[derive(Debug)]
pub(crate) struct SourcedDecisions {
    pub(crate) acquired: Acquired,
    /// Empty if the owner made all of them.
    pub(crate) sources: Vec<Source>,
}

impl SourcedDecisions {
    fn decisions(&self) -> impl Iterator<Item = (Decision, Source)> {
        let source = |index| self.sources.get(index).copied().unwrap_or_default();
        self.acquired.decisions.iter().enumerate().map(move |(index, decision)| (*decision, source(index)))
    }

    /// Replaces each allowing decision with a peek's, because its charge will not happen. Denials, which come from shadow
    /// rules here, are kept, unless the peek's lockout lasts longer.
    pub(crate) fn replace_with_peeks(&mut self, peeks: &Self) {
        if self.sources.len() < peeks.sources.len() {
            self.sources.resize(peeks.sources.len(), Source::Owner);
        }
        let pairs = self.acquired.decisions.iter_mut().zip(&peeks.acquired.decisions).enumerate();
        let replaced = pairs
            .filter(|(_, (previewed, peek))| previewed.allowed || peek.retry_after > previewed.retry_after);
        for (index, (previewed, peek_decision)) in replaced {
            *previewed = *peek_decision;
            if let Some(source) = self.sources.get_mut(index) {
                *source = peeks.sources.get(index).copied().unwrap_or_default();
            }
        }
    }
}

/// The position of one demand's outcome in the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct AnswerPosition {
    descriptor: usize,
    /// The index among the descriptor's matched rules.
    match_index: usize,
    /// What this match adds to its counter.
    cost: u64,
    /// In a reservation, the number that derives the hold's key from the counter's.
    hold: Option<NonZeroU64>,
    effect: Effect,
}

impl AnswerPosition {
    const fn is_peek(self) -> bool {
        self.cost == 0
    }

    const fn indices(self) -> (usize, usize) {
        (self.descriptor, self.match_index)
    }
}

impl Plan {
    pub(crate) fn limits(&self) -> &[LimitSpec] {
        &self.limits
    }

    pub(crate) fn terms(&self) -> &[LeaseSettings] {
        &self.terms
    }

    /// The demands that have not been sent yet.
    pub(crate) fn demands(&self) -> &[Demand] {
        &self.demands
    }

    pub(crate) fn counter_uses(&self) -> impl Iterator<Item = CounterUse> {
        self.demands.iter().zip(&self.answer_positions).map(|(demand, position)| CounterUse {
            key_high: demand.key.high,
            limit: Arc::clone(&self.answer_at(*position).limit),
            cost: demand.ask.max,
            position: position.indices(),
        })
    }

    pub(crate) fn only_peeks(&self) -> bool {
        self.demands.iter().all(|demand| demand.ask.is_peek())
    }

    /// Whether any demand is a report or a refund.
    pub(crate) fn records_usage(&self) -> bool {
        self.limits.iter().any(|spec| spec.limit.operation().is_report_or_refund())
    }

    /// Whether the request is refused regardless of the pending demands. A dry run counts as refused, and so charges nothing.
    pub(crate) fn is_refused(&self) -> bool {
        let is_pending = |indices| self.answer_positions.iter().any(|position| position.indices() == indices);
        self.refused
            || self.is_dry_run()
            || self.answers().any(|(indices, answer)| answer.violated() && !is_pending(indices))
    }

    /// Whether deciding it takes a command that carries the request's id, and not only a preview.
    pub(crate) fn charges_owners(&self) -> bool {
        let is_unconditional = |demand: &Demand| demand.operation(&self.limits).is_unconditional();
        !self.only_peeks() && (!self.is_refused() || self.demands.iter().any(is_unconditional))
    }

    /// Whether no limit is violated so far: none but shadow rules has refused. Never true of a dry run.
    pub(crate) fn is_admitted(&self) -> bool {
        !self.refused && !self.is_dry_run() && !self.answers().any(|(_, answer)| answer.violated())
    }

    /// Refuses it before its owners are asked, so that they charge nothing.
    pub(crate) const fn refuse(&mut self) {
        self.refused = true;
    }

    /// For a refused request: keeps the unconditional demands, such as reports, and turns the others into peeks.
    pub(crate) fn reduce_to_unconditional(&mut self) {
        for (demand, position) in self.demands.iter_mut().zip(&mut self.answer_positions) {
            if !demand.operation(&self.limits).is_unconditional() {
                (demand.ask, position.cost) = (TokenRequest::PEEK, 0);
            }
        }
    }

    /// Every match with its descriptor and match indices.
    fn answers(&self) -> impl Iterator<Item = ((usize, usize), &RuleAnswer)> {
        self.descriptors.iter().enumerate().flat_map(|(descriptor, answer)| {
            answer
                .matched
                .iter()
                .enumerate()
                .map(move |(match_index, answer)| ((descriptor, match_index), answer))
        })
    }

    /// The demands as a proposal, moved out of the plan.
    pub(crate) fn take_proposal(&mut self, id: Option<RequestId>) -> Proposal {
        self.add_holds();
        let mut acquire = Acquire { id, demands: take_all(&mut self.demands), remember_denial: true };
        let mut limits = take_all(&mut self.limits);
        if let Some(digest) = self.part_of {
            acquire.append_digest(&mut limits, Operation::Bind, digest);
            // A node would redirect a global key.
            self.terms.push(LeaseSettings::owner_only(Scope::Region));
        }
        let batch = Batch::of(limits, Command::Acquire(acquire));
        Proposal { batch, terms: take_all(&mut self.terms) }
    }

    /// A proposal that makes the owners of its counters remember a refusal under the check's `id`, and changes nothing else.
    pub(crate) fn refusal_to_record(&self, id: RequestId) -> Proposal {
        // Without `block_for`, it starts no lockout. Nobody reads its retry time.
        let refusing = |spec: &LimitSpec| LimitSpec {
            limit: spec.limit.stored().with_operation(Operation::Refuse(RETRY_UNDECIDED)),
            ..*spec
        };
        let enforced = |demand: &Demand| Demand { shadow: false, ..*demand };
        let acquire = Acquire {
            id: Some(refusal_id(id)),
            demands: self.demands.iter().map(enforced).collect(),
            remember_denial: true,
        };
        let limits = self.limits.iter().map(refusing).collect();
        let terms = self.terms.iter().map(|terms| LeaseSettings::owner_only(terms.scope)).collect();
        Proposal { batch: Batch::of(limits, Command::Acquire(acquire)), terms }
    }

    /// The demands as an acquire that is only previewed.
    pub(crate) fn as_preview(&self) -> Acquire {
        Acquire { id: None, demands: self.demands.to_vec(), remember_denial: true }
    }

    /// The limits of every preview. None is strict, so no tokens are claimed from other regions for a charge that may not follow.
    pub(crate) fn preview_limits(&self) -> Cow<'_, [LimitSpec]> {
        if !self.is_strict {
            return Cow::Borrowed(&self.limits);
        }
        self.limits.iter().map(|spec| LimitSpec { limit: spec.limit.without_claims(), ..*spec }).collect()
    }

    /// As [`Self::as_preview`], but peeks are followed by *trials*: shadow checks of cost 1, whose grants show that their counters
    /// have room.
    pub(crate) fn as_preview_with_trials(&self, demands_max: usize) -> Acquire {
        let mut preview = self.as_preview();
        if self.only_peeks()
            && 2 * self.demands.len() <= demands_max
            && (self.has_checks() || self.is_dry_run())
        {
            let trial = |demand: &Demand| Demand { ask: TokenRequest::exactly(1), shadow: true, ..*demand };
            preview.demands.extend(self.demands.iter().map(trial));
        }
        preview
    }

    /// Whether any demand is conditional. The others, such as hits of a ratelimit file, are decided even if their counters find no room.
    pub(crate) fn has_checks(&self) -> bool {
        !self.limits.iter().all(|spec| spec.limit.operation().is_unconditional())
    }

    /// The demands as peeks.
    pub(crate) fn as_peeks(&self) -> Acquire {
        self.asking_for(TokenRequest::PEEK)
    }

    /// The demands as checks of cost 1, which is what a peek predicts.
    pub(crate) fn as_checks_of_cost_one(&self) -> Acquire {
        self.asking_for(TokenRequest::exactly(1))
    }

    fn asking_for(&self, ask: TokenRequest) -> Acquire {
        let demands = self.demands.iter().map(|demand| Demand { ask, ..*demand }).collect();
        Acquire { id: None, demands, remember_denial: true }
    }

    /// Like [`Self::make_new_counters_optional`], but changes `checks` instead of the plan.
    pub(crate) fn make_new_counters_optional_in(&self, checks: &mut Acquire, peeks: &[Decision]) {
        for (index, (demand, peek)) in checks.demands.iter_mut().zip(peeks).enumerate() {
            demand.shadow |= self.may_need_new_counter(index, peek) && self.fails_open(index);
        }
    }

    /// Whether any counter has found no room.
    pub(crate) fn is_at_key_bound(&self) -> bool {
        self.answers().any(|(_, answer)| answer.is_at_key_bound())
    }

    /// Marks the demands with these indices as unavailable, because they would hit the key limit.
    pub(crate) fn mark_at_key_bound(&mut self, indices: &[usize]) {
        for &index in indices {
            self.answer_mut(index).set_at_key_bound();
        }
    }

    /// Makes each demand optional that needs a new counter and fails open. Takes one peek result per demand.
    ///
    /// Such a demand is sent as a shadow: it is charged if there is room, and does not block the others if there is none.
    /// The request keeps its identity under its id, so a retry gets the first reply.
    pub(crate) fn make_new_counters_optional(&mut self, peeks: &[Decision]) {
        for (index, peek) in peeks.iter().enumerate() {
            if self.would_create_counter(index, peek) && self.fails_open(index) {
                self.demands[index].shadow = true;
            }
        }
    }

    /// Drops the demands that need a new counter and fail closed. Their outcome stays `Unavailable`.
    pub(crate) fn drop_new_counters(&mut self, peeks: &[Decision]) {
        let dropped: Vec<_> =
            peeks.iter().enumerate().map(|(index, peek)| self.would_create_counter(index, peek)).collect();
        for index in (0..dropped.len()).filter(|&index| dropped[index]) {
            self.answer_mut(index).set_at_key_bound();
        }
        let mut each = dropped.iter();
        self.demands.retain(|_| each.next() != Some(&true));
        let mut each = dropped.iter();
        self.answer_positions.retain(|_| each.next() != Some(&true));
    }

    fn would_create_counter(&self, index: usize, peek: &Decision) -> bool {
        self.may_need_new_counter(index, peek) && !self.answer_positions[index].is_peek()
    }

    /// Whether an enforced demand may need a new counter. A peek cannot tell a missing counter from an unused one.
    pub(crate) fn may_need_new_counter(&self, index: usize, peek: &Decision) -> bool {
        peek.reset_after == Nanos::ZERO && !self.demands[index].shadow
    }

    pub(crate) fn fails_open(&self, index: usize) -> bool {
        self.answer(index).rule.on_unavailable == OnUnavailable::Allow
    }

    /// Records one decision per demand, in order.
    ///
    /// A cached reply may predate a change of a rule's `shadow` flag. The answer then shows the earlier flag, so that a
    /// retry is answered as it was charged.
    pub(crate) fn record_decisions(&mut self, reply: &SourcedDecisions) {
        debug_assert_eq!(reply.acquired.decisions.len(), self.answer_positions.len());
        self.record(reply.acquired.admitted, reply.decisions());
    }

    /// As [`Self::record_decisions`], for demands that were charged and not only previewed.
    pub(crate) fn record_charged(&mut self, reply: &SourcedDecisions) {
        self.record_decisions(reply);
        self.mark_uncharged(reply.acquired.admitted);
    }

    /// As [`Self::record_charged`], of demands that were decided in this process.
    pub(crate) fn record_charged_locally(&mut self, reply: &LocalReply) {
        debug_assert_eq!(reply.decisions.len(), self.answer_positions.len());
        self.record(reply.admitted, reply.decisions.iter().copied());
        self.mark_uncharged(reply.admitted);
    }

    fn record(&mut self, admitted: bool, decisions: impl Iterator<Item = (Decision, Source)>) {
        let mut refused = false;
        for (index, (mut decision, source)) in decisions.enumerate().take(self.answer_positions.len()) {
            // Callers need a real retry time in place of the marker of a provisional denial.
            if self.is_strict {
                decision.retry_after = decision.retry_after.map(leasehold_shard::pending_retry);
            }
            let answer = self.answer_mut(index);
            if decision == Decision::NOT_EVALUATED && (admitted || answer.rule.ratelimit().is_some()) {
                // Its owner was late, so it stays unavailable. In a ratelimit file, a refusal in quota mode can let the request pass.
                continue;
            }
            if answer.rule.is_concurrency()
                && let Some(RetryAfter::In(wait)) = &mut decision.retry_after
            {
                *wait = CONCURRENCY_RETRY.min(*wait);
            }
            decision.reset_after = answer.owners_limit().reset_without_leases(&decision);
            answer.outcome = Outcome::Decided(decision);
            answer.source = source;
            refused |= answer.violated();
        }
        if admitted == refused {
            self.show_as_shadow(admitted);
        }
    }

    /// In an admitted request, an enforced demand without a grant has hit the key limit.
    fn mark_uncharged(&mut self, admitted: bool) {
        for index in 0..self.answer_positions.len() {
            let is_check = admitted && !self.answer_positions[index].is_peek();
            let answer = self.answer_mut(index);
            let nothing =
                matches!(answer.outcome, Outcome::Decided(Decision { allowed: true, granted: 0, .. }));
            if is_check && nothing && !answer.rule.shadow {
                answer.set_at_key_bound();
            }
        }
    }

    fn show_as_shadow(&mut self, shadow: bool) {
        for index in 0..self.answer_positions.len() {
            let answer = self.answer_mut(index);
            if answer.refused() {
                answer.rule = Arc::new(Rule { shadow, ..Rule::clone(&answer.rule) });
            }
        }
    }

    fn answer(&self, index: usize) -> &RuleAnswer {
        self.answer_at(self.answer_positions[index])
    }

    fn answer_mut(&mut self, index: usize) -> &mut RuleAnswer {
        self.answer_at_mut(self.answer_positions[index])
    }

    fn answer_at(&self, position: AnswerPosition) -> &RuleAnswer {
        &self.descriptors[position.descriptor].matched[position.match_index]
    }

    fn answer_at_mut(&mut self, position: AnswerPosition) -> &mut RuleAnswer {
        &mut self.descriptors[position.descriptor].matched[position.match_index]
    }

    pub(crate) fn into_answer(mut self) -> Answer {
        self.show_what_stays_charged();
        self.answer_shared_demands();
        let degraded = self.answers().any(|(_, answer)| answer.degraded());
        for (position, blocked) in mem::take(&mut self.blocked) {
            *self.answer_at_mut(position) = blocked;
        }
        // A `best_effort` counter may have refilled since it refused, but the other limits were not charged.
        let verdict = if self.refused { Verdict::OverLimit } else { Verdict::Allowed };
        let answer =
            Answer { verdict, descriptors: self.descriptors, degraded, rules_version: self.rules_version };
        // Over the limit takes precedence over unavailable.
        let verdict = answer.violated().fold(verdict, |verdict, violated| match violated.outcome {
            Outcome::Unavailable if verdict != Verdict::OverLimit => Verdict::Unavailable,
            Outcome::Unavailable | Outcome::Decided(_) | Outcome::Unidentified => Verdict::OverLimit,
        });
        Answer { verdict, ..answer }
    }
}
