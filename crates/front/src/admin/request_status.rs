//! Admin API types for looking up the outcome of a request by its id.

use leasehold_model::{Nanos, ShardId};

/// A request's entries in the reply caches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestStatus {
    /// One for each shard that has a cached reply, in shard order.
    pub parts: Vec<PartStatus>,
    /// Shards whose leader did not respond. They may have a reply too.
    pub shards_unanswered: u64,
}

/// One shard's cached reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartStatus {
    /// The shard.
    pub shard: ShardId,
    /// Whether its counters were charged.
    pub admitted: bool,
    /// How many of the request's counters are on this shard.
    pub counters: u32,
    /// How long ago it was answered.
    pub ago: Nanos,
}

/// The former name of [`RequestStatus`].
#[deprecated(note = "use `RequestStatus`")]
pub type RecallStatus = RequestStatus;
