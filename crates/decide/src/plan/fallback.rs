//! Decides the demands of a plan whose owners are unreachable, from fallback reserves and local
//! `best_effort` counters.
//!
//! A `Plan` holds the demands of one request, and their outcomes so far.

use std::collections::BTreeMap;

use leasehold_limit::check::{Outcome, Request, RuleAnswer, Source};
use leasehold_limit::late::WhenLate;
use leasehold_limit::rules::{OnUnavailable, Rule, RuleBook};
use leasehold_limit::{Decision, Operation, RetryAfter, TokenRequest};
use leasehold_model::{Key, Nanos, Stamp};
use leasehold_shard::{Acquire, Demand, LimitSpec};

use super::{AnswerPosition, InlineVec, Plan};
use crate::Proposal;
use crate::best_effort::{BestEffortCounters, BestEffortDemand};

/// The counter has room already, so this only has to outlast a rollback.
const OUTDATED_REFUSAL_RETRY: Nanos = Nanos::from_millis(100);

impl Plan {
    /// Keeps the demands on the counters that `keep` selects. The outcomes of the others stay as they are.
    pub(crate) fn retain(&mut self, keep: impl Fn(&Key) -> bool) {
        let mut demands = self.demands.iter();
        self.answer_positions.retain(|_| demands.next().is_some_and(|demand| keep(&demand.key)));
        self.demands.retain(|demand| keep(&demand.key));
    }

    /// Binds the request's id to the present demands, whichever of them are sent in the end.
    pub(crate) fn bind_id(&mut self) {
        let mut whole = self.clone();
        whole.add_holds();
        self.part_of = Some(whole.as_preview().digest(&whole.limits));
    }

    /// Its reports and refunds, without refunds of checks under rules that do not fail open. No check is charged in an outage,
    /// so those would credit earlier usage and let a key exceed its limit.
    pub(crate) fn usage_to_send_in_outage(&self) -> impl Iterator<Item = &Demand> {
        let demands = self.demands.iter().zip(&self.answer_positions).filter(|(demand, position)| {
            let (operation, rule) = (demand.operation(&self.limits), &self.answer_at(**position).rule);
            let follows_lost_check = operation == Operation::Refund
                && self.step.is_none()
                && !rule.post_paid()
                && !passes_in_outage(rule);
            operation.is_report_or_refund() && !follows_lost_check
        });
        demands.map(|(demand, _)| demand)
    }

    /// A proposal of only [that usage](Self::usage_to_send_in_outage), if it has any.
    pub(crate) fn reports(&self) -> Option<Proposal> {
        let demands: InlineVec<_> = self.usage_to_send_in_outage().copied().collect();
        (!demands.is_empty()).then(|| Self { demands, ..self.clone() }.take_proposal(None))
    }

    /// Takes over the outcomes of the demands of `other`, another plan of the same request.
    pub(crate) fn copy_outcomes_from(&mut self, other: &Self) {
        for &position in &other.answer_positions {
            self.answer_at_mut(position).clone_from(other.answer_at(position));
        }
    }

    /// Whether any limit refuses the request if its owner is late.
    pub(crate) fn fails_closed(&self) -> bool {
        self.limits.iter().any(|spec| spec.limit.when_late() == WhenLate::RollBack)
    }

    /// For a request that a limit has refused: the undecided limits that fail closed are not to blame.
    pub(crate) fn skip_undecided(&mut self) {
        for answer in self.descriptors.iter_mut().flat_map(|descriptor| &mut descriptor.matched) {
            if answer.outcome == Outcome::Unavailable && answer.refused() {
                answer.outcome = Outcome::Decided(Decision::NOT_EVALUATED);
            }
        }
    }

    /// A copy for a dry run on reserves, whose demands also ask for the `costs` of their counters.
    pub(crate) fn with_added_costs(&self, costs: &BTreeMap<Key, u64>) -> Self {
        let mut plan = self.clone();
        for demand in &mut plan.demands {
            let cost = demand.ask.max.saturating_add(costs.get(&demand.key).copied().unwrap_or(0));
            demand.ask = TokenRequest::exactly(cost);
        }
        plan
    }

    /// Whether any demand may have a fallback reserve.
    pub(crate) fn has_reserve(&self) -> bool {
        self.answer_positions.iter().any(|&position| self.answer_at(position).rule.has_reserve_or_overshoot())
    }

    /// The demands on fallback reserves. Those serve checks only, so reports and refunds are peeks.
    pub(crate) fn as_reserve_demands(&self) -> Acquire {
        let mut acquire = self.as_preview();
        for demand in &mut acquire.demands {
            if demand.operation(&self.limits).is_unconditional() {
                demand.ask = TokenRequest::PEEK;
            }
        }
        acquire
    }

    /// The limits of [`Self::as_reserve_demands`], each with the [version of its reserve](RuleBook::reserve_version).
    pub(crate) fn reserve_limits(&self, book: &RuleBook, request: &Request<'_>) -> Vec<LimitSpec> {
        let mut limits = self.limits.to_vec();
        for (index, spec) in (0..).zip(&mut limits) {
            let own =
                self.demands.iter().zip(&self.answer_positions).filter(|(demand, _)| demand.limit == index);
            let versions = own.map(|(_, &position)| {
                let attributes = &request.descriptors[position.descriptor].attributes;
                book.reserve_version(&self.answer_at(position).rule, attributes)
            });
            spec.version = versions.max().unwrap_or(spec.version);
        }
        limits
    }

