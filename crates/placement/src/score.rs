//! Rendezvous scores: for each shard its own order of nodes, so that a change of nodes moves only what it must.

use std::hash::{Hash, Hasher};

use leasehold_model::{NodeId, ShardId};
use siphasher::sip::SipHasher13;

/// The rendezvous hash of the pair. Higher is preferred.
///
/// Node weights determine how many replicas each node gets, and do not enter the score. It only breaks ties
/// among equally balanced placements.
pub(crate) fn rendezvous_score(shard: ShardId, node: NodeId) -> u64 {
    let mut hasher = SipHasher13::new();
    (shard.0, node.0).hash(&mut hasher);
    hasher.finish()
}
