//! A broker's reply cache, which makes its children's retries idempotent.
//!
//! Invariant: eviction never over-admits. A retry then gets new tokens, and the first ones count as spent at expiry.

use std::collections::{BTreeMap, VecDeque};

use leasehold_model::{BootTime, Nanos, RequestId};

use crate::{LIFETIME_MAX, LeaseReply};

/// No request is retried for longer, because its lease would have expired.
const REPLY_TTL: Nanos = LIFETIME_MAX;

#[cfg_attr(test, derive(Clone, Hash))]
#[derive(Debug, Default)]
pub(super) struct Replies {
    by_id: BTreeMap<(u128, u64), LeaseReply>,
    insertion_order: VecDeque<(BootTime, RequestId)>,
}

impl Replies {
    pub(super) fn get(&self, id: RequestId) -> Option<LeaseReply> {
        self.by_id.get(&(id.session, id.seq)).copied()
    }

    /// Caches a response, and evicts the oldest beyond `max`.
    pub(super) fn remember(&mut self, id: RequestId, leased: LeaseReply, max: usize, now: BootTime) {
        if self.by_id.insert((id.session, id.seq), leased).is_some() {
            return;
        }
        self.insertion_order.push_back((now, id));
        while self.insertion_order.len() > max.max(1) {
            self.forget_oldest();
        }
    }

    /// Drops a session's cached responses below a sequence number.
    pub(super) fn settle(&mut self, session: u128, below: u64) {
        let settled: Vec<_> = self.by_id.range((session, 0)..(session, below)).map(|(&id, _)| id).collect();
        for id in settled {
            self.by_id.remove(&id);
        }
    }

    /// Drops expired responses.
    pub(super) fn drop_expired(&mut self, now: BootTime) {
        while self.insertion_order.front().is_some_and(|&(cached_at, _)| now.since(cached_at) >= REPLY_TTL) {
            self.forget_oldest();
        }
    }

    fn forget_oldest(&mut self) {
        if let Some((_, id)) = self.insertion_order.pop_front() {
            self.by_id.remove(&(id.session, id.seq));
        }
    }
}
