//! From an archive to the data directory of another cluster's first node.
//!
//! Invariant: the archive is read to its end before anything is written; what is written belongs to a cluster id that was
//! never used, so no node, log or snapshot of the old cluster ever mixes with it. The directory is marked from before the
//! first write until after the last: a node refuses one that was left half written.
//!
//! One directory is enough, whatever the size of either cluster: its node holds every group alone, the other nodes start
//! empty and join it, and the planner spreads replicas as it does whenever nodes join.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use leasehold_consensus::disk::LockError;
use leasehold_consensus::meta::MetaError;
use leasehold_consensus::runner::store_founded;
use leasehold_consensus::types::GroupId;
use leasehold_control::{ClusterId, FeatureLevels, NodeRecord};
use leasehold_model::{NodeId, Stamp, WallTime};
use leasehold_placement::Standing;
use leasehold_wire::{control, snapshot};

use super::file::{ArchiveError, Reader, Section, damaged};
use super::summary::{self, ArchiveSummary};
use crate::archive::dir::RestoreDir;
use crate::error::StartError;

/// Where to, and for whom.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreInto {
    /// The data directory: absent or empty.
    pub data: PathBuf,
    /// The new cluster's name.
    pub name: String,
    /// What the node is called.
    pub node: String,
    /// What fails together.
    pub zone: String,
    /// What is near each other.
    pub region: String,
    /// Share of the work.
    pub weight: u32,
    /// The feature levels that this program supports.
    pub levels: FeatureLevels,
}

/// What the time between the snapshot and its restoring counts as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counted {
    /// As time that passed: limits have refilled meanwhile as they do. This machine's clock says when it is.
    Passed(WallTime),
    /// As no time at all: shards go on where the snapshot stands.
    Nothing,
}

/// What became of it.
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
    /// The archive isn't good.
    #[error("the archive: {0}")]
    Archive(#[from] ArchiveError),
    /// The archive is of a cluster that this program can't run.
    #[error(
        "the archive is of a cluster at feature level {level}, this program supports {supported}: use a newer one"
    )]
    Level {
        /// The archive's.
        level: u32,
        /// This program's.
        supported: FeatureLevels,
    },
    /// There is something in the data directory.
    #[error("the data directory {path} isn't empty: move what is in it away, or name another")]
    NotEmpty {
        /// The directory.
        path: PathBuf,
    },
    /// The data directory is another process's, or can't be made.
    #[error("data directory {path}: {source}")]
    Data {
        /// Where.
        path: PathBuf,
        /// Why not.
        source: LockError,
    },
    /// The system refused something before anything was written.
    #[error("{what}: {source}")]
    System {
        /// What was being done.
        what: &'static str,
        /// What the system said.
        source: io::Error,
    },
    /// Writing failed; a part of it may be there.
    #[error("writing {what} failed: {source}; empty {path}, then restore again")]
    Write {
        /// What was being written.
        what: String,
        /// The directory.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
}

/// Makes the data directory of the first node of a new cluster from an archive. Blocks.
///
/// # Errors
/// [`RestoreError`] says whether anything was written.
pub fn restore(archive: &Path, into: &RestoreInto, counted: Counted) -> Result<Restored, RestoreError> {
    let summary = summary::read(archive)?;
    let level = summary.head.feature_level;
    if !into.levels.hold(level) {
        return Err(RestoreError::Level { level, supported: into.levels });
    }
    let cluster = draw_cluster()
        .map_err(|source| RestoreError::System { what: "drawing the new cluster's id", source })?;
    let at = match counted {
        Counted::Passed(wall) => Stamp(wall.0),
        Counted::Nothing => Stamp::ZERO,
    };
    let data = RestoreDir::begin(&into.data)?;
    let failed = |what: &str| {
        let (what, path) = (what.to_owned(), into.data.clone());
        move |error: MetaError| RestoreError::Write { what, path, source: io::Error::other(error) }
    };
    let node = data.node();
    write_groups(archive, into, &Anew { cluster, node, at, from: summary.head.cluster }, &data)?;
    data.finish(cluster, &into.name).map_err(failed("the node's identity"))?;
    Ok(Restored { archive: summary, cluster, node })
}

/// What the new cluster's states begin with.
struct Anew {
    cluster: ClusterId,
    node: NodeId,
    at: Stamp,
    from: ClusterId,
}

fn write_groups(
    archive: &Path,
    into: &RestoreInto,
    anew: &Anew,
    data: &RestoreDir,
) -> Result<(), RestoreError> {
    let file = File::open(archive).map_err(|source| ArchiveError::Read { section: Section::Head, source })?;
    let mut reader = Reader::open(BufReader::new(file))?;
    let voters = BTreeSet::from([anew.node]);
    while let Some((part, state)) = reader.next()? {
        let group = GroupId(part.group);
        let state = begin_anew(group, &state, into, anew)?;
        store_founded(&data.groups(), group, &voters, &state).map_err(|source| RestoreError::Write {
            what: Section::Group(group).to_string(),
            path: into.data.clone(),
            source,
        })?;
    }
    Ok(())
}

/// A group's state as the new cluster begins with it.
fn begin_anew(
    group: GroupId,
    state: &[u8],
    into: &RestoreInto,
    anew: &Anew,
) -> Result<Vec<u8>, ArchiveError> {
    let section = Section::Group(group);
    if group.shard().is_some() {
        let mut values = snapshot::decode_snapshot(state).map_err(|error| damaged(section, error))?;
        values.begin_anew(anew.at);
        return Ok(snapshot::encode_snapshot(&values));
    }
    let mut values = control::decode_snapshot(state).map_err(|error| damaged(section, error))?;
    let what = format!("restored from a snapshot of cluster {}", anew.from);
    values.begin_anew(anew.cluster, record(into, anew.node), anew.at, &what);
    Ok(control::encode_snapshot(&values))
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
        standing: Standing::Active,
        levels: into.levels,
    }
}

fn draw_cluster() -> io::Result<ClusterId> {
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