    /// Records the decisions of fallback reserves, one entry per demand.
    pub(crate) fn record_reserve_decisions(&mut self, decisions: &[Option<Decision>]) {
        for (index, decision) in decisions.iter().enumerate().take(self.answer_positions.len()) {
            let answer = self.answer_mut(index);
            // A reserve that was only previewed must not keep a `best_effort` counter from refusing.
            if let Some(decision) = decision
                && answer.rule.has_reserve_or_overshoot()
                && !(answer.rule.best_effort() && decision.allowed && decision.granted == 0)
            {
                fall_back(answer, *decision);
            }
        }
    }

    pub(crate) fn has_best_effort(&self) -> bool {
        !self.best_effort_demands.is_empty()
    }

    /// The counters of the reports and refunds under `best_effort` rules.
    pub(crate) fn keys_with_best_effort_usage(&self) -> impl Iterator<Item = Key> {
        let demands = self.demands.iter().zip(&self.answer_positions).filter(|(demand, position)| {
            demand.operation(&self.limits).is_report_or_refund()
                && self.answer_at(**position).rule.best_effort()
        });
        demands.map(|(demand, _)| demand.key)
    }

    /// Whether an enforced demand is undecided and has no local counter either.
    pub(crate) fn has_unrecorded_demand(&self) -> bool {
        let undecided =
            |answer: &RuleAnswer| answer.degraded() && !answer.rule.shadow && !answer.rule.best_effort();
        self.answers().any(|(_, answer)| undecided(answer))
    }

    /// A local counter that would refuse the demands that are left in the plan, beside the `pending` costs of others.
    pub(crate) fn best_effort_refusal<'a>(
        &'a self,
        counters: &BestEffortCounters,
        pending: &BTreeMap<Key, u64>,
        now: Stamp,
    ) -> Option<(Key, Decision)> {
        let with_pending = |(position, local): &'a (AnswerPosition, BestEffortDemand)| {
            let index = self.answer_positions.iter().position(|left| left == position)?;
            Some((
                local,
                self.demands.get(index).and_then(|demand| pending.get(&demand.key)).copied().unwrap_or(0),
            ))
        };
        counters
            .first_refusal(&self.best_effort_demands.iter().filter_map(with_pending).collect::<Vec<_>>(), now)
    }

    /// Records a [refusal](Self::best_effort_refusal) for pending costs that were not charged after all.
    pub(crate) fn record_outdated_refusal(&mut self, key: Key, refusal: Decision) {
        if let Some(&(position, _)) = self.best_effort_demands.iter().find(|(_, demand)| demand.key == key) {
            let retry_after = Some(RetryAfter::In(OUTDATED_REFUSAL_RETRY));
            fall_back(self.answer_at_mut(position), Decision { remaining: 0, retry_after, ..refusal });
        }
    }

    /// Decides the undecided `best_effort` demands by local counters, and records there what the others were charged.
    pub(crate) fn decide_best_effort(&mut self, counters: &BestEffortCounters, started: Stamp, now: Stamp) {
        let demands = std::mem::take(&mut self.best_effort_demands);
        let (mut positions, mut undecided): (Vec<AnswerPosition>, Vec<&BestEffortDemand>) =
            Default::default();
        for (position, demand) in &demands {
            let answer = self.answer_at(*position);
            if answer.outcome == Outcome::Unavailable {
                positions.push(*position);
                undecided.push(demand);
            } else if let Some(decision) = answer.decision() {
                counters.record(demand, decision, started, now);
            }
        }
        if !undecided.is_empty() {
            let decisions = counters.decide(&undecided, self.is_admitted(), now);
            for (position, decision) in positions.into_iter().zip(decisions) {
                fall_back(self.answer_at_mut(position), decision);
            }
        }
        for (last, demand) in demands.iter().filter(|(last, _)| last.hold.is_some()) {
            let answer = self.answer_at(*last);
            let is_charged = answer.decision().is_some_and(|decision| decision.granted > 0);
            for AnswerPosition { cost, hold, .. } in self.matches_with(*last).filter(|_| is_charged) {
                if let Some(hold) = hold {
                    let estimate = BestEffortDemand { cost, ..demand.clone() };
                    counters.reserved(estimate, hold.get(), answer.degraded(), now);
                }
            }
        }
    }
}

const fn fall_back(answer: &mut RuleAnswer, decision: Decision) {
    answer.outcome = Outcome::Decided(decision);
    answer.source = Source::Fallback;
}

/// Under a ratelimit file without a failure mode, the call fails.
fn passes_in_outage(rule: &Rule) -> bool {
    rule.shadow
        || (rule.on_unavailable == OnUnavailable::Allow
            && rule.ratelimit().is_none_or(|settings| settings.declares_failure_mode()))
}
