//! Restores an archive into the data directory of a new cluster's first node.
//!
//! Invariant: the whole archive is verified before anything is written. The new cluster gets a fresh id, so no node, log or
//! snapshot of the old one can mix with it. A marker file exists from before the first write until after the last, and a
//! node refuses a directory that has it.
//!
//! One directory is enough, whatever the size of either cluster: its node holds every group alone, the other nodes start
//! empty and join it, and the planner spreads replicas as it does whenever nodes join.

use std::collections::BTreeSet;
use std::error::Error;
use std::fs::File;
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use leasehold_consensus::disk::LockError;
use leasehold_consensus::meta::MetaError;
use leasehold_consensus::runner::store_initial_replica;
use leasehold_consensus::types::GroupId;
use leasehold_control::{ClusterId, FeatureLevels, NodeRecord};
use leasehold_model::{NodeId, Stamp, WallTime};
use leasehold_placement::NodeState;
use leasehold_shard::{Bounds, Shard};
use leasehold_wire::{control, snapshot};

use super::file::{ArchiveError, Reader, Section, damaged};
use super::summary::{self, ArchiveSummary};
use crate::archive::dir::RestoreDir;
use crate::error::StartError;

/// The destination of a restore, and the settings of its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreInto {
    /// The data directory: absent or empty.
    pub data: PathBuf,
    /// The new cluster's name.
    pub name: String,
    /// The node's name.
    pub node: String,
    /// The node's failure domain, such as an availability zone.
    pub zone: String,
    /// The node's region.
    pub region: String,
    /// The node's relative share of replicas.
    pub weight: u32,
    /// The feature levels that this program supports.
    pub levels: FeatureLevels,
}

/// How a restore treats the time since the archive was saved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElapsedTime {
    /// Limits refill up to the given current time.
    Passed(WallTime),
    /// Nothing refills: shard clocks resume from their saved values.
    Nothing,
}

/// The result of a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The archive.
    pub archive: ArchiveSummary,
    /// The new cluster.
    pub cluster: ClusterId,
    /// Its first node.
    pub node: NodeId,
}

/// Why an archive wasn't restored. Unless it says otherwise, nothing was written.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The archive is invalid.
    #[error("the archive: {0}")]
    Archive(#[from] ArchiveError),
    /// This binary does not support the archive's feature level.
    #[error(
        "the archive is of a cluster at feature level {level}, this program supports {supported}: use a newer one"
    )]
    Level {
        /// The archive's level.
        level: u32,
        /// The levels that this binary supports.
        supported: FeatureLevels,
    },
    /// The data directory is not empty.
    #[error("the data directory {path} isn't empty: move what is in it away, or name another")]
    NotEmpty {
        /// The directory.
        path: PathBuf,
    },
    /// The data directory is locked by another process, or cannot be created.
    #[error("data directory {path}: {source}")]
    Data {
        /// The directory.
        path: PathBuf,
        /// The cause.
        source: LockError,
    },
    /// A system call failed before any state was written.
    #[error("{what}: {source}")]
    System {
        /// What was being done.
        what: &'static str,
        /// The I/O error.
        source: io::Error,
    },
    /// A write failed. The directory may hold a partial restore.
    #[error("writing {what} failed: {source}; empty {path}, then restore again")]
    Write {
        /// What was being written.
        what: String,
        /// The directory.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
}

/// Makes the data directory of the first node of a new cluster from an archive. Blocks.
///
/// # Errors
/// [`RestoreError`] says whether anything was written.
pub fn restore(archive: &Path, into: &RestoreInto, time: ElapsedTime) -> Result<Restored, RestoreError> {
    let summary = summary::read(archive)?;
    let level = summary.head.feature_level;
    if !into.levels.contains(level) {
        return Err(RestoreError::Level { level, supported: into.levels });
    }
    let cluster = random_cluster_id()
        .map_err(|source| RestoreError::System { what: "generating the new cluster's id", source })?;
    let at = match time {
        ElapsedTime::Passed(wall) => Stamp(wall.0),
        ElapsedTime::Nothing => Stamp::ZERO,
    };
    let data = RestoreDir::begin(&into.data)?;
    let failed = |what: &str| {
        let (what, path) = (what.to_owned(), into.data.clone());
        move |error: MetaError| RestoreError::Write { what, path, source: io::Error::other(error) }
    };
    let node = data.node();
    write_groups(
        archive,
        into,
        &NewCluster { cluster, node, at, restored_from: summary.head.cluster },
        &data,
    )?;
    data.finish(cluster, &into.name).map_err(failed("the node's identity"))?;
    Ok(Restored { archive: summary, cluster, node })
}

