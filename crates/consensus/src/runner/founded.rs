//! Replicas that begin with a state: written for a node that isn't running yet.
//!
//! Invariant: what is written is what a founder has that has applied the first entry, who the voters are, and nothing else:
//! the same place in the log, no vote, and a state that was there before. So nothing that runs later knows a difference.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::Path;

use leasehold_model::NodeId;
use openraft::{LogId, Membership, SnapshotMeta, StoredMembership};

use super::snapshots::{SnapshotDir, sync_dir};
use crate::types::GroupId;

/// Stores the replica of `group` below `groups`, the directory that [`RunnerConfig::dir`](super::RunnerConfig::dir) names:
/// founded by `voters`, with `state` in its machine. Blocks.
///
/// # Errors
/// When the disk fails, or there is a replica of the group already.
pub fn store_founded(
    groups: &Path,
    group: GroupId,
    voters: &BTreeSet<NodeId>,
    state: &[u8],
) -> io::Result<()> {
    let dir = groups.join(group.to_string());
    fs::create_dir(&dir)?;
    let voters: BTreeSet<u64> = voters.iter().map(|voter| voter.0).collect();
    let membership = Membership::new(vec![voters.clone()], voters);
    let first = LogId::default();
    let meta = SnapshotMeta {
        last_log_id: Some(first),
        last_membership: StoredMembership::new(Some(first), membership),
        snapshot_id: "founded".to_owned(),
    };
    SnapshotDir::new(dir).write(&meta, |out| out.write_all(state))?;
    sync_dir(groups)
}
