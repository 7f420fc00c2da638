//! Naming and creation of segment files.
//!
//! Invariant: a `.seg` file has a complete, synced header. It is written under a temporary name first, so a crash
//! cannot leave a partial header that looks like corruption.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use super::GroupId;
use super::index::GroupLog;
use super::record::{HEAD_BYTES, Head, RecordBatch};
use super::sync::SegmentSyncer;
use crate::disk::{Disk, DiskFile};

/// The temporary name of a new segment.
const UNFINISHED: &str = "next.tmp";

/// A segment that is open for appends.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) sequence: u64,
    /// The preallocated size.
    pub(super) len: u64,
    /// Where the next record goes.
    pub(super) end: u64,
    /// How far the file is synced. Later writes may be durable in a journal.
    pub(super) synced: u64,
    pub(super) syncer: SegmentSyncer,
}

pub(super) fn name(sequence: u64) -> String {
    format!("{sequence:016x}.seg")
}

/// The sequence in a segment's name; `None` for other files.
pub(super) fn sequence(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".seg").filter(|digits| digits.len() == 16)?;
    u64::from_str_radix(digits, 16).ok()
}

/// Removes a partly created segment.
pub(super) fn remove_unfinished(disk: &dyn Disk) -> io::Result<()> {
    match disk.remove(UNFINISHED) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Creates a segment of at least `len` bytes, with at least `free_bytes` after its header.
pub(super) fn create(disk: &dyn Disk, head: &RecordBatch, len: u64, free_bytes: u64) -> io::Result<Segment> {
    let end = head.len();
    let len = len.max(end.saturating_add(free_bytes)).next_multiple_of(4096);
    let sequence = head.segment();

    let file = disk.create(UNFINISHED)?;
    file.preallocate(len)?;
    file.write_at(head.bytes(), 0)?;
    file.sync_data()?;
    // The rename may be durable even on error, and the new header fixes where the previous segment ends. So hide
    // the error kind: after "disk full" the caller would keep appending to that segment.
    disk.rename(UNFINISHED, &name(sequence)).and_then(|()| disk.sync_dir()).map_err(io::Error::other)?;
    Ok(Segment { syncer: SegmentSyncer::new(Arc::clone(&file)), file, sequence, len, end, synced: end })
}

/// Encodes a segment header with the end offset of the previous segment, and each group's vote and log bounds.
pub(super) fn head(segment: u64, previous_end: u64, groups: &BTreeMap<GroupId, GroupLog>) -> RecordBatch {
    let mut states = RecordBatch::new(segment, HEAD_BYTES as u64);
    for (group, log) in groups {
        let state = log.state();
        states.bounds(*group, state.purged, state.last);
        if let Some(vote) = state.vote {
            states.vote(*group, vote);
        }
    }
    let mut head = RecordBatch::new(segment, 0);
    let head_bytes = HEAD_BYTES as u64 + states.len();
    head.head(Head { segment, previous_end, head_bytes });
    head.extend(states);
    head
}
