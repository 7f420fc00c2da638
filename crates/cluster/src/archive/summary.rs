//! Verifies an archive and summarizes its contents.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use leasehold_consensus::types::GroupId;
use leasehold_control::Control;
use leasehold_model::{NodeId, ShardId, Stamp};
use leasehold_shard::{Bounds, Shard};
use leasehold_wire::archive::{ArchiveHead, ArchivePart};
use leasehold_wire::{control, snapshot};

use super::file::{ArchiveError, Reader, Section, VerifiedFile, damaged};

/// The summary of a valid archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveSummary {
    /// The header, which identifies the cluster.
    pub head: ArchiveHead,
    /// The groups, in the file's order.
    pub parts: Vec<PartSummary>,
    /// SHA-256 of the file.
    pub hash: [u8; 32],
    /// The file's size.
    pub bytes: u64,
}

/// One group in an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartSummary {
    /// The shard; none for the control group.
    pub shard: Option<ShardId>,
    /// The leader that it comes from.
    pub node: NodeId,
    /// Bytes of its state.
    pub bytes: u64,
    /// The group's last timestamp.
    pub last: Stamp,
    /// The number of counters. For the control group, the number of domains with rules.
    pub entries: u64,
    /// The number of outstanding leases. For the control group, the number of nodes.
    pub others: u64,
}

/// Reads an archive to its end. Blocks.
///
/// # Errors
/// [`ArchiveError`] names the invalid part.
pub fn read(path: &Path) -> Result<ArchiveSummary, ArchiveError> {
    let file = File::open(path).map_err(|source| ArchiveError::Read { section: Section::Head, source })?;
    let mut reader = Reader::open(BufReader::new(file))?;
    let head = reader.head().clone();
    let mut parts = Vec::new();
    while let Some((part, state)) = reader.next()? {
        parts.push(summarise(&part, &state, head.shards)?);
    }
    let VerifiedFile { hash, bytes } = reader.end()?;
    Ok(ArchiveSummary { head, parts, hash, bytes })
}

fn summarise(part: &ArchivePart, state: &[u8], shards: u32) -> Result<PartSummary, ArchiveError> {
    let group = GroupId(part.group);
    let (last, entries, others) = match group.shard() {
        Some(_) => {
            let (shard, leases) = shard(group, state)?;
            (shard.last(), shard.keys(), leases)
        }
        None => {
            let control = control(state, shards)?;
            (control.last(), control.rules().len(), control.nodes().len())
        }
    };
    let count = |many: usize| u64::try_from(many).unwrap_or(u64::MAX);
    Ok(PartSummary {
        shard: group.shard(),
        node: part.node,
        bytes: part.bytes,
        last,
        entries: count(entries),
        others: count(others),
    })
}

/// Decodes a shard and counts its outstanding leases.
fn shard(group: GroupId, state: &[u8]) -> Result<(Shard, usize), ArchiveError> {
    let section = Section::Group(group);
    let values = snapshot::decode_snapshot(state).map_err(|error| damaged(section, error))?;
    let leases = values.ledger.leases.len();
    let shard = Shard::restore(values, Bounds::default()).map_err(|error| damaged(section, error))?;
    Ok((shard, leases))
}

/// Decodes the control state and checks its shard count against the header's.
fn control(state: &[u8], shards: u32) -> Result<Control, ArchiveError> {
    let section = Section::Group(GroupId::CONTROL);
    let values = control::decode_snapshot(state).map_err(|error| damaged(section, error))?;
    let control = Control::restore(values).map_err(|error| damaged(section, error))?;
    if control.cluster().is_none_or(|cluster| cluster.shards != shards) {
        return Err(damaged(section, "its shard count differs from the header's"));
    }
    Ok(control)
}
