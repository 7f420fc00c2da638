//! Archives of whole clusters, for those who have no running node: looked at, and restored into the directory that a node's
//! configuration names.

use std::path::Path;

use leasehold_cluster::archive::{self, RestoreInto};
pub use leasehold_cluster::archive::{
    ArchiveError, ArchiveSummary, Counted, PartSummary, RestoreError, Restored, read,
};

use crate::boot::{StartError, cluster};
use crate::clock;
use crate::config::Config;

/// Why nothing was restored.
#[derive(Debug, thiserror::Error)]
pub enum NotRestored {
    /// The configuration is of a node that runs alone.
    #[error("the configuration has no section `cluster:`, and snapshots are restored only into a cluster")]
    Alone,
    /// The configuration doesn't say who the node is.
    #[error("{0}")]
    Node(#[from] StartError),
    /// The archive, or the directory.
    #[error("{0}")]
    Restore(#[from] RestoreError),
}

/// Makes the data directory that the configuration names from an archive: the first node of a new cluster. The time since
/// the archive was saved counts as time that passed, unless `as_saved`. Blocks.
///
/// # Errors
/// [`NotRestored`].
pub fn restore(config: &Config, archive: &Path, as_saved: bool) -> Result<Restored, NotRestored> {
    let named = config.cluster.as_ref().ok_or(NotRestored::Alone)?;
    let into = RestoreInto {
        data: named.data.clone(),
        name: named.name.clone(),
        node: named.node.clone().map_or_else(cluster::host_name, Ok)?,
        zone: named.zone.clone(),
        region: named.region.clone(),
        weight: named.weight,
        levels: named.levels,
    };
    let counted = if as_saved { Counted::Nothing } else { Counted::Passed(clock::wall()) };
    Ok(archive::restore(archive, &into, counted)?)
}
