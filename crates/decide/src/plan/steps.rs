//! The parts of a plan that are particular to Envoy's two [steps](Step). The first is a *dry run*.

use std::collections::BTreeMap;

use leasehold_limit::check::{Outcome, Request};
use leasehold_limit::{Decision, Operation, RetryAfter, TokenRequest};
use leasehold_shard::Acquire;

use super::Plan;
use crate::Step;

impl Plan {
    pub(crate) fn is_dry_run(&self) -> bool {
        self.step == Some(Step::Check)
    }

    pub(crate) fn is_consumption(&self) -> bool {
        self.step == Some(Step::Consume)
    }

    pub(crate) fn undo_grants(&mut self) {
        for (demand, position) in self.demands.iter().zip(&self.answer_positions) {
            let answer = &mut self.descriptors[position.descriptor].matched[position.match_index];
            if let (Outcome::Decided(decision), Some(spec)) = (&mut answer.outcome, demand.spec(&self.limits))
            {
                *decision = spec.limit.without_grant(*decision);
            }
        }
    }

    /// The indices of the hits whose trials found no room for a new counter. As in an ordinary call, there are none if any
    /// hits exceed their limit.
    pub(crate) fn hits_without_room(&self, peeks: &[Decision], trials: &[Decision]) -> Vec<usize> {
        let cost = |index: usize| self.answer_positions[index].cost;
        let enforced = (0..peeks.len().min(trials.len()))
            .filter(|&index| !self.demands[index].shadow && peeks[index] != Decision::NOT_EVALUATED);
        if enforced.clone().any(|index| peeks[index].remaining < cost(index)) {
            return Vec::new();
        }
        enforced
            .filter(|&index| cost(index) > 0 && trials[index].allowed && trials[index].granted == 0)
            .collect()
    }

    /// Refuses the hits that exceed what a dry run's peeks found left of a ratelimit file's limits. As in envoyproxy/ratelimit,
    /// each descriptor is judged by itself.
    pub(crate) fn refuse_excess_hits(&mut self, request: &Request<'_>) {
        for (sent, answer) in request.descriptors.iter().zip(&mut self.descriptors) {
            for limit in answer.matched.iter_mut().filter(|limit| limit.rule.ratelimit().is_some()) {
                if let Some(&left) =
                    limit.decision().filter(|left| left.allowed && left.remaining < sent.cost)
                {
                    let fits_later = sent.cost <= limit.limit.cap();
                    let retry_after =
                        Some(if fits_later { RetryAfter::In(left.reset_after) } else { RetryAfter::Never });
                    limit.outcome = Outcome::Decided(Decision { allowed: false, retry_after, ..left });
                }
            }
        }
    }

    /// Makes each report take its cost from its fallback reserve, or else what its peek found there. No check has done so.
    pub(crate) fn take_what_is_left(&self, on_reserves: &mut Acquire, peeks: &[Option<Decision>]) {
        let mut left = BTreeMap::new();
        for ((demand, planned), peek) in on_reserves.demands.iter_mut().zip(&self.demands).zip(peeks) {
            if let Some(peek) = peek.filter(|_| planned.operation(&self.limits) == Operation::Report) {
                let left = left.entry(demand.key).or_insert(peek.remaining);
                demand.ask = TokenRequest::exactly(planned.ask.max.min(*left));
                *left -= demand.ask.max;
            }
            // One empty reserve must not spare the others.
            demand.shadow = true;
        }
    }
}
