//! The reply cache, which makes commands with a request id idempotent.
//!
//! Invariant: a reply stays for the retry window unless its session acknowledges it. At a tenant's limit, new ids are
//! refused. Replies are weighted by size, so that limit bounds memory. Timestamps are monotonic, so insertion order is
//! expiry order.

use std::collections::BTreeMap;

use leasehold_model::{Nanos, RequestId, Stamp, TenantId};

use crate::command::DECISIONS_PER_REPLY;
use crate::pages::PagedMap;
use crate::{Refusal, Reply};

/// A cached reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CachedReply {
    /// The command's id.
    pub id: RequestId,
    /// When it was applied.
    pub at: Stamp,
    /// A hash of the command, to detect reuse of its id.
    pub fingerprint: u64,
    /// The tenant whose cache limit it counts against.
    pub tenant: TenantId,
    /// What was answered.
    pub reply: Reply,
}

impl CachedReply {
    fn cache_slots(&self) -> u32 {
        cache_slots(match &self.reply {
            Reply::Acquired(acquired) => acquired.decisions.len(),
            Reply::Refunded(units) => units.len(),
            Reply::Reset(_) | Reply::Refused(_) | Reply::Leased(_) => 1,
        })
    }
}

/// The number of cache slots for a reply with this many decisions.
pub(crate) fn cache_slots(decisions: usize) -> u32 {
    u32::try_from(decisions.div_ceil(DECISIONS_PER_REPLY).max(1)).unwrap_or(u32::MAX)
}

/// Cached replies by id and by age. There are no tombstones, so a replica restored from a snapshot expires replies at
/// the same commands.
#[derive(Debug, Default)]
pub(crate) struct Replies {
    /// Keyed by an increasing position.
    oldest_first: PagedMap<CachedReply>,
    positions: BTreeMap<RequestId, u64>,
    next: u64,
    tenants: BTreeMap<TenantId, u32>,
}

impl Replies {
    pub(crate) fn slots_used_by(&self, tenant: TenantId) -> u32 {
        self.tenants.get(&tenant).copied().unwrap_or(0)
    }

    /// The reply to a command seen before, or the refusal of one that uses another's id.
    pub(crate) fn cached_reply(
        &self,
        id: RequestId,
        fingerprint: u64,
        at: Stamp,
        window: Nanos,
    ) -> Option<Reply> {
        let remembered = self.unexpired(id, at, window)?;
        if remembered.fingerprint != fingerprint {
            return Some(Reply::Refused(Refusal::RequestIdReused));
        }
        Some(remembered.reply.clone())
    }

    /// The unexpired reply for an id.
    pub(crate) fn unexpired(&self, id: RequestId, at: Stamp, window: Nanos) -> Option<&CachedReply> {
        self.get(id).filter(|remembered| !expired(remembered, at, window))
    }

    /// Replies held, expired ones among them.
    pub(crate) fn len(&self) -> usize {
        self.positions.len()
    }

    /// Whether there is a reply under the id, expired or not.
    pub(crate) fn contains(&self, id: RequestId) -> bool {
        self.positions.contains_key(&id)
    }

    /// Remembers a reply, in place of an expired one under the same id.
    pub(crate) fn remember(&mut self, remembered: CachedReply) {
        if let Some(expired) = self.positions.insert(remembered.id, self.next) {
            self.remove(expired);
        }
        let held = self.tenants.entry(remembered.tenant).or_default();
        *held = held.saturating_add(remembered.cache_slots());
        self.oldest_first.push(self.next, remembered);
        self.next = self.next.wrapping_add(1);
    }

    /// Marks the acquire under `id` as not admitted, if it is the one that was charged at `charged_at`. Its decisions stay,
    /// so that a retry can be given the first answer.
    pub(crate) fn revoke(&mut self, id: RequestId, charged_at: Stamp) {
        let remembered = self.positions.get(&id).and_then(|position| self.oldest_first.get_mut(*position));
        if let Some(CachedReply { reply: Reply::Acquired(acquired), .. }) = remembered
            && acquired.at == charged_at
        {
            acquired.admitted = false;
        }
    }

    /// Drops up to `max` replies whose window has passed.
    pub(crate) fn expire(&mut self, at: Stamp, window: Nanos, max: usize) {
        for _ in 0..max {
            let Some(oldest) = self.iter().next() else { return };
            if !expired(oldest, at, window) {
                return;
            }
            let id = oldest.id;
            let position = self.positions.remove(&id).expect("every reply has its place");
            self.remove(position);
        }
    }

