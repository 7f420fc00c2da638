//! Plans the descriptors of one request that reach the same counter.
//!
//! Their costs are decided as one demand under one limit, so that its retry time, turn and lockout are those of the sum.
//! Each descriptor still shows what was left after its own cost.

use std::cmp::Reverse;
use std::mem;

use leasehold_limit::check::{Outcome, RuleAnswer};
use leasehold_limit::rules::{Matched, Rule};
use leasehold_limit::{Decision, TokenRequest};
use leasehold_model::Nanos;
use leasehold_shard::{Demand, LimitSpec};

use super::build::overdraft_max;
use super::{AnswerPosition, Effect, Plan, Planner};
use crate::Hits;

/// The outcome of a match that will take its own from a later or earlier one.
const NO_DEMAND: Outcome = Outcome::Decided(Decision::NOT_EVALUATED);

/// A demand that stands for several matches.
#[derive(Clone, Debug)]
pub(super) struct SharedDemand {
    /// The last match that added to its cost, which gets the outcome.
    last: AnswerPosition,
    cost: u64,
    others: Vec<Part>,
}

/// One of the other matches of a [`SharedDemand`].
#[derive(Clone, Copy, Debug)]
struct Part {
    position: AnswerPosition,
    /// Its cost and those before it.
    total: u64,
}

impl Planner<'_> {
    /// Makes the match at `position` part of the last demand on its counter, in place of its own `demand`, if it can be.
    /// Returns the outcome that it then has for now.
    pub(super) fn join_earlier_demand(
        &self,
        plan: &mut Plan,
        Matched { rule, limit, .. }: &Matched,
        demand: &Demand,
        position: AnswerPosition,
    ) -> Option<Outcome> {
        let on_counter = || (0..plan.demands.len()).filter(|&index| plan.demands[index].key == demand.key);
        // envoyproxy/ratelimit counts every descriptor by itself.
        let last = on_counter().next_back().filter(|_| rule.ratelimit().is_none())?;
        let counts_once = |one: &AnswerPosition| {
            rule.is_concurrency() || self.options.hits(one.descriptor) == Some(Hits::OfRequest)
        };
        let counted = on_counter().filter(|_| counts_once(&position)).find_map(|index| {
            let mut parts = plan.parts(index);
            let same =
                parts.find(|part| counts_once(&part.position) && part.position.cost == position.cost)?;
            Some((index, same.total))
        });
        let (earlier, previous) = (plan.demands[last], plan.answer_positions[last]);
        let is_conditional = !earlier.operation(&plan.limits).is_unconditional();
        // A peek behind the request's own charge would miss the token that this takes.
        let is_same_question =
            position.is_peek() && is_conditional && plan.answer_at(previous).limit == *limit;
        let peeked = is_same_question.then_some((last, earlier.ask.max));
        if let Some((index, total)) = counted.or(peeked) {
            let part = Part { position: AnswerPosition { hold: None, ..position }, total };
            plan.share(index).others.push(part);
            return Some(NO_DEMAND);
        }
        let total = earlier.ask.max.saturating_add(position.cost);
        let overdraws_too_far =
            |spec: &LimitSpec| position.may_overdraw(rule) && total > overdraft_max(&spec.limit);
        if !(is_conditional || previous.effect == Effect::Usage)
            || previous.is_peek()
            || earlier.limit != demand.limit
            || demand.spec(&plan.limits).is_some_and(overdraws_too_far)
        {
            return None;
        }
        let shared = plan.share(last);
        shared.others.push(Part { position: previous, total: earlier.ask.max });
        (shared.last, shared.cost) = (position, total);
        (plan.demands[last].ask, plan.answer_positions[last]) = (TokenRequest::exactly(total), position);
        plan.answer_at_mut(previous).outcome = NO_DEMAND;
        for (at, local) in plan.best_effort_demands.iter_mut().filter(|(at, _)| *at == previous) {
            (*at, local.cost) = (position, total);
        }
        Some(Outcome::Unavailable)
    }

    /// If descriptors send several limits for one counter, the lowest applies. A post-paid rule's usage and peeks keep their own:
    /// its counter would store the lower one, and could lose usage.
    pub(super) fn use_lowest_sent_limits(&self, matches: &mut [Vec<Matched>]) {
        let of_descriptors = matches.iter_mut().enumerate().flat_map(|(descriptor, matches)| {
            let is_requests_hit = self.options.hits(descriptor) == Some(Hits::OfRequest);
            matches.iter_mut().filter(move |matched| is_requests_hit || !matched.rule.post_paid())
        });
        let mut counted: Vec<_> = of_descriptors
            .filter(|matched| matched.key.is_some() && matched.rule.ratelimit().is_none())
            .collect();
        counted.sort_by_key(|matched| (matched.key, matched.limit.cap(), Reverse(matched.limit.period())));
        for on_one_counter in counted.chunk_by_mut(|one, other| one.key == other.key) {
            let lowest = on_one_counter[0].clone();
            on_one_counter.iter_mut().for_each(|matched| Matched::clone_from(matched, &lowest));
        }
    }
}

