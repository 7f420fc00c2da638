//! Turns a plan into a reservation. Each reserved counter gets a *hold*, a one-token counter that
//! marks the reservation as open.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use leasehold_limit::check::{Answer, Source};
use leasehold_limit::late::WhenLate;
use leasehold_limit::rules::{OnUnavailable, Rule, Scope};
use leasehold_limit::{Decision, TokenRequest};
use leasehold_model::Nanos;
use leasehold_shard::{Demand, hold_key};

use super::{AnswerPosition, Plan, Planner};
use crate::reservation::{Kind, ReservedCounter};
use crate::{LeaseSettings, Region};

impl Plan {
    pub(crate) fn has_holds(&self) -> bool {
        self.answer_positions.iter().any(|position| position.hold.is_some())
    }

    /// What becomes of the proposal if it is late. That will have the holds too, under which a longer timeout is short.
    pub(crate) fn when_late(&self, timeout: Duration) -> WhenLate {
        let hold = self.limits.first().filter(|_| self.has_holds()).map(|spec| spec.hold(Nanos::ZERO));
        WhenLate::of(self.limits.iter().chain(&hold).map(|spec| &spec.limit), timeout)
    }

    /// Each match that is reserved, with the index of its demand and the number that derives its hold's key.
    fn holds(&self) -> impl Iterator<Item = (usize, AnswerPosition, NonZeroU64)> {
        let reserved = self.answer_positions.iter().enumerate().filter(|(_, last)| last.hold.is_some());
        reserved.flat_map(|(index, &last)| {
            self.matches_with(last).filter_map(move |position| Some((index, position, position.hold?)))
        })
    }

    /// Appends the demands that create the holds. The answer does not show them.
    pub(super) fn add_holds(&mut self) {
        for (index, _, hold) in self.holds().collect::<Vec<_>>() {
            let (demand, rule) = (self.demands[index], &self.answer(index).rule);
            let hold_spec =
                demand.spec(&self.limits).expect("a planned demand has a limit").hold(rule.reservation_ttl());
            let terms = LeaseSettings {
                on_unavailable: rule.on_unavailable,
                ..LeaseSettings::owner_only(rule.scope)
            };
            let limit = self.limit_index(hold_spec, terms);
            self.demands.push(Demand {
                key: hold_key(demand.key, hold.get()),
                limit,
                ask: TokenRequest::exactly(1),
                ..demand
            });
        }
    }

    /// Whether the hold of an enforced rule has refused, given the decisions of all demands.
    pub(crate) fn is_refused_by_hold(&self, decisions: &[Decision]) -> bool {
        let mut holds = self.holds().zip(decisions.iter().skip(self.demands_without_holds()));
        holds.any(|((index, ..), hold)| !hold.allowed && !self.answer(index).rule.shadow)
    }

    /// The number of demands that the answer shows.
    pub(crate) fn demands_without_holds(&self) -> usize {
        self.answer_positions.len()
    }

    /// Refuses a reservation at the key bound. Failing open would let unsettled reservations switch their limits off.
    pub(crate) fn refuse_at_key_bound(&mut self) {
        for index in 0..self.answer_positions.len() {
            let answer = self.answer_mut(index);
            answer.set_at_key_bound();
            answer.rule = Arc::new(Rule { on_unavailable: OnUnavailable::Deny, ..Rule::clone(&answer.rule) });
        }
        self.best_effort_demands.clear();
    }

    /// What the request reserved of each counter. Call it on a rebuilt plan: getting `answer` consumed the demands.
    pub(crate) fn reserved_parts(&self, answer: &Answer, planner: &Planner<'_>) -> Vec<ReservedCounter> {
        let parts = self.holds().filter_map(|(index, position, hold)| {
            let demand = &self.demands[index];
            let limit = &demand.spec(&self.limits)?.limit;
            // Of several matches on one counter, the last shows how their demand left it.
            let last = self.answer_positions[index];
            let matched = &answer.descriptors[last.descriptor].matched[last.match_index];
            // Without the owner's reply, the hold tells whether the counter was charged.
            // A request that fails closed is only previewed, which says nothing of its earlier attempts.
            let is_previewed = answer.degraded && !answer.is_allowed();
            let decision = matched.decision().filter(|_| matched.source == Source::Owner && !is_previewed);
            if decision.is_some_and(|decision| decision.granted == 0) {
                return None;
            }
            let kind = if matched.rule.is_concurrency() {
                if matched.rule.shadow { Kind::ShadowSlot } else { Kind::Slot }
            } else {
                Kind::Tokens
            };
            let usage_after = decision
                .map_or(0, |decision| limit.usage_after(decision))
                .saturating_sub(self.cost_after(index, position))
                .max(position.cost);
            let rule_key = || {
                let matches = planner.matching(position.descriptor);
                let key = matches.iter().find(|one| one.rule.name == matched.rule.name)?.key?;
                Rule::of_key(&matched.rule, key).filter(|own| own.limit == matched.limit)?.key
            };
            Some(ReservedCounter {
                rule: Arc::clone(&matched.rule.name),
                kind,
                is_late: decision.is_none(),
                key: demand.key,
                rule_key: (kind == Kind::Tokens).then(rule_key).flatten(),
                hold: hold.get(),
                reserved: position.cost,
                usage_after,
                region: (matched.rule.scope == Scope::Region).then(|| planner.region.map_or(0, Region::id)),
                // Settling brings its own operation, so keep only what a counter stores of its limit.
                limit: limit.stored(),
            })
        });
        parts.collect()
    }
}
