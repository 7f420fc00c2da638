//! Detects a *rollback*: a log that has lost synced writes, as when an older copy of its disk is restored.
//! The detection is stored until the node's replicas are rebuilt.
//!
//! Invariant: the high-water mark, the log's last synced position, is written after the sync that it
//! describes, so an intact log never ends before it. The mark itself is not synced. After a power cut it may
//! be old or torn, which can hide a loss but never invents one.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Buf, BufMut};
use crc32c::crc32c;

use crate::disk::{Disk, DiskFile};

const MARK: &str = ".high-water";
/// An empty file that exists from the detection of a loss to the end of the rebuild.
const ROLLED_BACK: &str = "rolled-back";
const POSITION_BYTES: usize = 16;
const MARK_BYTES: usize = POSITION_BYTES + 4;

/// A segment's sequence, and an offset in it.
type Position = (u64, u64);

/// The high-water mark and the data loss flag of one log.
#[derive(Debug)]
pub(crate) struct LostWrites {
    disk: Arc<dyn Disk>,
    /// `None` if the disk had no room for it.
    mark: Option<Arc<dyn DiskFile>>,
    detected: AtomicBool,
}

impl LostWrites {
    pub(super) fn open(disk: Arc<dyn Disk>) -> io::Result<Self> {
        let names = disk.list()?;
        let exists = |wanted| names.iter().any(|name| name == wanted);
        let mark = match if exists(MARK) { disk.open(MARK) } else { disk.create(MARK) } {
            Err(error) if super::is_full(&error) => None,
            opened => Some(opened?),
        };
        Ok(Self { disk, mark, detected: exists(ROLLED_BACK).into() })
    }

    /// Compares the end of the recovered log with the mark. Must precede the first write.
    pub(super) fn check(&self, end: Position) -> io::Result<()> {
        if let Some(synced) = self.read_mark().filter(|synced| *synced > end) {
            tracing::error!(?synced, ?end, "the log has lost synced writes");
            self.set_detected(true)?;
            self.advance(end);
        }
        Ok(())
    }

    /// Records that the log is synced up to here.
    pub(super) fn advance(&self, (sequence, offset): Position) {
        let Some(mark) = &self.mark else { return };
        let mut bytes = [0; MARK_BYTES];
        let (position, mut checksum) = bytes.split_at_mut(POSITION_BYTES);
        position[..8].copy_from_slice(&sequence.to_le_bytes());
        position[8..].copy_from_slice(&offset.to_le_bytes());
        checksum.put_u32_le(crc32c(position));
        // An old mark is still true, and the log's own writes report a failing disk.
        let _ = mark.write_at(&bytes, 0);
    }

    fn read_mark(&self) -> Option<Position> {
        let mut bytes = [0; MARK_BYTES];
        self.mark.as_ref()?.read_at(&mut bytes, 0).ok()?;
        let (mut position, mut checksum) = bytes.split_at(POSITION_BYTES);
        (crc32c(position) == checksum.get_u32_le()).then(|| (position.get_u64_le(), position.get_u64_le()))
    }

    /// Whether the log is known to lack something that this node acknowledged.
    pub(crate) fn is_detected(&self) -> bool {
        self.detected.load(Ordering::SeqCst)
    }

    /// Blocks until the change is durable.
    pub(crate) fn set_detected(&self, detected: bool) -> io::Result<()> {
        self.detected.store(detected, Ordering::SeqCst);
        match if detected { self.disk.create(ROLLED_BACK).map(drop) } else { self.disk.remove(ROLLED_BACK) } {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            Ok(()) | Err(_) => self.disk.sync_dir(),
        }
    }
}