/// The identity and start time of the restored cluster.
struct NewCluster {
    cluster: ClusterId,
    node: NodeId,
    at: Stamp,
    restored_from: ClusterId,
}

fn write_groups(
    archive: &Path,
    into: &RestoreInto,
    new: &NewCluster,
    data: &RestoreDir,
) -> Result<(), RestoreError> {
    let file = File::open(archive).map_err(|source| ArchiveError::Read { section: Section::Head, source })?;
    let mut reader = Reader::open(BufReader::new(file))?;
    let voters = BTreeSet::from([new.node]);
    while let Some((group_header, state)) = reader.next()? {
        let group = GroupId(group_header.group);
        let state = initial_state(group, &state, into, new)?;
        store_initial_replica(&data.replicas_dir(), group, &voters, &state).map_err(|source| {
            RestoreError::Write { what: Section::Group(group).to_string(), path: into.data.clone(), source }
        })?;
    }
    Ok(())
}

/// Converts a saved state into the group's initial state in the new cluster.
fn initial_state(
    group: GroupId,
    state: &[u8],
    into: &RestoreInto,
    new: &NewCluster,
) -> Result<Vec<u8>, ArchiveError> {
    let section = Section::Group(group);
    if group.shard().is_some() {
        return initial_shard_state(state, new.at).map_err(|error| damaged(section, error));
    }
    let mut values = control::decode_snapshot(state).map_err(|error| damaged(section, error))?;
    let what = format!("restored from a snapshot of cluster {}", new.restored_from);
    values.prepare_for_new_cluster(new.cluster, record(into, new.node), new.at, &what);
    Ok(control::encode_snapshot(&values))
}

fn initial_shard_state(saved: &[u8], at: Stamp) -> Result<Vec<u8>, Box<dyn Error>> {
    let bounds = Bounds::default();
    let (mut values, replication) = {
        let mut shard = snapshot::read_shard(&mut &*saved, saved.len() as u64, bounds)?;
        shard.end_refill_lease();
        (shard.snapshot(), shard.replication().for_new_cluster())
    };
    values.prepare_for_new_cluster(at);
    let mut state = Vec::new();
    snapshot::write_shard(&Shard::restore(values, bounds)?.with_replication(replication).view(), &mut state)?;
    Ok(state)
}

/// The node registers its addresses when it starts.
fn record(into: &RestoreInto, id: NodeId) -> NodeRecord {
    NodeRecord {
        id,
        name: into.node.as_str().into(),
        peer_address: "".into(),
        gossip_address: "".into(),
        client_address: "".into(),
        zone: into.zone.as_str().into(),
        region: into.region.as_str().into(),
        weight: into.weight,
        standing: NodeState::Active,
        levels: into.levels,
    }
}

fn random_cluster_id() -> io::Result<ClusterId> {
    let mut id = [0; 16];
    getrandom::fill(&mut id).map_err(io::Error::other)?;
    Ok(ClusterId(u128::from_be_bytes(id).max(1)))
}

impl From<StartError> for RestoreError {
    fn from(error: StartError) -> Self {
        match error {
            StartError::Data { path, source } => Self::Data { path, source },
            StartError::System { what, source } => Self::System { what, source },
            other @ (StartError::Meta(_)
            | StartError::Log(_)
            | StartError::LogGone { .. }
            | StartError::Level { .. }
            | StartError::Unfinished { .. }
            | StartError::Bind { .. }
            | StartError::Setting { .. }
            | StartError::Replica(_)) => {
                Self::System { what: "making the data directory", source: io::Error::other(other) }
            }
        }
    }
}

#[cfg(test)]
mod tests;
