//! Inspects and restores backup archives of a cluster, without a running node.

use std::path::Path;

use leasehold_cluster::archive::{self, RestoreInto};
// A `PartSummary` describes one Raft group of an archive. `ElapsedTime`, formerly `Counted`, says how long restored
// counters have refilled.
pub use leasehold_cluster::archive::{
    ArchiveError, ArchiveSummary, Counted, ElapsedTime, PartSummary, RestoreError, Restored, read,
};

use crate::boot::{StartError, cluster};
use crate::clock;
use crate::config::Config;

/// Why nothing was restored.
#[derive(Debug, thiserror::Error)]
pub enum NotRestored {
    /// The configuration is for a standalone node.
    #[error("the configuration has no section `cluster:`, and snapshots are restored only into a cluster")]
    Alone,
    /// The node's name cannot be determined.
    #[error("{0}")]
    Node(#[from] StartError),
    /// The archive or the data directory is unusable.
    #[error("{0}")]
    Restore(#[from] RestoreError),
}

/// Restores an archive into the configured data directory, as the first node of a new cluster. Counters refill for the time
/// since the backup, unless `as_saved` is set. Blocks on the disk.
///
/// # Errors
/// [`NotRestored`].
pub fn restore(config: &Config, archive: &Path, as_saved: bool) -> Result<Restored, NotRestored> {
    let section = config.cluster.as_ref().ok_or(NotRestored::Alone)?;
    let into = RestoreInto {
        data: section.data.clone(),
        name: section.name.clone(),
        node: section.node.clone().map_or_else(cluster::host_name, Ok)?,
        zone: section.zone.clone(),
        region: section.region.clone(),
        weight: section.weight,
        levels: section.levels,
    };
    let elapsed = if as_saved { ElapsedTime::Nothing } else { ElapsedTime::Passed(clock::wall()) };
    Ok(archive::restore(archive, &into, elapsed)?)
}
