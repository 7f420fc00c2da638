//! Sends a burst first to the part with the least *room*: the number of such requests that it admits.
//!
//! The other parts then get only what they have room for. In any other order, the requests that are going to be refused would
//! hold a shared limit's tokens until their rollbacks, and other callers would be refused. Under a strict limit a single large
//! request is a burst too, because its claim outlasts a rollback.
//!
//! Invariant: only a part that is known to have more room is moved back. Shapers have [their own order](super::shapers).

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{FutureExt as _, join_all};
use leasehold_limit::{Limit, Operation, TokenRequest};
use leasehold_model::Key;
use leasehold_shard::{Acquire, Demand, Reply};

use super::{MultiShardAcquire, Part};
use crate::Host;
use crate::spread::bursts::{BurstGuard, Preview};
use crate::spread::split::{SCARCE_BELOW, is_scarce};
use crate::time::timeout_at;

/// A counter has a burst while requests of this total weight are in flight. The least weight is 1.
const BURST_WEIGHT: u64 = 4;
/// This fraction (1/n) of a limit weighs as much as a burst.
const BURST_DIVISOR: u64 = 16;
/// The nodes that a burst is expected to reach. Each sends its first requests in the usual order.
const NODES: u64 = 3;
const PREVIEW_TIMEOUT: Duration = Duration::from_millis(100);

/// The tokens that the previewed counters have left.
pub(super) type Remaining = BTreeMap<Key, u64>;

impl<'a, H: Host> MultiShardAcquire<'a, H> {
    /// `None` if the order does not matter or may not change, or if a preview would take too long.
    pub(super) fn join_bursts(&self) -> Option<BurstGuard<'a>> {
        let may_reorder = self.parts.len() > 1
            && self.batch.limits.iter().all(|spec| !spec.limit.has_owner_region())
            && self.supports_binding;
        let weights =
            self.parts.iter().flat_map(charges).map(|(demand, limit)| (demand.key, weight(demand, limit)));
        may_reorder.then(|| self.router.0.bursts.join(weights))
    }

    /// The first part that has a burst, if a later one is contested too.
    pub(super) fn first_with_burst(&self, bursts: &BurstGuard<'_>) -> Option<usize> {
        let has_burst = |part| {
            charges(part).any(|(demand, _)| bursts.weight_ahead(demand.key) >= BURST_WEIGHT)
                || claims_much(part)
        };
        let first = self.parts.iter().position(has_burst)?;
        let mut later = self.parts[first + 1..].iter().flat_map(charges);
        later.any(self.is_contested(bursts)).then_some(first)
    }

    /// Tells whether the room of a counter is worth a preview: other requests may take it, or a claim is at stake.
    fn is_contested(&self, bursts: &BurstGuard<'_>) -> impl Fn((&Demand, &Limit)) -> bool {
        let risks_claim = self.parts.iter().rev().skip(1).any(claims_much);
        move |(demand, _)| risks_claim || bursts.weight_ahead(demand.key) > 0
    }

    /// Reorders the parts from `first` on.
    pub(super) async fn put_scarcest_first(&mut self, first: usize, bursts: &BurstGuard<'_>) {
        self.remaining = self.preview_contested_counters(first, bursts).await;
        let (parts, remaining) = (&mut self.parts[first..], &self.remaining);
        let rooms: Vec<_> = parts
            .iter()
            .take_while(|part| !part.has_enforced_shaper())
            .map(|part| room(part, remaining))
            .collect();
        let weight = charges(&parts[0]).map(|(demand, limit)| weight(demand, limit)).max().unwrap_or(1);
        let Some(index) = scarcest(&rooms, NODES * BURST_WEIGHT.div_ceil(weight)) else { return };
        let scarcest = parts[index].id();
        parts[..=index].sort_by_key(|part| part.id() != scarcest && room(part, remaining).is_some());
        if rooms.iter().flatten().filter(|&&room| room < SCARCE_BELOW).count() > 1 {
            self.goes_alone = Some(scarcest);
        }
    }

    /// Whether every other part is unlikely to refuse what this one admits. Each node may have sent them as many requests before.
    pub(super) fn has_far_less_room(&self, index: usize) -> bool {
        let Some(least) = room(&self.parts[index], &self.remaining) else { return false };
        let is_ample = |part| charges(part).all(|(demand, limit)| !is_scarce(limit, demand));
        let mut others = self.parts[..index].iter().chain(&self.parts[index + 1..]);
        let needed = least.saturating_mul(NODES + 1);
        others.all(|part| room(part, &self.remaining).map_or_else(|| is_ample(part), |room| room > needed))
    }

    async fn preview_contested_counters(&self, first: usize, bursts: &BurstGuard<'_>) -> Remaining {
        let (host, mut previews) = (self.router.host(), Vec::new());
        let is_contested = self.is_contested(bursts);
        for part in &self.parts[first..] {
            for (demand, _) in charges(part).filter(|&charge| is_contested(charge)) {
                let preview = bursts.preview(demand.key, host.now(), || self.read_remaining(part, demand));
                previews.push(preview.map(|tokens| Some((demand.key, tokens?))));
            }
        }
        let previewed = timeout_at(host, self.quarter_of_time_left(), join_all(previews)).await;
        previewed.unwrap_or_default().into_iter().flatten().collect()
    }

    fn read_remaining(&self, part: &Part, demand: &Demand) -> Preview {
        let (router, shard, limits) = (self.router.clone(), part.shard, part.limits.clone());
        let peek =
            Acquire { demands: vec![Demand { ask: TokenRequest::PEEK, ..*demand }], ..Acquire::default() };
        Box::pin(async move {
            let reply =
                router.preview_once(shard, &limits, &peek, router.host().now() + PREVIEW_TIMEOUT).await;
            let Ok(Reply::Acquired(acquired)) = reply else { return None };
            Some(acquired.decisions.first()?.remaining)
        })
    }
}

