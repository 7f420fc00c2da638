//! Compares the state hashes of a group's replicas, and rebuilds a replica that differs.
//!
//! Invariant: hashes are compared only at the same entry. A replica is discarded only if a majority of the
//! voters agree on another hash, and its node is first marked as having lost data, so that the empty replica
//! helps elect no leader that lacks committed entries (see [`super::recovery`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use leasehold_model::NodeId;
use leasehold_wire::raft;
use openraft::LogId;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::group::{Group, IfEmpty};
use super::leader_lease::has_majority;
use super::recovery::set_lost_writes;
use super::{CreateError, Inner, Runner, messages};
use crate::blocking::blocking;
use crate::clock;
use crate::transport::{Kind, Refusal};
use crate::types::GroupId;

/// A replica that takes longer to reach the entry and hash its state is left out of that comparison.
const HASH_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of [`Runner::compare_replicas`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Comparison {
    /// This node does not lead the group, or fewer than two replicas gave a hash.
    Skipped,
    /// All hashes are equal.
    Equal,
    /// These replicas differ from a majority. One is rebuilt per comparison.
    Outvoted(BTreeSet<NodeId>),
    /// The hashes differ and none has a majority, so nothing is rebuilt.
    NoMajority,
}

impl Runner {
    /// Compares the voters of a group that this node leads, at the end of its log. The group keeps serving.
    pub async fn compare_replicas(&self, group: GroupId) -> Comparison {
        let led = self.0.group(group).filter(|group| group.serves(clock::now()));
        let Some(group) = led else { return Comparison::Skipped };
        // No replica is past the leader's last entry yet.
        let Some(at) = group.last_log() else { return Comparison::Skipped };
        let voter_sets = group.voter_sets();
        let mut calls = JoinSet::new();
        for voter in
            voter_sets.iter().flatten().copied().filter(|voter| *voter != group.me).collect::<BTreeSet<_>>()
        {
            let (transport, id, request) =
                (group.transport.clone(), group.id, raft::encode(&messages::log_id(&at)));
            calls.spawn(async move {
                let mut reply =
                    transport.call(NodeId(voter), Kind::HASH, id, request, HASH_TIMEOUT).await.ok()?;
                Some((voter, reply.try_get_u64_le().ok()?))
            });
        }
        if calls.is_empty() {
            return Comparison::Skipped;
        }
        let own = hash_at(&group, at).await.map(|hash| (group.me, hash));
        let comparison =
            compare_hashes(&voter_sets, &calls.join_all().await.into_iter().flatten().chain(own).collect());
        if let Comparison::Outvoted(divergent) = &comparison
            && let Some(&node) = divergent.first()
        {
            if node.0 == group.me {
                rebuild(Arc::clone(&self.0), group.id);
            } else {
                // If the call is lost, the next comparison repeats it.
                let _ = group.transport.call(node, Kind::REBUILD, group.id, Bytes::new(), HASH_TIMEOUT).await;
            }
        }
        comparison
    }
}

fn compare_hashes(voter_sets: &[BTreeSet<u64>], hashes: &BTreeMap<u64, u64>) -> Comparison {
    if hashes.len() < 2 {
        return Comparison::Skipped;
    }
    if hashes.values().min() == hashes.values().max() {
        return Comparison::Equal;
    }
    let agreed =
        hashes.values().find(|hash| has_majority(voter_sets, |voter| hashes.get(&voter) == Some(hash)));
    agreed.map_or(Comparison::NoMajority, |agreed| {
        Comparison::Outvoted(
            hashes.iter().filter(|(_, hash)| *hash != agreed).map(|(node, _)| NodeId(*node)).collect(),
        )
    })
}

/// Answers a log id with the state hash after that entry, as a little-endian `u64`.
pub(super) async fn answer(group: Arc<Group>, _from: NodeId, payload: Bytes) -> Result<Bytes, Refusal> {
    let hash = hash_at(&group, messages::to_log_id(raft::decode(payload)?)).await.ok_or(Refusal::Busy)?;
    Ok(Bytes::copy_from_slice(&hash.to_le_bytes()))
}

async fn hash_at(group: &Group, at: LogId<u64>) -> Option<u64> {
    let (applied, hash) = timeout(HASH_TIMEOUT, group.machine.hash_after(at.index)).await.ok()?.ok()?;
    if applied == at { blocking(hash).await.ok() } else { None }
}

/// Replaces the replica with an empty one. It has a task of its own, so that no caller's deadline stops it halfway.
pub(super) fn rebuild(runner: Arc<Inner>, group: GroupId) {
    leasehold_task::spawn(async move {
        if let Err(error) = replace(&runner, group).await {
            (runner.config.on_fatal)(group, &format!("it can't be rebuilt: {error}"));
        }
    });
}

async fn replace(runner: &Arc<Inner>, group: GroupId) -> Result<(), CreateError> {
    let _locked = runner.add_remove_lock.lock().await;
    if runner.group(group).is_none() {
        return Ok(());
    }
    tracing::error!(group = group.0, "the replica's state differs from the majority's: discarding it");
    set_lost_writes(runner, true).await?;
    runner.remove(group).await?;
    if group == GroupId::CONTROL {
        // The whole node has acted on the wrong state.
        (runner.config.on_fatal)(group, "its state was corrupt; start the node again to rebuild it");
        return Ok(());
    }
    runner.create(group, IfEmpty::Join).await
}
