//! A leader's recent replies from memory, by request id. They are in no log, so a retry that reaches the next leader is
//! charged again.

use std::collections::BTreeMap;
use std::mem;

use leasehold_model::{Nanos, RequestId, Stamp};

use crate::Reply;

/// A reply is kept until the second rotation of the maps. The interval is longer than a check's default timeout, within
/// which it is retried.
const ROTATE_EVERY: Nanos = Nanos::from_secs(2);
/// The maps rotate early at this many replies.
const CURRENT_REPLIES_MAX: usize = 8 << 10;

/// What a leader has done with a request.
#[derive(Clone, Debug)]
pub(super) enum Handled {
    Answered(Reply),
    /// It goes into an entry, so a retry has to follow it there.
    Queued,
}

#[derive(Clone, Debug, Default)]
pub(super) struct RecentReplies {
    current: BTreeMap<RequestId, Handled>,
    previous: BTreeMap<RequestId, Handled>,
    current_since: Stamp,
}

impl RecentReplies {
    pub(super) fn get(&self, id: RequestId) -> Option<&Handled> {
        self.current.get(&id).or_else(|| self.previous.get(&id))
    }

    pub(super) fn remove(&mut self, id: RequestId) {
        self.current.remove(&id);
        self.previous.remove(&id);
    }

    pub(super) fn insert(&mut self, id: RequestId, handled: Handled, at: Stamp) {
        if at.since(self.current_since) >= ROTATE_EVERY || self.current.len() >= CURRENT_REPLIES_MAX {
            (self.previous, self.current_since) = (mem::take(&mut self.current), at);
        }
        self.current.insert(id, handled);
    }
}
