//! Log recovery: replays every segment and distinguishes a torn write from corruption.
//!
//! Invariant: the result is a prefix of the writes that includes every acknowledged one, unless the corruption
//! is in the last writes, which no marker covers. Anything else is an error, because a node that may have lost data must not vote.
//!
//! A segment's *head* is its header. The next segment *seals* it, by recording where it ends. A `Run` is
//! consecutive entries in one record, and `Moved` entries are those that compaction copied.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::index::{Effect, Index, Run, SegmentFile};
use super::journal::FoundJournals;
use super::record::{self, Entries, HEAD_BYTES, Head, Location, Record};
use super::segment;
use super::{GroupId, OpenError};
use crate::disk::{Disk, DiskFile};

/// The state rebuilt from the segments.
#[derive(Debug, Default)]
pub(super) struct Recovered {
    pub(super) index: Index,
    /// 0 when there is no segment.
    pub(super) last_sequence: u64,
    pub(super) last_end: u64,
}

/// A segment being read.
struct Scan {
    sequence: u64,
    file: Arc<dyn DiskFile>,
    bytes: Bytes,
    head: Head,
}

pub(super) fn recover(disk: &dyn Disk) -> Result<Recovered, OpenError> {
    segment::remove_unfinished(disk)?;
    let names = disk.list()?;
    let sequences: Vec<u64> = names.iter().filter_map(|name| segment::sequence(name)).collect();
    let journals = FoundJournals::read(disk, &names)?;
    let open = |sequence: &u64| {
        Scan::open(disk, *sequence, Some(&journals).filter(|_| Some(sequence) == sequences.last()))
    };

    let mut recovered = Recovered::default();
    let mut next = sequences.first().map(open).transpose()?;
    for at in 0..sequences.len() {
        let Some(scan) = next.take() else { break };
        next = sequences.get(at + 1).map(open).transpose()?;
        let sealed_at = next.as_ref().map(|next| next.head.previous_end);
        if let Some(gap) = next.as_ref().filter(|next| next.sequence != scan.sequence + 1) {
            return Err(damaged(gap.sequence, 0, "the segment before it is missing"));
        }
        recovered.replay(&scan, at == 0, sealed_at)?;
    }
    recovered.check_complete()?;
    journals.remove(disk)?;
    disk.sync_dir()?;
    Ok(recovered)
}

impl Scan {
    fn open(disk: &dyn Disk, sequence: u64, journals: Option<&FoundJournals>) -> Result<Self, OpenError> {
        let file = disk.open(&segment::name(sequence))?;
        let len = usize::try_from(file.len()?).map_err(io::Error::other)?;
        let mut bytes = vec![0; len];
        file.read_at(&mut bytes, 0)?;
        if let Some(journals) = journals {
            journals.restore(sequence, file.as_ref(), &mut bytes)?;
        }
        let bytes = Bytes::from(bytes);
        match record::decode(&bytes, sequence, 0) {
            Some((_, Record::Head(head), _)) if head.segment == sequence => {
                Ok(Self { sequence, file, bytes, head })
            }
            _ => Err(damaged(sequence, 0, "its first record can't be read")),
        }
    }

    fn len(&self) -> u64 {
        u64::try_from(self.bytes.len()).expect("a length fits in 64 bits")
    }

    fn record_at(&self, offset: u64) -> Option<(GroupId, Record, u64)> {
        let start = usize::try_from(offset).ok().filter(|start| *start < self.bytes.len())?;
        record::decode(&self.bytes.slice(start..), self.sequence, offset)
    }

    /// Finds a sync marker which proves that the bytes at `offset` were synced.
    fn marker_after(&self, offset: u64) -> Option<u64> {
        let offsets = (offset.next_multiple_of(8)..self.len()).step_by(8).skip(1);
        let mut markers = offsets.filter(|at| {
            let start = usize::try_from(*at).unwrap_or(usize::MAX);
            self.bytes.get(start..).and_then(|bytes| record::marker(bytes, self.sequence, *at)) > Some(offset)
        });
        markers.next()
    }
}

impl Recovered {
    fn replay(&mut self, scan: &Scan, first: bool, sealed_at: Option<u64>) -> Result<(), OpenError> {
        let mut offset = HEAD_BYTES as u64;
        let mut known_synced = scan.head.head_bytes;
        let end = loop {
            if sealed_at == Some(offset) {
                break offset;
            }
            let Some((group, record, len)) = scan.record_at(offset) else {
                break scan.end_at(offset, sealed_at)?;
            };
            if offset >= scan.head.head_bytes {
                if let Record::Marker { synced } = record
                    && synced <= offset
                {
                    known_synced = synced;
                } else {
                    let location = location(scan.sequence, offset, len);
                    let replayed = self.replay_record(group, record, location);
                    replayed.map_err(|what| damaged(scan.sequence, offset, what))?;
                }
            } else if first {
                self.restore_head(group, &record);
            } else {
                self.check_head(group, &record, scan, offset)?;
            }
            offset += len;
        };
        if sealed_at.is_none() {
            scan.write_back(known_synced, end)?;
        }
        (self.last_sequence, self.last_end) = (scan.sequence, end);
        self.index.files.insert(scan.sequence, SegmentFile { file: Arc::clone(&scan.file), len: scan.len() });
        Ok(())
    }

