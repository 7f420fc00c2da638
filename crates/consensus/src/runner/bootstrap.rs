//! Creates a replica with a given initial state, for a node that is not running yet.
//!
//! Invariant: it looks like an initial voter that has applied only the first membership entry and has never voted, so
//! later code needs no special case.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::Path;

use leasehold_model::NodeId;
use openraft::{LogId, Membership, SnapshotMeta, StoredMembership};

use super::snapshots::{SnapshotDir, sync_dir};
use crate::types::GroupId;

/// Stores a replica of `group` with these initial `voters` and this `state`. `groups` is
/// [`RunnerConfig::dir`](super::RunnerConfig::dir). Blocks.
///
/// # Errors
/// When the disk fails, or there is a replica of the group already.
pub fn store_initial_replica(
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
