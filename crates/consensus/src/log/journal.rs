//! Journals, in which a write is made durable while its segment is still syncing an earlier one.
//!
//! A second sync of the segment would wait for the first, because they share pages. A sync of another file does not.
//!
//! A journal is a ring without a header: it holds a segment's byte at that byte's offset modulo [`JOURNAL_BYTES`]. A record's
//! checksum covers its segment and offset, so stale bytes never pass as a record.
//!
//! Invariant: bytes in a journal are overwritten only after the segment has synced them.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::record::{self, HEAD_BYTES};
use crate::disk::{Disk, DiskFile};

/// At 300 commits a second and 5 ms syncs, few writes find these all busy. Beyond that, sharing a sync saves CPU.
pub(super) const JOURNALS: usize = 3;
/// Part of the stored format, unlike their number.
const JOURNAL_BYTES: u64 = 256 << 10;
const SUFFIX: &str = ".journal";

/// One journal. Its file is created on first use, so a fast disk has none.
#[derive(Debug)]
pub(super) struct Journal {
    disk: Arc<dyn Disk>,
    number: usize,
    file: Option<Arc<dyn DiskFile>>,
}

impl Journal {
    pub(super) fn all(disk: &Arc<dyn Disk>) -> Vec<Self> {
        (0..JOURNALS).map(|number| Self { disk: Arc::clone(disk), number, file: None }).collect()
    }

    /// Whether the ring holds these bytes of a segment in one piece.
    pub(super) const fn can_hold(unsynced: Range<u64>) -> bool {
        unsynced.start / JOURNAL_BYTES == unsynced.end / JOURNAL_BYTES
    }

    /// Durably stores the bytes that a segment has at `offset`.
    pub(super) fn store(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(create(self.disk.as_ref(), self.number)?),
        };
        file.write_at(bytes, offset % JOURNAL_BYTES)?;
        // Only a write can be refused for lack of space. A failed sync stops the log, whatever its kind.
        file.sync_data().map_err(io::Error::other)
    }
}

/// Writes every block once, so that later syncs change no metadata.
fn create(disk: &dyn Disk, number: usize) -> io::Result<Arc<dyn DiskFile>> {
    let file = disk.create(&format!("{number}{SUFFIX}"))?;
    file.write_at(&vec![0; to_usize(JOURNAL_BYTES)], 0)?;
    disk.sync_dir().map_err(io::Error::other)?;
    Ok(file)
}

/// The contents of the journals that a start finds.
pub(super) struct FoundJournals(Vec<(String, Vec<u8>)>);

impl FoundJournals {
    /// `names` are the disk's files.
    pub(super) fn read(disk: &dyn Disk, names: &[String]) -> io::Result<Self> {
        let read = |name: &String| {
            let file = disk.open(name)?;
            let mut bytes = vec![0; to_usize(file.len()?.min(JOURNAL_BYTES))];
            file.read_at(&mut bytes, 0)?;
            Ok((name.clone(), bytes))
        };
        names.iter().filter(|name| name.ends_with(SUFFIX)).map(read).collect::<Result<_, _>>().map(Self)
    }

    /// Writes the records that only a journal has into a segment's `file`, and into `bytes`, its contents. The caller syncs.
    pub(super) fn restore(&self, sequence: u64, file: &dyn DiskFile, bytes: &mut [u8]) -> io::Result<()> {
        let mut offset = HEAD_BYTES as u64;
        while let Some(rest) = bytes.get_mut(to_usize(offset)..).filter(|_| !self.0.is_empty()) {
            if let Some(len) = record::valid_len(rest, sequence, offset) {
                offset += len as u64;
            } else if let Some(record) = self.record_at(sequence, offset)
                && let Some(place) = rest.get_mut(..record.len())
            {
                place.copy_from_slice(record);
                file.write_at(record, offset)?;
            } else {
                break;
            }
        }
        Ok(())
    }

    /// Removes the files. After a rollback of the disk, their records could otherwise pass as those of a later segment.
    pub(super) fn remove(self, disk: &dyn Disk) -> io::Result<()> {
        self.0.iter().try_for_each(|(name, _)| disk.remove(name))
    }

    fn record_at(&self, sequence: u64, offset: u64) -> Option<&[u8]> {
        self.0.iter().find_map(|(_, ring)| {
            let rest = ring.get(to_usize(offset % JOURNAL_BYTES)..)?;
            rest.get(..record::valid_len(rest, sequence, offset)?)
        })
    }
}

fn to_usize(offset: u64) -> usize {
    usize::try_from(offset).unwrap_or(usize::MAX)
}
