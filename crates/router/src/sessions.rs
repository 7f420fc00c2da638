//! Generates request ids for commands that have none, so that retries are idempotent, and tracks
//! which ids may still be retried.
//!
//! Invariant: a sequence number is *open* while it may be retried. [`Session::settled`]
//! acknowledges only numbers below all open ones, so a shard may drop their cached replies. A
//! delayed duplicate of an acknowledged request is charged again, which wastes tokens but never
//! over-admits.

use std::collections::BTreeSet;
use std::sync::Arc;

use leasehold_model::RequestId;
use leasehold_shard::Settled;
use parking_lot::Mutex;
use smallvec::SmallVec;

/// The ids of a sidecar, or of a node for one shard.
#[derive(Debug)]
pub struct Session {
    id: u128,
    sequences: Mutex<Sequences>,
}

#[derive(Debug, Default)]
struct Sequences {
    /// Numbers start at 1, because an acknowledgement below 0 cannot be told from none on the wire.
    last: u64,
    open: BTreeSet<u64>,
}

/// Request ids that may be retried until this is dropped.
#[derive(Debug)]
pub struct OpenIds {
    session: Arc<Session>,
    sequences: SmallVec<[u64; 1]>,
}

impl Session {
    /// `id` is random: no other process's session, and no caller's, has it.
    #[must_use]
    pub fn new(id: u128) -> Arc<Self> {
        Arc::new(Self { id, sequences: Mutex::default() })
    }

    /// An empty set of ids, which [`OpenIds::next_id`] adds to.
    #[must_use]
    pub fn open(self: &Arc<Self>) -> OpenIds {
        OpenIds { session: Arc::clone(self), sequences: SmallVec::new() }
    }

    /// The acknowledgement of all sequence numbers below the lowest open one. `None` before the first id.
    #[must_use]
    pub fn settled(&self) -> Option<Settled> {
        let sequences = self.sequences.lock();
        let below = sequences.open.first().copied().unwrap_or(sequences.last + 1);
        (sequences.last > 0).then_some(Settled { session: self.id, below })
    }
}

impl OpenIds {
    /// One more id, open as long as `self` lives.
    pub fn next_id(&mut self) -> RequestId {
        let mut sequences = self.session.sequences.lock();
        sequences.last += 1;
        let seq = sequences.last;
        sequences.open.insert(seq);
        self.sequences.push(seq);
        RequestId { session: self.session.id, seq }
    }
}

impl Drop for OpenIds {
    fn drop(&mut self) {
        if self.sequences.is_empty() {
            return;
        }
        let mut sequences = self.session.sequences.lock();
        for seq in &self.sequences {
            sequences.open.remove(seq);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_that_may_be_asked_again_is_settled() {
        let session = Session::new(7);
        assert_eq!(session.settled(), None);
        let (mut first, mut second) = (session.open(), session.open());
        assert_eq!(first.next_id(), RequestId { session: 7, seq: 1 });
        assert_eq!(session.settled(), Some(Settled { session: 7, below: 1 }));
        assert_eq!([second.next_id().seq, second.next_id().seq], [2, 3]);
        drop(first);
        assert_eq!(session.settled(), Some(Settled { session: 7, below: 2 }));
        drop(second);
        assert_eq!(session.settled(), Some(Settled { session: 7, below: 4 }));
    }
}
