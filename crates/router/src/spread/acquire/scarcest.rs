//! Sends a [burst](crate::spread::bursts) first to the part with the least *room*: the number of such requests that it admits.
//!
//! The other parts then get only what they have room for. In any other order, the requests that are going to be refused would
//! hold a shared limit's tokens until their rollbacks, and other callers would be refused.
//!
//! Invariant: this changes only the order of calls.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use leasehold_limit::{Limit, Operation, TokenRequest};
use leasehold_shard::{Acquire, Demand, Reply};

use super::{MultiShardAcquire, Part};
use crate::Host;
use crate::spread::bursts::{BurstGuard, Remaining};
use crate::spread::refusers::AMPLE_DIVISOR;
use crate::time::timeout_at;

/// A request is previewed behind others of this total weight. The least weight is 1.
const BURST_WEIGHT: u64 = 8;
/// A request weighs as much as a burst if it costs this fraction (1/n) of a limit that may have to be rolled back.
const BURST_DIVISOR: u64 = 32;
/// The nodes that a burst is expected to reach. Each sends its first requests in the usual order.
const NODES: u64 = 3;
const PREVIEW_TIMEOUT: Duration = Duration::from_millis(100);

impl<'a, H: Host> MultiShardAcquire<'a, H> {
    /// `None` if the order does not matter or may not change, or if a preview would take too long.
    pub(super) fn join_burst(&self) -> Option<BurstGuard<'a>> {
        let is_near = || self.batch.limits.iter().all(|spec| !spec.limit.has_owner_region());
        let keys = self.parts.iter().flat_map(charges).map(|(demand, _)| demand.key);
        let weight = weight(&self.parts).filter(|_| is_near() && self.router.supports_request_binding())?;
        Some(self.router.0.bursts.join(keys, weight))
    }

    pub(super) async fn put_scarcest_first(&mut self, burst: &BurstGuard<'_>) {
        let host = self.router.host();
        let preview = burst.preview(host.now(), || self.read_remaining());
        let Some(remaining) = timeout_at(host, self.quarter_of_time_left(), preview).await else { return };
        let rooms: Vec<_> = self.parts.iter().map(|part| room(part, &remaining)).collect();
        let unordered = NODES * BURST_WEIGHT.div_ceil(weight(&self.parts).unwrap_or(1));
        let first = self.parts.iter().position(|part| charges(part).next().is_some());
        let Some((first, scarcest)) = first.zip(scarcest(&rooms, unordered)) else { return };
        self.parts[first..=scarcest].rotate_right(1);
        if rooms.iter().flatten().filter(|&&room| room < AMPLE_DIVISOR).count() > 1 {
            self.goes_alone = Some(self.parts[first].id());
        }
    }

    fn read_remaining(&self) -> BoxFuture<'static, Remaining> {
        let (router, parts) = (self.router.clone(), self.parts.clone());
        let deadline = router.host().now() + PREVIEW_TIMEOUT;
        Box::pin(async move {
            let router = &router;
            let previews = parts.iter().map(|part| async move {
                let peeks = charges(part).map(|(demand, _)| Demand { ask: TokenRequest::PEEK, ..*demand });
                let peek = Acquire { demands: peeks.collect(), ..Acquire::default() };
                peek.demands.first()?;
                let reply = router.preview_once(part.shard, &part.limits, &peek, deadline).await;
                let Ok(Reply::Acquired(acquired)) = reply else { return None };
                Some(peek.demands.into_iter().zip(acquired.decisions))
            });
            let decided = join_all(previews).await.into_iter().flatten().flatten();
            Arc::new(decided.map(|(demand, decision)| (demand.key, decision.remaining)).collect())
        })
    }
}

pub(super) const fn needs_preview(burst: &BurstGuard<'_>) -> bool {
    burst.weight_ahead >= BURST_WEIGHT
}

/// The demands that take tokens and can refuse the request. A part with a refund has none, because it must stay last.
fn charges(part: &Part) -> impl Iterator<Item = (&Demand, &Limit)> {
    let refunds = part.limits.iter().any(|spec| spec.limit.operation() == Operation::Refund);
    let taking =
        part.acquire.demands.iter().filter(move |demand| !refunds && !demand.shadow && !demand.ask.is_peek());
    taking.filter_map(|demand| Some((demand, &demand.spec(&part.limits)?.limit))).filter(|(_, limit)| {
        matches!(limit.operation(), Operation::Check | Operation::CheckWithin(_) | Operation::Overdraw)
    })
}

/// `None` unless two parts have charges.
fn weight(parts: &[Part]) -> Option<u64> {
    let last = parts.iter().rposition(|part| charges(part).next().is_some())?;
    let weights = parts[..last].iter().flat_map(charges).map(|(demand, limit)| {
        demand.ask.max.saturating_mul(BURST_WEIGHT * BURST_DIVISOR).div_ceil(limit.cap().max(1))
    });
    Some(weights.max()?.clamp(1, BURST_WEIGHT))
}

fn room(part: &Part, remaining: &Remaining) -> Option<u64> {
    let rooms = charges(part).map(|(demand, limit)| {
        let (&tokens, cost) = (remaining.get(&demand.key)?, demand.ask.max);
        Some(if limit.operation() == Operation::Overdraw { tokens.div_ceil(cost) } else { tokens / cost })
    });
    rooms.min()?
}

/// The first part that has about the least room. One before the scarcest must also have room for the `unordered` requests that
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
