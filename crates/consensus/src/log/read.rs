//! Reads log entries.
//!
//! Invariant: entries come from the cache or pass their checksum. Files are read outside the index lock, so the writer
//! never waits for a read.
//!
//! A `Run` is consecutive entries in one record. An entry is *live* until it
//! is purged or truncated, and `Moved` if compaction has copied it.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use leasehold_model::Nanos;
use parking_lot::Mutex;

use super::index::{Index, Run, SegmentFile};
use super::record::{self, Record};
use super::{Entry, EntryId, GroupId, GroupState};

/// Reads a log concurrently with its writer.
#[derive(Clone, Debug)]
pub struct Reader {
    index: Arc<Mutex<Index>>,
}

/// Why stored entries can't be read. The process must exit.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The bytes on the disk aren't those that were written.
    #[error("group {group}: entries {low} to {high} are damaged (log segment {segment}, byte {offset})")]
    Damaged {
        /// The group.
        group: GroupId,
        /// First entry of the record.
        low: u64,
        /// Last entry of the record.
        high: u64,
        /// The segment's sequence number.
        segment: u64,
        /// The byte offset in the segment.
        offset: u64,
    },
    /// The file can't be read.
    #[error("the log can't be read: {0}")]
    Io(#[from] io::Error),
}

/// The disk usage of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The number of segment files.
    pub segments: usize,
    /// Their allocated size.
    pub disk_bytes: u64,
    /// The size of all records with a live entry.
    pub live_bytes: u64,
}

impl Reader {
    pub(super) fn new(index: Arc<Mutex<Index>>) -> Self {
        Self { index }
    }

    /// Every group that has ever been written, cleared ones too.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupId> {
        self.index.lock().groups.keys().copied().collect()
    }

    /// The state of a group; the default if it is unknown.
    #[must_use]
    pub fn state(&self, group: GroupId) -> GroupState {
        self.index.lock().groups.get(&group).map(|log| log.state()).unwrap_or_default()
    }

    /// The log's disk usage.
    #[must_use]
    pub fn usage(&self) -> Usage {
        let index = self.index.lock();
        Usage { segments: index.files.len(), disk_bytes: index.disk_bytes(), live_bytes: index.live.bytes() }
    }

    /// The mean duration of a write and its sync since the last call; `None` if there was none.
    #[must_use]
    pub fn take_sync_time(&self) -> Option<Nanos> {
        let (count, total_ns) = std::mem::take(&mut self.index.lock().syncs);
        total_ns.checked_div(count).map(Nanos)
    }

    /// Reads the stored entries in `range`, in order. Stops at about `bytes_max`, but not before the first entry.
    ///
    /// Blocks on the disk for entries that aren't in memory.
    ///
    /// # Errors
    /// When an entry exists and can't be read.
    pub fn read(&self, group: GroupId, range: Range<u64>, bytes_max: u64) -> Result<Vec<Entry>, ReadError> {
        match self.plan(group, range, bytes_max) {
            Plan::Cached(entries) => Ok(entries),
            Plan::Stored(records) => read_all(group, &records),
        }
    }

    /// Like [`Self::read`], but never blocks. Returns `None` if the entries are not cached.
    #[must_use]
    pub fn read_cached(&self, group: GroupId, range: Range<u64>, bytes_max: u64) -> Option<Vec<Entry>> {
        match self.plan(group, range, bytes_max) {
            Plan::Cached(entries) => Some(entries),
            Plan::Stored(_) => None,
        }
    }

    /// The id of a live entry.
    pub(crate) fn entry_id(&self, group: GroupId, index: u64) -> Option<EntryId> {
        let run = *self.index.lock().groups.get(&group)?.runs_of(index, index).next()?;
        Some(EntryId { term: run.term, node: run.node, index })
    }

    /// Drops the entries up to and including `upto` from the cache. They can still be read from the disk.
    pub(crate) fn evict(&self, group: GroupId, upto: u64) {
        if let Some(log) = self.index.lock().groups.get_mut(&group) {
            log.cache.purge(upto);
        }
    }

    /// The last entry that has to be purged so that those up to `upto` take no more than `bytes_max` on the disk.
    pub(crate) fn purge_index_to_fit(&self, group: GroupId, upto: u64, bytes_max: u64) -> Option<u64> {
        let index = self.index.lock();
        let mut bytes = 0;
        let beyond =
            index.groups.get(&group)?.runs.iter().rev().skip_while(|run| run.low > upto).find(|run| {
                bytes += run.location.map_or(0, |location| u64::from(location.len));
                bytes > bytes_max
            });
        beyond.map(|run| run.high.min(upto))
    }

    fn plan(&self, group: GroupId, range: Range<u64>, bytes_max: u64) -> Plan {
        let index = self.index.lock();
        let nothing = Plan::Cached(Vec::new());
        let Some(log) = index.groups.get(&group) else { return nothing };
        let (Some(first), Some(last)) = (log.runs.front(), log.runs.back()) else { return nothing };
        let low = range.start.max(first.low);
        let Some(high) = range.end.checked_sub(1).map(|high| high.min(last.high)).filter(|high| low <= *high)
        else {
            return nothing;
        };
        if let Some(entries) = log.cache.read(low, high, bytes_max) {
            return Plan::Cached(entries);
        }
        let mut bytes = 0_u64;
        let runs = log.runs_of(low, high).take_while(|run| {
            let fits = bytes == 0 || bytes < bytes_max;
            bytes = bytes.saturating_add(run.location.map_or(0, |location| location.len.into()));
            fits
        });
        let wanted = runs.map(|run| Run { low: run.low.max(low), high: run.high.min(high), ..*run });
        Plan::Stored(wanted.map(|run| (run, stored(&index, &run))).collect())
    }
}

enum Plan {
    Cached(Vec<Entry>),
    /// The open files stay readable when their segments are removed meanwhile.
    Stored(Vec<(Run, SegmentFile)>),
}

fn stored(index: &Index, run: &Run) -> SegmentFile {
    let location = run.location.expect("recovery ends with a location for every run");
    index.files.get(&location.segment).expect("a segment stays while an entry in it lives").clone()
}

fn read_all(group: GroupId, records: &[(Run, SegmentFile)]) -> Result<Vec<Entry>, ReadError> {
    let mut entries = Vec::new();
    for (run, file) in records {
        entries.extend(read_run(group, run, file)?);
    }
    Ok(entries)
}

/// Reads the entries of one run from the record that holds them.
pub(super) fn read_run(group: GroupId, run: &Run, from: &SegmentFile) -> Result<Vec<Entry>, ReadError> {
    let location = run.location.expect("recovery ends with a location for every run");
    let mut bytes = vec![0; usize::try_from(location.len).expect("records fit in memory")];
    from.file.read_at(&mut bytes, location.offset)?;
    let damaged = ReadError::Damaged {
        group,
        low: run.low,
        high: run.high,
        segment: location.segment,
        offset: location.offset,
    };
    let found = match record::decode(&Bytes::from(bytes), location.segment, location.offset) {
        Some((owner, Record::Entries(found) | Record::Moved(found), _)) if owner == group => found,
        _ => return Err(damaged),
    };
    let expected = run.high - run.low + 1;
    match found.slice(run.low, run.high) {
        Some(entries) if u64::try_from(entries.len()) == Ok(expected) => Ok(entries),
        _ => Err(damaged),
    }
}