/// The demands that take tokens and can refuse the request. A part with a refund has none, because it must stay last.
pub(super) fn charges(part: &Part) -> impl Iterator<Item = (&Demand, &Limit)> {
    let refunds = part.limits.iter().any(|spec| spec.limit.operation() == Operation::Refund);
    let taking = part.enforced_counters().filter(move |(demand, _)| !refunds && !demand.ask.is_peek());
    taking.filter(|(_, limit)| {
        matches!(limit.operation(), Operation::Check | Operation::CheckWithin(_) | Operation::Overdraw)
    })
}

/// Whether the part may claim as much of a strict limit from other regions as a burst takes.
fn claims_much(part: &Part) -> bool {
    charges(part).any(|(demand, limit)| limit.is_strict() && weight(demand, limit) == BURST_WEIGHT)
}

fn weight(demand: &Demand, limit: &Limit) -> u64 {
    (demand.ask.max.saturating_mul(BURST_WEIGHT * BURST_DIVISOR) / limit.cap().max(1)).clamp(1, BURST_WEIGHT)
}

/// `None` if none of its counters was previewed.
fn room(part: &Part, remaining: &Remaining) -> Option<u64> {
    let rooms = charges(part).filter_map(|(demand, limit)| {
        let (&tokens, cost) = (remaining.get(&demand.key)?, demand.ask.max.max(1));
        Some(if limit.operation() == Operation::Overdraw { tokens.div_ceil(cost) } else { tokens / cost })
    });
    rooms.min()
}

/// The first part that has about the least room. One that is moved back must also have room for the `unordered` requests that
/// may be queued there. Otherwise requests in different orders could each take the last tokens of one limit, and all be refused.
fn scarcest(rooms: &[Option<u64>], unordered: u64) -> Option<usize> {
    let least = *rooms.iter().flatten().min()?;
    let margin = if least == 0 { 1 } else { unordered };
    rooms.iter().position(|room| room.is_some_and(|room| room - least < margin))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_overtakes_only_those_with_clearly_more_room() {
        assert_eq!(scarcest(&[Some(8), None, Some(5), Some(6)], 3), Some(2));
        assert_eq!(scarcest(&[Some(60), Some(7), Some(5)], 3), Some(1));
        assert_eq!(scarcest(&[Some(1), Some(0)], 3), Some(1));
        assert_eq!(scarcest(&[Some(5), Some(5)], 3), Some(0));
        assert_eq!(scarcest(&[None, None], 3), None);
    }
}
