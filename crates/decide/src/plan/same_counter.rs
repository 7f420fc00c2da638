//! Plans the descriptors of one request that reach the same counter.

use std::cmp::Reverse;

use leasehold_limit::rules::Matched;
use leasehold_limit::{Limit, Operation};
use leasehold_model::Key;

use super::{AnswerPosition, Plan, Planner};
use crate::Hits;

impl Planner<'_> {
    /// The earlier demand on the same counter whose outcome a match repeats, so that it needs none of its own.
    pub(super) fn earlier_demand_to_repeat(
        &self,
        plan: &Plan,
        Matched { rule, limit, .. }: &Matched,
        key: Key,
        position: AnswerPosition,
    ) -> Option<AnswerPosition> {
        // envoyproxy/ratelimit counts every descriptor.
        if rule.ratelimit().is_some() {
            return None;
        }
        let counts_once_per_request = |position: &AnswerPosition| {
            rule.is_concurrency() || self.options.hits(position.descriptor) == Some(Hits::OfRequest)
        };
        let mut planned =
            plan.demands.iter().zip(&plan.answer_positions).filter(|(demand, _)| demand.key == key);
        let earlier = if position.peek && !rule.is_concurrency() {
            // A peek behind the request's own charge would miss the token that this takes.
            planned.next_back().filter(|(demand, last)| {
                !demand.operation(&plan.limits).is_unconditional() && plan.answer_at(**last).limit == *limit
            })
        } else {
            planned.find(|(_, first)| {
                counts_once_per_request(&position)
                    && counts_once_per_request(first)
                    && (position.peek || !first.peek)
            })
        };
        earlier.map(|(_, earlier)| *earlier)
    }

    /// The request's own hit counts once per counter. If its descriptors send several limits for one, the lowest applies.
    pub(super) fn use_lowest_sent_limits(&self, matches: &mut [Vec<Matched>]) {
        let is_requests_hit = |descriptor: usize| self.options.hits(descriptor) == Some(Hits::OfRequest);
        let of_requests_hit =
            matches.iter_mut().enumerate().filter(|(descriptor, _)| is_requests_hit(*descriptor));
        let mut counted: Vec<_> = of_requests_hit
            .flat_map(|(_, matches)| matches)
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
    /// The sum of a check's `cost` and the earlier ones on its counter, if that exceeds the limit. Asking for the sum gets the
    /// refusal of one such cost, which has no retry time and starts no lockout.
    pub(super) fn total_if_it_never_fits(
        &self,
        key: Key,
        operation: Operation,
        cost: u64,
        limit: &Limit,
    ) -> Option<u64> {
        let earlier = self
            .demands
            .iter()
            .filter(|demand| demand.key == key && demand.operation(&self.limits) == operation);
        let total = earlier.fold(cost, |total, demand| total.saturating_add(demand.ask.max));
        let is_check = cost > 0 && matches!(operation, Operation::Check | Operation::CheckWithin(_));
        (is_check && total > limit.cap()).then_some(total)
    }
}
