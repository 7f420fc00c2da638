//! Sends a new entry to the followers while the leader is still writing it. openraft replicates an entry only after the
//! leader's sync, and then finds its append under way or answered. A follower that accepts the first entry of a term has all
//! earlier ones, which also spares openraft's search for the end of its log.
//!
//! Invariant: openraft sees the reply only after that sync, so a committed entry is durable on the leader too. A follower
//! is at most one entry ahead of the leader's disk.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use leasehold_wire::raft;
use openraft::raft::AppendEntriesRequest;
use openraft::{Entry, EntryPayload, LogId, Vote};
use parking_lot::Mutex;

use super::append_task::AppendTask;
use super::{Acknowledged, Peer};
use crate::log::openraft_store::AppendObserver;
use crate::runner::messages;
use crate::transport::BULK_BYTES;
use crate::types::{GroupId, RaftTypes};

/// The followers to which one group's leader replicates.
pub(in crate::runner) struct EarlyAppends {
    me: u64,
    is_enabled: Arc<AtomicBool>,
    followers: Mutex<Vec<(Peer, Weak<Mutex<Progress>>)>>,
}

/// The state that openraft's replication to one follower shares with early appends.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) acknowledged: Option<Acknowledged>,
    /// The leader's commit index in openraft's last request.
    pub(super) committed: Option<LogId<u64>>,
    /// An append that openraft has yet to ask for.
    pub(super) early: Option<AppendTask>,
}

impl EarlyAppends {
    pub(in crate::runner) fn new(me: u64, is_enabled: Arc<AtomicBool>) -> Self {
        Self { me, is_enabled, followers: Mutex::default() }
    }

    /// Adds a follower, until the result is dropped.
    pub(super) fn register(&self, peer: &Peer) -> Arc<Mutex<Progress>> {
        let (progress, mut followers) = (Arc::default(), self.followers.lock());
        followers.retain(|(_, progress)| progress.strong_count() > 0);
        followers.push((peer.clone(), Arc::downgrade(&progress)));
        progress
    }
}

impl AppendObserver for EarlyAppends {
    fn before_write(&self, entries: &[Entry<RaftTypes>]) {
        let [Entry { log_id, payload }] = entries else { return };
        if log_id.leader_id.node_id != self.me || !self.is_enabled.load(Ordering::Relaxed) {
            return;
        }
        let vote = Vote::new_committed(log_id.leader_id.term, self.me);
        for (peer, progress) in
            self.followers.lock().iter().filter(|(peer, _)| peer.group != GroupId::CONTROL)
        {
            let Some(progress) = progress.upgrade() else { continue };
            let mut progress = progress.lock();
            let previous = match payload {
                EntryPayload::Blank => peer.store.last_log_id(),
                EntryPayload::Normal(proposal) if proposal.0.len() <= BULK_BYTES => {
                    progress.acknowledged.filter(|known| known.vote == vote).map(|known| known.last)
                }
                EntryPayload::Normal(_) | EntryPayload::Membership(_) => None,
            };
            if previous.is_some_and(|previous| previous.index + 1 == log_id.index) {
                let request = AppendEntriesRequest {
                    vote,
                    prev_log_id: previous,
                    entries: entries.to_vec(),
                    leader_commit: progress.committed,
                };
                let payload = raft::encode(&messages::append_request(&request));
                progress.early = Some(AppendTask::early(peer.clone(), &request, payload));
            }
        }
    }
}

impl fmt::Debug for EarlyAppends {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EarlyAppends").finish_non_exhaustive()
    }
}
