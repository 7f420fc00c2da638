//! Moves a full shaper ahead of the other parts of an acquire.
//!
//! A shaper's turn cannot be rolled back, so shapers are asked last. The requests that one refuses would then waste the turns of
//! other shapers, and drain shared limits, whose rollbacks lose their refill.

use futures_util::future::{FutureExt as _, join_all};
use leasehold_lease::recall::PROVISIONAL;
use leasehold_limit::Consistency;
use leasehold_model::Nanos;
use leasehold_shard::{Demand, is_pending};

use super::{MultiShardAcquire, Part, is_denial};
use crate::spread::arrival_order::Ticket;
use crate::time::timeout_at;
use crate::{Host, Time};

/// Requests that take turns could not keep up with a shaper that is faster than this per token.
const ORDERED_SHAPER_UNIT_TIME: Nanos = Nanos::from_millis(20);

/// What the preview of a part shows, worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outlook {
    Refuses,
    /// For a recall, or for other regions.
    Waits,
    /// Also if the preview has failed.
    Passes,
}

impl<'a, H: Host> MultiShardAcquire<'a, H> {
    /// Later requests under the same shapers wait until the result is dropped.
    pub(super) async fn put_full_shaper_first(&mut self) -> Option<Ticket<'a>> {
        let first = self.parts.iter().position(Part::has_shaper)?;
        if self.advance_if_still_full(first).await {
            return None;
        }
        let turn = self.await_turn(first).await;
        // The requests before this one may have filled it.
        if !self.advance_if_still_full(first).await {
            self.preview_shapers_after(first).await;
        }
        Some(turn)
    }

    /// A preview takes a round trip, so the first shaper gets one only if it has refused lately.
    async fn advance_if_still_full(&mut self, index: usize) -> bool {
        let is_full = index > 0
            && self.expects_refusal(index)
            && timeout_at(self.router.host(), self.quarter_of_time_left(), self.outlook(index)).await
                == Some(Outlook::Refuses);
        if is_full {
            self.parts[..=index].rotate_right(1);
        }
        is_full
    }

    /// Waits, for a part of a long timeout, for earlier requests under the shapers that are not asked first. A burst would otherwise
    /// pass their previews together.
    async fn await_turn(&self, first: usize) -> Ticket<'a> {
        // A flood that another limit refuses must not delay the others under a shared shaper.
        let skips_first = first == 0 || (0..first).any(|index| self.expects_refusal(index));
        let later = self.parts.iter().filter(|part| part.has_shaper()).skip(skips_first.into());
        // Calls between regions take too long.
        let mut limits = self.parts.iter().flat_map(|part| &part.limits);
        let is_local = limits.all(|spec| {
            matches!(spec.limit.consistency_across_regions(), None | Some(Consistency::Eventual))
        });
        let slow = later.flat_map(|part| {
            part.acquire.demands.iter().filter(|demand| is_local && can_take_turns(part, demand))
        });
        let mut ticket = self.router.0.shaper_order.enqueue(slow.map(|demand| demand.key));
        if !self.has_short_timeout() {
            timeout_at(self.router.host(), self.quarter_of_time_left(), ticket.turn()).await;
        }
        ticket
    }

    /// Only one shaper can be asked last, so several are previewed before any is charged.
    async fn preview_shapers_after(&mut self, first: usize) {
        let shapers = (first + 1..self.parts.len()).filter(|&index| self.parts[index].has_shaper());
        let previews: Vec<_> =
            shapers.map(|index| self.outlook(index).map(move |outlook| (outlook, index))).collect();
        match join_all(previews).await.into_iter().min() {
            Some((Outlook::Refuses, index)) => self.parts[..=index].rotate_right(1),
            // It may yet be charged, so it overtakes only shapers, which are known to have room.
            Some((Outlook::Waits, index)) if self.outlook(first).await == Outlook::Passes => {
                let overtaken = self.parts[..index].iter().rev().take_while(|part| part.has_shaper()).count();
                self.parts[index - overtaken..=index].rotate_right(1);
            }
            Some(_) | None => {}
        }
    }

    async fn outlook(&self, index: usize) -> Outlook {
        let part = &self.parts[index];
        let Some(denied) = self.preview(part, &part.acquire).await.filter(is_denial) else {
            return Outlook::Passes;
        };
        let may_pass = part.acquire.demands.iter().zip(&denied.decisions).all(|(demand, decision)| {
            decision.allowed
                || demand.shadow
                || decision.retry_after == Some(PROVISIONAL)
                || is_pending(&part.limits, demand, decision)
        });
        if may_pass { Outlook::Waits } else { Outlook::Refuses }
    }

    fn expects_refusal(&self, index: usize) -> bool {
        self.router.0.recent_refusals.lock().expects_refusal(&self.parts[index], self.router.host().now())
    }

    fn quarter_of_time_left(&self) -> Time {
        let now = self.router.host().now();
        now + self.deadline.since(now) / 4
    }
}

/// Whether requests can wait for each other on this counter, and still reach its rate.
fn can_take_turns(part: &Part, demand: &Demand) -> bool {
    demand.spec(&part.limits).is_some_and(|spec| spec.limit.refill_time(1) >= ORDERED_SHAPER_UNIT_TIME)
}
