//! Calls that have usage or refunds beside their checks. Those count whatever the verdict is, so only the checks can be repeated.

use std::mem;

use leasehold_limit::check::{Outcome, RuleAnswer, Source};
use leasehold_limit::{Decision, Operation};
use leasehold_shard::may_pass_after_wait;

use super::Plan;

/// What a demand does to its counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// It charges only an admitted request, if any.
    Check,
    /// It charges a refused request too: a report, or the hit of a ratelimit file.
    Usage,
    Refund,
}

impl Effect {
    pub(super) fn of(operation: Operation, cost: u64) -> Self {
        if operation == Operation::Refund {
            Self::Refund
        } else if operation.is_unconditional() && cost > 0 {
            Self::Usage
        } else {
            Self::Check
        }
    }
}

impl Plan {
    /// Whether its usage is recorded, and its checks have lacked only tokens that a recall or a claim may bring. No authority has
    /// waited for those, because it would have had to repeat the usage.
    pub(crate) fn should_repeat_checks(&self) -> bool {
        let usage = || self.answer_positions.iter().filter(|position| position.effect != Effect::Check);
        let violated = || self.answers().map(|(_, answer)| answer).filter(|answer| answer.violated());
        usage().next().is_some()
            && !self.refused
            && usage().all(|&position| self.answer_at(position).decision().is_some_and(|usage| usage.allowed))
            && violated().next().is_some()
            && violated().all(|answer| answer.decision().is_some_and(may_pass_after_wait))
    }

    pub(crate) fn drop_usage(&mut self) {
        let mut each = self.answer_positions.iter();
        self.demands.retain(|_| each.next().is_some_and(|position| position.effect == Effect::Check));
        for position in mem::take(&mut self.answer_positions) {
            if position.effect == Effect::Check {
                self.answer_positions.push(position);
            } else {
                self.answer_at_mut(position).outcome = Outcome::Decided(Decision::NOT_EVALUATED);
            }
        }
        // A batch is also classified by its unused limits.
        for spec in self.limits.iter_mut().filter(|spec| spec.limit.operation().is_unconditional()) {
            spec.limit = spec.limit.clone().with_operation(Operation::Check);
        }
    }

    /// Takes the outcomes of the same request's plan [without usage](Self::drop_usage), unless one of them is unknown.
    pub(crate) fn adopt_checks(&mut self, checks: &Self) {
        let answers =
            || checks.answer_positions.iter().map(|&position| (position, checks.answer_at(position)));
        if answers().all(|(_, answer)| answer.outcome != Outcome::Unavailable || answer.rule.shadow) {
            answers().for_each(|(position, answer)| self.answer_at_mut(position).clone_from(answer));
        }
    }

    /// A shard shows no grants beside a refusal, but the retry time depends on those that stay.
    pub(super) fn show_what_stays_charged(&mut self) {
        if self.answer_positions.iter().all(|position| position.effect == Effect::Check) {
            return;
        }
        let is_admitted = self.is_admitted();
        for index in 0..self.answer_positions.len() {
            let position = self.answer_positions[index];
            let granted = match position.effect {
                Effect::Usage => self.cost_with(position),
                Effect::Refund if !is_admitted => 0,
                Effect::Refund | Effect::Check => continue,
            };
            // A fallback shows its own grants, and may only have been peeked at.
            if let RuleAnswer { outcome: Outcome::Decided(decision), source, .. } =
                self.answer_at_mut(position)
                && *source != Source::Fallback
                && decision.allowed
                && *decision != Decision::NOT_EVALUATED
            {
                decision.granted = granted;
            }
        }
    }
}
