//! Moves a full shaper ahead of the other parts of an acquire.
//!
//! A shaper's turn cannot be rolled back, so shapers are asked last. The requests that one refuses would then waste the turns of
//! other shapers, and drain shared limits, whose rollbacks lose their refill.

use futures_util::future::{FutureExt as _, join_all};
use leasehold_lease::recall::PROVISIONAL;
use leasehold_limit::Limit;
use leasehold_model::{Key, Nanos};
use leasehold_shard::{Acquired, Demand, is_pending};

use super::scarcest::charges;
use super::{MultiShardAcquire, Part, Remaining};
use crate::Host;
use crate::spread::arrival_order::Ticket;
use crate::time::timeout_at;

/// Requests that take turns could not keep up with a shaper that is faster than this per request.
const ORDERED_SHAPER_REQUEST_TIME: Nanos = Nanos::from_millis(20);
/// Legal callers wait for each other only if their requests take longer than this.
const FLIGHT_TIME: Nanos = Nanos::from_millis(200);
/// Bounds the search for a free lane. Requests under a shaper with more room do not wait.
const LANES_MAX: u64 = 64;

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
    /// Later requests under the same shapers may wait until the result is dropped.
    pub(super) async fn put_full_shaper_first(&mut self) -> Option<Ticket<'a>> {
        let first = self.parts.iter().position(Part::has_enforced_shaper)?;
        // A preview takes a round trip, so the first shaper gets one only if it is likely to be full.
        if self.expects_refusal(first) && self.advance_if_full(vec![first]).await {
            return None;
        }
        if self.turns_after(first).next().is_some() && self.is_refused_up_to(first).await {
            // Its limit may have room again by the time it is charged.
            self.preview_shapers_after(first).await;
            return None;
        }
        let mut ticket = self.enqueue(first);
        if ticket.has_to_wait() {
            let turn = timeout_at(self.router.host(), self.quarter_of_time_left(), ticket.turn()).await;
            // Those in flight will fill it, but a preview would not show that yet.
            if turn.is_none() && self.has_short_timeout() && self.has_far_less_room(first) {
                self.parts[..=first].rotate_right(1);
                return Some(ticket);
            }
            if self.advance_if_full(vec![first]).await {
                return None;
            }
        }
        self.preview_shapers_after(first).await;
        Some(ticket)
    }

    /// A shadow shaper that shares its part with an enforced limit cannot go last, so the parts after it are previewed.
    pub(super) async fn preview_after_shadow_shaper(&mut self, shaper: usize) {
        let later =
            (shaper + 1..self.parts.len()).filter(|&index| charges(&self.parts[index]).next().is_some());
        self.advance_if_full(later.collect()).await;
    }

    /// Moves the first of these parts whose preview refuses to the front, and returns whether there is one.
    async fn advance_if_full(&mut self, mut indexes: Vec<usize>) -> bool {
        indexes.retain(|&index| index > 0);
        let worst =
            timeout_at(self.router.host(), self.quarter_of_time_left(), self.worst_outlook(indexes)).await;
        let Some((Outlook::Refuses, index)) = worst.flatten() else { return false };
        self.parts[..=index].rotate_right(1);
        true
    }

    /// Whether a part up to `last` is likely to refuse, and its preview does. Such a request need not take turns, and a flood of
    /// them would delay the other users of a later shaper.
    async fn is_refused_up_to(&self, last: usize) -> bool {
        let likely = (0..=last).filter(|&index| self.expects_refusal(index)).collect();
        let worst =
            timeout_at(self.router.host(), self.quarter_of_time_left(), self.worst_outlook(likely)).await;
        matches!(worst.flatten(), Some((Outlook::Refuses, _)))
    }

    /// The counters of the shapers after `first` on which requests take turns.
    fn turns_after(&self, first: usize) -> impl Iterator<Item = Key> {
        let shapers = self.parts[first + 1..]
            .iter()
            .filter(|part| part.has_enforced_shaper() && !self.has_short_timeout());
        shapers
            .flat_map(|part| part.acquire.demands.iter().filter(|demand| can_take_turns(part, demand)))
            .map(|demand| demand.key)
    }

    /// A burst would pass its previews together. So a request waits for those in flight: for all under a later shaper, and under the first
    /// only if they would fill it, because other callers may share it.
    fn enqueue(&self, first: usize) -> Ticket<'a> {
        let (order, part) = (&self.router.0.shaper_order, &self.parts[first]);
        // A flood that another limit refuses does not reach the shaper.
        let has_lanes = first > 0 && !(0..first).any(|index| self.expects_refusal(index));
        let mut keys: Vec<_> = charges(part)
            .filter(|_| has_lanes)
            .filter_map(|(demand, limit)| {
                Some(order.free_lane(demand.key, room(limit, demand, &self.remaining)?))
            })
            .collect();
        keys.extend(self.turns_after(first));
        order.enqueue(keys.into_iter())
    }

    /// Only one shaper can be asked last, so several are previewed before any is charged.
    async fn preview_shapers_after(&mut self, first: usize) {
        let shapers = (first + 1..self.parts.len()).filter(|&index| self.parts[index].has_enforced_shaper());
        match self.worst_outlook(shapers.collect()).await {
            Some((Outlook::Refuses, index)) => self.parts[..=index].rotate_right(1),
            // It may yet be charged, so it overtakes only shapers, which are known to have room.
            Some((Outlook::Waits, index)) if self.outlook(first).await == Outlook::Passes => {
                let overtaken =
                    self.parts[..index].iter().rev().take_while(|part| part.has_enforced_shaper()).count();
                self.parts[index - overtaken..=index].rotate_right(1);
            }
            Some(_) | None => {}
        }
    }

    async fn worst_outlook(&self, indexes: Vec<usize>) -> Option<(Outlook, usize)> {
        let previews =
            indexes.into_iter().map(|index| self.outlook(index).map(move |outlook| (outlook, index)));
        join_all(previews).await.into_iter().min()
    }

    async fn outlook(&self, index: usize) -> Outlook {
        let part = &self.parts[index];
        let Some(denied) = self.preview(part, &part.acquire).await.filter(Acquired::is_denial) else {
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
}

/// How many such requests a shaper, or a limit in its part, admits within [`FLIGHT_TIME`], if they are few.
fn room(limit: &Limit, demand: &Demand, remaining: &Remaining) -> Option<u64> {
    let left = remaining.get(&demand.key).copied().unwrap_or(limit.cap());
    let tokens = left.saturating_add(limit.refill_in(FLIGHT_TIME).unwrap_or(0));
    tokens.checked_div(demand.ask.max).filter(|&requests| requests <= LANES_MAX)
}

/// Whether requests can wait for each other on this counter, and still reach its rate. Calls between regions take too long.
fn can_take_turns(part: &Part, demand: &Demand) -> bool {
    part.limits.iter().all(|spec| spec.limit.consistency_across_regions().is_none())
        && demand
            .spec(&part.limits)
            .is_some_and(|spec| spec.limit.refill_time(demand.ask.max.max(1)) >= ORDERED_SHAPER_REQUEST_TIME)
}