    /// Restores the state of deleted segments from the oldest segment's header.
    /// It has each group's vote and `Bounds`: the ids of its last purged entry and of its last entry.
    fn restore_head(&mut self, group: GroupId, record: &Record) {
        let log = self.index.groups.entry(group).or_default();
        if let Record::Bounds { purged, last } = record {
            log.set_bounds(*purged, *last);
        } else if let Record::Vote(vote) = record {
            log.vote = Some(*vote);
        }
    }

    /// The header of a later segment must match the replayed state.
    fn check_head(&self, group: GroupId, record: &Record, scan: &Scan, offset: u64) -> Result<(), OpenError> {
        let state = self.index.groups.get(&group).map(|log| log.state()).unwrap_or_default();
        let same = if let Record::Bounds { purged, last } = record {
            (state.purged, state.last) == (*purged, *last)
        } else if let Record::Vote(vote) = record {
            state.vote == Some(*vote)
        } else {
            false
        };
        if same {
            Ok(())
        } else {
            Err(damaged(scan.sequence, offset, "it doesn't continue the one before it"))
        }
    }

    fn replay_record(
        &mut self,
        group: GroupId,
        record: Record,
        location: Location,
    ) -> Result<(), &'static str> {
        let log = self.index.groups.entry(group).or_default();
        let effect = match record {
            Record::Entries(entries) if entries.first.index == log.next_index() => {
                Effect::Append { run: run(&entries, location), entries: Vec::new() }
            }
            Record::Entries(_) => return Err("entries don't follow the last one"),
            Record::Moved(entries) => Effect::Moved(run(&entries, location)),
            Record::Vote(vote) => Effect::Vote(vote),
            Record::Truncate { from, last } => Effect::Truncate { from, last },
            Record::Purge(upto) => Effect::Purge(upto),
            Record::Clear => Effect::Clear,
            Record::Head(_) | Record::Bounds { .. } | Record::Marker { .. } => {
                return Err("a record is out of place");
            }
        };
        self.index.apply(group, effect);
        Ok(())
    }

    /// Checks that every live entry was found.
    fn check_complete(&self) -> Result<(), OpenError> {
        for (group, log) in &self.index.groups {
            if let Some(lost) = log.runs.iter().find(|run| run.location.is_none()) {
                let what = format!("entries {} to {} of group {group} are missing", lost.low, lost.high);
                return Err(damaged(self.last_sequence, self.last_end, &what));
            }
        }
        Ok(())
    }
}

impl Scan {
    /// Where the segment ends when no record can be read at `offset`.
    fn end_at(&self, offset: u64, sealed_at: Option<u64>) -> Result<u64, OpenError> {
        if sealed_at.is_some() || offset < self.head.head_bytes {
            return Err(damaged(self.sequence, offset, "a synced record can't be read"));
        }
        match self.marker_after(offset) {
            Some(marker) => {
                let what = format!("a record can't be read that was synced before byte {marker} was written");
                Err(damaged(self.sequence, offset, &what))
            }
            None => Ok(offset),
        }
    }

    /// Rewrites and syncs the last writes. If their sync failed or never ran, they may exist only in the page cache.
    fn write_back(&self, from: u64, to: u64) -> io::Result<()> {
        let range = usize::try_from(from).map_err(io::Error::other)?
            ..usize::try_from(to).map_err(io::Error::other)?;
        if let Some(bytes) = self.bytes.get(range).filter(|bytes| !bytes.is_empty()) {
            self.file.write_at(bytes, from)?;
        }
        self.file.sync_data()
    }
}

fn run(entries: &Entries, location: Location) -> Run {
    Run {
        term: entries.first.term,
        node: entries.first.node,
        low: entries.first.index,
        high: entries.last_index(),
        location: Some(location),
    }
}

fn location(segment: u64, offset: u64, len: u64) -> Location {
    Location { segment, offset, len: u32::try_from(len).expect("a record's length is 32 bits") }
}

fn damaged(segment: u64, offset: u64, what: &str) -> OpenError {
    OpenError::Damaged { segment, offset, what: what.to_owned() }
}