    /// Drops the session's replies below a sequence number, because their sender will not retry those requests.
    pub(crate) fn settle(&mut self, session: u128, below: u64) {
        let ids = RequestId { session, seq: 0 }..RequestId { session, seq: below };
        let positions: Vec<u64> =
            self.positions.extract_if(ids, |_, _| true).map(|(_, position)| position).collect();
        positions.into_iter().for_each(|position| self.remove(position));
    }

    /// All replies held, oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &CachedReply> {
        self.oldest_first.values()
    }

    /// A cheap copy of all replies held, oldest first.
    pub(crate) fn cheap_copy(&self) -> PagedMap<CachedReply> {
        self.oldest_first.clone()
    }

    fn get(&self, id: RequestId) -> Option<&CachedReply> {
        self.oldest_first.get(*self.positions.get(&id)?)
    }

    /// Drops a reply that `positions` no longer names.
    fn remove(&mut self, position: u64) {
        let Some(remembered) = self.oldest_first.remove(position) else { return };
        if let Some(held) = self.tenants.get_mut(&remembered.tenant) {
            *held = held.saturating_sub(remembered.cache_slots());
            if *held == 0 {
                self.tenants.remove(&remembered.tenant);
            }
        }
    }
}

fn expired(remembered: &CachedReply, at: Stamp, window: Nanos) -> bool {
    at.since(remembered.at) >= window
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: Nanos = Nanos(10);

    fn reply(seq: u64, at: u64) -> CachedReply {
        CachedReply {
            id: RequestId { session: 1, seq },
            at: Stamp(at),
            fingerprint: 5,
            tenant: TenantId(seq % 2),
            reply: Reply::Reset(u32::try_from(at).expect("small")),
        }
    }

    #[test]
    fn a_reply_is_remembered_for_exactly_the_window() {
        let mut replies = Replies::default();
        replies.remember(reply(1, 100));
        let id = RequestId { session: 1, seq: 1 };
        assert_eq!(replies.cached_reply(id, 5, Stamp(109), WINDOW), Some(Reply::Reset(100)));
        assert_eq!(
            replies.cached_reply(id, 6, Stamp(109), WINDOW),
            Some(Reply::Refused(Refusal::RequestIdReused))
        );
        assert_eq!(replies.cached_reply(id, 5, Stamp(110), WINDOW), None);
        replies.expire(Stamp(109), WINDOW, 9);
        assert_eq!(replies.slots_used_by(TenantId(1)), 1);
        replies.expire(Stamp(110), WINDOW, 9);
        assert_eq!((replies.slots_used_by(TenantId(1)), replies.iter().count()), (0, 0));
    }

    #[test]
    fn an_id_used_anew_after_its_window_is_held_once() {
        let mut replies = Replies::default();
        replies.remember(reply(1, 100));
        replies.remember(reply(2, 101));
        replies.remember(reply(1, 110));
        assert_eq!(replies.slots_used_by(TenantId(1)), 1);
        assert!(replies.iter().eq([&reply(2, 101), &reply(1, 110)]));
        replies.expire(Stamp(115), WINDOW, 9);
        assert!(replies.iter().eq([&reply(1, 110)]));
        assert_eq!(replies.cached_reply(reply(1, 0).id, 5, Stamp(119), WINDOW), Some(Reply::Reset(110)));
    }

    #[test]
    fn settled_replies_are_dropped_and_no_others() {
        let mut replies = Replies::default();
        for seq in 1..=4 {
            replies.remember(reply(seq, 100));
        }
        let other = CachedReply { id: RequestId { session: 2, seq: 1 }, ..reply(1, 100) };
        replies.remember(other.clone());
        replies.settle(1, 3);
        assert!(replies.iter().eq([&reply(3, 100), &reply(4, 100), &other]));
        assert_eq!((replies.slots_used_by(TenantId(0)), replies.slots_used_by(TenantId(1))), (1, 2));
        replies.expire(Stamp(110), WINDOW, 9);
        assert_eq!(replies.iter().count(), 0);
    }

    #[test]
    fn no_more_expire_at_once_than_asked() {
        let mut replies = Replies::default();
        for seq in 0..10 {
            replies.remember(reply(seq, 100));
        }
        replies.expire(Stamp(200), WINDOW, 3);
        assert_eq!(replies.iter().count(), 7);
    }
}