impl Plan {
    /// The matches of the demand whose outcome goes to `last`.
    pub(super) fn matches_with(&self, last: AnswerPosition) -> impl Iterator<Item = AnswerPosition> {
        self.other_parts(last).iter().map(|part| part.position).chain([last])
    }

    /// Gives the other matches of each shared demand their outcomes.
    pub(super) fn answer_shared_demands(&mut self) {
        for SharedDemand { last, others, .. } in mem::take(&mut self.shared) {
            for part in others {
                *self.answer_at_mut(part.position) = part.answer(self.answer_at(last).clone());
            }
            if let Outcome::Decided(decision) = &mut self.answer_at_mut(last).outcome {
                decision.granted = decision.granted.min(last.cost);
            }
        }
    }

    /// What the matches behind the one at `position` add to the demand at `index`.
    pub(super) fn cost_after(&self, index: usize, position: AnswerPosition) -> u64 {
        let own = self.parts(index).find(|part| part.position == position);
        own.map_or(0, |part| self.demands[index].ask.max.saturating_sub(part.total))
    }

    /// The cost of the demand whose outcome goes to `last`.
    pub(super) fn cost_with(&self, last: AnswerPosition) -> u64 {
        self.shared.iter().find(|shared| shared.last == last).map_or(last.cost, |shared| shared.cost)
    }

    fn parts(&self, index: usize) -> impl Iterator<Item = Part> {
        let last = Part { position: self.answer_positions[index], total: self.demands[index].ask.max };
        self.other_parts(last.position).iter().copied().chain([last])
    }

    fn other_parts(&self, last: AnswerPosition) -> &[Part] {
        let shared = self.shared.iter().find(|shared| shared.last.indices() == last.indices());
        shared.map_or(&[], |shared| &shared.others)
    }

    fn share(&mut self, index: usize) -> &mut SharedDemand {
        let last = self.answer_positions[index];
        let at = self.shared.iter().position(|shared| shared.last == last).unwrap_or_else(|| {
            self.shared.push(SharedDemand { last, cost: last.cost, others: Vec::new() });
            self.shared.len() - 1
        });
        &mut self.shared[at]
    }
}

impl AnswerPosition {
    fn may_overdraw(self, rule: &Rule) -> bool {
        rule.post_paid() || self.effect == Effect::Usage
    }
}

impl Part {
    /// Its own answer, from that of the whole demand.
    fn answer(self, mut whole: RuleAnswer) -> RuleAnswer {
        if let Outcome::Decided(decision) = &mut whole.outcome {
            // A debt does not say what was left before it.
            if decision.remaining > 0 || !self.position.may_overdraw(&whole.rule) {
                let later_costs = decision.granted.saturating_sub(self.total);
                decision.remaining = decision.remaining.saturating_add(later_costs);
            }
            decision.granted = decision.granted.min(self.position.cost);
            if decision.remaining >= if self.position.is_peek() { 1 } else { self.total } {
                (decision.allowed, decision.retry_after) = (true, None);
            }
            if decision.remaining > 0 {
                decision.next_unit_after = Nanos::ZERO;
            }
        }
        whole
    }
}
