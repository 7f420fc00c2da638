//! The replicated state of the event streams to and from one peer. The *window* holds the oldest
//! unacknowledged events.
//!
//! Invariant: an event in the window may have been sent, so it never changes, except that a rollback takes its charges out of
//! a `Reply`. The peer may apply either form of that. Events behind the window are merged per counter, which bounds the memory of
//! a long partition by the number of counters.
//!
//! An event is one change to a counter. A `Credit` is a refund, and a `Rollback` undoes the charge of a request
//! that another shard refused. A `Reply` copies a cached reply to the peer. When regions reset a counter
//! concurrently, a `ResetCorrection` reports removed usage that one reset had not seen, and a `ResetTotal` what all
//! of them removed.

use std::collections::VecDeque;
use std::mem::discriminant;

use super::backlog::Backlog;
use super::codec::codec;
use super::dated_credit::slides;
use super::event::{Change, Event};

/// Unacknowledged events that are kept one by one: 16,000 a second and shard at a round trip of half a second.
const WINDOW_MAX: usize = 8 << 10;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Link {
    /// The stream position of the first event in `send_window`.
    pub(super) acknowledged_position: u64,
    pub(super) send_window: VecDeque<Event>,
    /// The unsent events behind the window.
    pub(super) merged_backlog: Backlog,
    /// How many of the peer's events were applied here.
    pub(super) received_count: u64,
    /// For each region, how many of its log entries with events the peer is known to have applied.
    pub(super) applied_versions: Vec<u64>,
}

codec!(Link { acknowledged_position, send_window, merged_backlog, received_count, applied_versions });

