//! The Raft log of all groups of a node, stored in one directory of segment files.
//!
//! Invariant: an acknowledged change has been synced, and is either read back intact or reported as corrupt. The queued
//! changes of all groups share one write and one sync. Entries are opaque here; [`openraft_store`] adapts the log to
//! openraft.
//!
//! A segment, `<sequence>.seg`, is a series of records. Its header, the *head*, holds the previous segment's end offset
//! and every group's vote and log bounds, so old segments can be deleted once they have no live entries. Each later
//! write starts with a sync *marker*, which says how far the segment was synced. An unreadable record before that
//! point is therefore corrupt, and a later one may be a torn write.

// When this replica received each entry.
pub(crate) mod arrivals;
mod batcher;
mod cache;
pub mod codec;
mod engine;
mod index;
mod journal;
pub mod openraft_store;
mod read;
mod record;
mod recover;
// Detects a log that has lost synced writes, as when an older copy of its disk is restored.
mod rollback;
mod segment;
mod sync;
#[cfg(feature = "simulated")]
mod task;
#[cfg(not(feature = "simulated"))]
mod thread;
mod writer;

use std::fmt;
use std::io;
use std::sync::Arc;

use bytes::Bytes;

pub use crate::types::GroupId;
pub(crate) use engine::is_full;
// The synchronous writer, a change for it, and the callback that reports the change's result.
pub use engine::{Done, Engine, Request};
// `Usage` is the log's disk usage.
pub use read::{ReadError, Reader, Usage};
pub use sync::{FinishedSync, PendingSync};
pub use writer::Log;

/// The longest record, in bytes: an append that doesn't fit is refused before a byte is written.
/// 64 MiB is several times what one append of a busy group carries.
pub const RECORD_BYTES_MAX: u64 = 64 << 20;

/// An entry's position in its group's log, and the leader that proposed it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EntryId {
    /// The term of the leader that proposed it.
    pub term: u64,
    /// That leader.
    pub node: u64,
    /// Its index in the group's log.
    pub index: u64,
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (term {} of node {})", self.index, self.term, self.node)
    }
}

/// One entry of a group's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its id.
    pub id: EntryId,
    /// The opaque payload.
    pub data: Bytes,
}

/// A node's latest term and its vote in that term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Vote {
    /// The term.
    pub term: u64,
    /// The candidate or leader.
    pub node: u64,
    /// Whether a majority has granted the vote.
    pub committed: bool,
}

/// One change of one group.
#[derive(Clone, Debug)]
pub enum Change {
    /// Appends consecutive entries directly after the last one.
    Append(Vec<Entry>),
    /// The newest vote.
    Vote(Vote),
    /// Removes the entries from this index on.
    Truncate(u64),
    /// Removes the entries up to and including this one. After a snapshot is installed, it can be past the end of the
    /// log and becomes the new end.
    Purge(EntryId),
    /// Removes all entries and bounds of a removed replica. The vote is kept, so that a node that rejoins cannot vote
    /// twice in a term.
    Clear,
}

/// The durable state of a group's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupState {
    /// The newest vote.
    pub vote: Option<Vote>,
    /// The last entry that was purged.
    pub purged: Option<EntryId>,
    /// The last entry; the same as `purged` when there is none after it.
    pub last: Option<EntryId>,
}

/// Sizes of a log.
#[derive(Clone, Copy, Debug)]
pub struct LogConfig {
    /// The preallocated size of a segment. An append that does not fit gets a larger one.
    pub segment_bytes: u64,
    /// Space at the end of a segment that entries can't use: votes and purges are written there when the disk is full.
    pub reserve_bytes: u64,
    /// The cache size for recent entries, divided evenly among the groups.
    pub tail_bytes_max: usize,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self { segment_bytes: 16 << 20, reserve_bytes: 256 << 10, tail_bytes_max: 16 << 20 }
    }
}

/// Why a write failed. After [`Self::Stopped`] its outcome is unknown.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum WriteError {
    /// The disk is full. Nothing was written; the same change can be made when there is space.
    #[error("the disk is full: free space for the log, nothing else is needed")]
    Full,
    /// The entries don't follow the last one. Nothing was written: a mistake of the caller.
    #[error("group {group}: entry {index} can't follow {last:?}")]
    Gap {
        /// The group.
        group: GroupId,
        /// The entry that doesn't fit.
        index: u64,
        /// The last entry there is.
        last: Option<EntryId>,
    },
    /// The change is longer than [`RECORD_BYTES_MAX`]. Nothing was written.
    #[error("{bytes} bytes in one append, more than {RECORD_BYTES_MAX}: append fewer entries at once")]
    TooLarge {
        /// Its length.
        bytes: u64,
    },
    /// The log failed or was closed; the process is about to end.
    #[error("the log has stopped")]
    Stopped,
}

/// Why a log can't be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// What was acknowledged can't be read back. This node may have forgotten entries and votes: it must not vote.
    /// Remove its data and let it join as a new node.
    #[error(
        "log segment {segment} is damaged at byte {offset}: {what}. This node must not vote any more: \
         move its data directory away and start it again, it will join as a new node"
    )]
    Damaged {
        /// The segment's sequence number.
        segment: u64,
        /// The byte offset in the segment.
        offset: u64,
        /// What is wrong there.
        what: String,
    },
    /// A file can't be opened, read or made.
    #[error("the log can't be opened: {0}")]
    Io(#[from] io::Error),
}

/// Called once if a write or sync fails. It must terminate the process: the disk's contents are unknown, and later
/// syncs cannot be trusted.
pub type OnFatal = Arc<dyn Fn(&io::Error) + Send + Sync>;

#[cfg(test)]
mod tests;