impl Link {
    pub(super) fn new(regions: usize) -> Self {
        Self { applied_versions: vec![0; regions], ..Self::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.send_window.len() + self.merged_backlog.len()
    }

    /// The stream position after the window.
    pub(super) fn window_end(&self) -> u64 {
        self.acknowledged_position.saturating_add(self.send_window.len() as u64)
    }

    pub(super) fn push(&mut self, event: Event) {
        // `Revoke` tells the peer that the request of an earlier `Reply` event was rolled back, so it must not be dropped.
        // Each reply has at most one, hence twice the room.
        let has_room = if matches!(event.change, Change::Revoke { .. }) {
            self.send_window.len() < 2 * WINDOW_MAX
        } else {
            self.send_window.len() < WINDOW_MAX && self.merged_backlog.is_empty()
        };
        if has_room {
            self.send_window.push_back(event);
        } else if !matches!(event.change, Change::Reply { .. } | Change::Revoke { .. }) {
            merge(self.merged_backlog.events_mut(event.key), event);
        }
    }

    /// What a frame that ends at `position` acknowledges. The peer keeps the events that an unsent reset has not seen.
    /// So it acknowledges no more than that reset had received.
    pub(super) fn acknowledgement(&self, peer: usize, position: u64) -> u64 {
        let sent = usize::try_from(position - self.acknowledged_position).unwrap_or(usize::MAX);
        let seen = |event: &Event| {
            if let Change::Reset { received_count, .. } = &event.change {
                received_count.get(peer).copied()
            } else {
                None
            }
        };
        self.send_window
            .iter()
            .skip(sent)
            .find_map(seen)
            .map_or(self.received_count, |seen| seen.min(self.received_count))
    }

    /// Whether the window has an event from `position` on for which the peer may have to undo a call of its own.
    pub(super) fn has_unsent_duplicate(&self, position: u64) -> bool {
        let sent = usize::try_from(position - self.acknowledged_position).unwrap_or(usize::MAX);
        self.send_window.iter().skip(sent).any(Event::may_concern_duplicate)
    }

    pub(super) fn acknowledge(&mut self, position: u64) {
        while self.acknowledged_position < position && self.send_window.pop_front().is_some() {
            self.acknowledged_position += 1;
        }
        while self.send_window.len() < WINDOW_MAX
            && let Some(events) = self.merged_backlog.pop_first()
        {
            self.send_window.extend(events);
        }
    }
}

/// Appends an event to the unsent ones of its counter, and merges those that it can.
/// `Limit::merges` says whether usage may be moved to the later time. A charge that takes back a refund is kept
/// apart from ordinary ones.
fn merge(events: &mut Vec<Event>, mut event: Event) {
    let (limit, at, kind) = (&event.spec.limit, event.at, discriminant(&event.change));
    for earlier in events.iter_mut().rev() {
        match (&mut earlier.change, &mut event.change) {
            (Change::Charge { charge: old }, Change::Charge { charge })
                if limit.merges(earlier.at, at) && old.undoes_credit() == charge.undoes_credit() =>
            {
                // Both sides of a partition count the same refill, which a strict limit cannot allow.
                let refill = |until: leasehold_model::Stamp| {
                    limit.refill_in(until.since(old.since)).filter(|_| !limit.is_strict()).unwrap_or(0)
                };
                old.remove(refill(at).saturating_sub(refill(earlier.at)));
                charge.add(*old);
                old.remove(u64::MAX);
            }
            (Change::Charge { charge }, Change::Credit { units, .. })
                if limit.charge_expiry(charge.units, earlier.at) > at
                    && (!slides(limit) || limit.merges(earlier.at, at)) =>
            {
                *units -= charge.remove(*units)
            }
            (Change::Charge { charge }, Change::Rollback { units, charged_at })
                if (charge.since..=earlier.at).contains(charged_at) =>
            {
                *units -= charge.remove(*units)
            }
            (
                Change::Credit { units: old, reserved_at: first, made_after: last },
                Change::Credit { units, reserved_at, made_after },
            ) if limit.merges(earlier.at, at) => {
                *first = (*first).min(*reserved_at);
                *last = (*last).max(at.after(*made_after).since(earlier.at));
                *old = old.saturating_add(std::mem::take(units));
            }
            (
                Change::LockoutCorrection { before: old_before, after: old_after },
                Change::LockoutCorrection { before, after },
            ) => {
                (*before, *after) = (before.saturating_add(*old_before), after.saturating_add(*old_after));
            }
            // It concerned an earlier lockout.
            (Change::LockoutCorrection { before, after }, Change::Lockout { .. }) => {
                (*before, *after) = (0, 0)
            }
            (
                Change::Claim { claim: old_claim, claim_increase: old, replaces_earlier_claim: first },
                Change::Claim { claim, claim_increase, replaces_earlier_claim },
            ) => {
                if claim.units > 0 {
                    claim.lasts = claim.lasts.max(earlier.at.after(old_claim.lasts).since(at));
                }
                *replaces_earlier_claim = *first;
                *claim_increase = claim_increase.saturating_add(*old).min(claim.units)
            }
            _ => {}
        }
    }
    if matches!(
        event.change,
        Change::Lockout { .. }
            | Change::LockoutCorrection { .. }
            | Change::LockoutEnd
            | Change::Reset { .. }
            | Change::ResetCorrection { .. }
            | Change::ResetTotal { .. }
            | Change::Claim { .. }
    ) {
        events.retain(|earlier| discriminant(&earlier.change) != kind);
    }
    events.push(event);
    events.retain(|event| !event.has_expired(at));
    // A frame can end after any event, and a claim must not shrink ahead of the charge that has spent it.
    events.sort_by_key(|event| matches!(event.change, Change::Claim { .. }));
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use leasehold_limit::{Algorithm, Limit};
    use leasehold_model::{Key, Nanos, RulesVersion, Stamp, TenantId};

    use super::*;
    use crate::LimitSpec;

    fn event(at: Stamp, change: Change) -> Event {
        let limit = Limit::new(Algorithm::SlidingLog, 1, Nanos::from_secs(60)).expect("valid");
        let spec = LimitSpec { tenant: TenantId(0), version: RulesVersion(0), since: Stamp::ZERO, limit };
        Event { key: Key::MIN, spec: Arc::new(spec), version: 1, at, change }
    }

    #[test]
    fn a_backlog_keeps_the_expiry_of_a_claim() {
        let claim_for = |seconds| {
            let mut claim = super::super::claim::Claim::default();
            (claim.units, claim.lasts) = (1, Nanos::from_secs(seconds));
            Change::Claim { claim, claim_increase: 0, replaces_earlier_claim: true }
        };
        let mut events = vec![event(Stamp::ZERO, claim_for(8))];
        merge(&mut events, event(Stamp::ZERO.after(Nanos::from_secs(3)), claim_for(0)));
        assert_eq!(events.into_iter().map(|event| event.change).collect::<Vec<_>>(), [claim_for(5)]);
    }

    #[test]
    fn a_backlog_sums_the_corrections_of_its_last_lockout() {
        let correction = |before, after| Change::LockoutCorrection { before, after };
        let (lockout, mut events) = (Change::Lockout { shortfall: 9 }, Vec::new());
        for change in [correction(7, 1), lockout.clone(), correction(5, 2), correction(5, 6)] {
            merge(&mut events, event(Stamp(1), change));
        }
        let changes: Vec<_> = events.into_iter().map(|event| event.change).collect();
        assert_eq!(changes, [lockout, correction(10, 8)]);
    }
}
