//! The async interface of the log.
//!
//! Invariant: changes accepted by [`Log::write`] are written in call order, even if the caller is cancelled. The queue
//! is bounded in bytes.

use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};

use super::batcher::Batcher;
use super::engine::Engine;
use super::read::Reader;
use super::record::entries_bytes;
use super::rollback::LostWrites;
use super::sync::Overlap;
#[cfg(feature = "simulated")]
use super::task::start;
#[cfg(not(feature = "simulated"))]
use super::thread::start;
use super::{Change, GroupId, LogConfig, OnFatal, OpenError, WriteError};
use crate::disk::{Disk, RealDisk};

/// The size of the write queue. Callers wait when it is full.
const QUEUE_KIB_MAX: u32 = 64 << 10;

/// A shared handle to a log and its writer. Dereferences to [`Reader`].
#[derive(Clone, Debug)]
pub struct Log(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    reader: Reader,
    batcher: Batcher,
    overlap: Arc<Overlap>,
    /// Detects a disk that has lost synced writes, as when an older copy of it is restored.
    lost_writes: Arc<LostWrites>,
    capacity: Arc<Semaphore>,
    full: watch::Receiver<bool>,
}

impl Deref for Log {
    type Target = Reader;

    fn deref(&self) -> &Reader {
        &self.0.reader
    }
}

impl Log {
    /// Opens or creates the log in `dir`, and blocks while replaying it. The caller must hold the data directory's
    /// [lock](crate::disk::DirLock).
    ///
    /// `on_fatal` has to end the process.
    ///
    /// # Errors
    /// When an acknowledged record can't be read back, or the disk fails.
    pub fn open(dir: &Path, config: LogConfig, on_fatal: OnFatal) -> Result<Self, OpenError> {
        Self::open_on(Arc::new(RealDisk::open(dir)?), config, on_fatal)
    }

    /// As [`Self::open`], on any disk.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_on(disk: Arc<dyn Disk>, config: LogConfig, on_fatal: OnFatal) -> Result<Self, OpenError> {
        let lost_writes = Arc::new(LostWrites::open(Arc::clone(&disk))?);
        let engine =
            Engine::open_checked(disk, config, Arc::clone(&on_fatal), Some(Arc::clone(&lost_writes)))?;
        let reader = engine.reader();
        let (full, overlap) = (engine.full(), engine.overlap());
        let writer = start(engine, on_fatal)?;
        Ok(Self(Arc::new(Shared {
            reader,
            batcher: Batcher::new(writer, Arc::clone(&overlap)),
            overlap,
            lost_writes,
            capacity: Arc::new(Semaphore::new(QUEUE_KIB_MAX as usize)),
            full,
        })))
    }

    /// Makes a change and returns when it is durable.
    ///
    /// # Errors
    /// See [`WriteError`]. After [`WriteError::Stopped`] the change may or may not have been made.
    pub async fn write(&self, group: GroupId, change: Change) -> Result<(), WriteError> {
        let permit = self.reserve(&change).await?;
        let (sender, receiver) = oneshot::channel();
        let done = Box::new(move |result| {
            drop(permit);
            // The caller may have been cancelled.
            let _ = sender.send(result);
        });
        // Nothing is aborted: cancelling this token wakes all callers of a batch together.
        let batch_finished = self.0.batcher.push(group, change, done)?;
        batch_finished.cancelled().await;
        receiver.await.unwrap_or(Err(WriteError::Stopped))
    }

    /// Lets a write on a slow disk be synced beside the syncs in progress, instead of after them. Call it only once no release
    /// without feature level 10 can start on this log.
    pub fn enable_overlapping_syncs(&self) {
        self.0.overlap.is_enabled.store(true, Relaxed);
    }

    /// Whether the log refuses entries because the disk is full. The writer polls for free space.
    #[must_use]
    pub fn full(&self) -> watch::Receiver<bool> {
        self.0.full.clone()
    }

    /// Whether [`Self::close`] was called.
    pub(crate) fn is_closed(&self) -> bool {
        self.0.capacity.is_closed()
    }

    pub(crate) fn is_cpu_scarce(&self) -> bool {
        self.0.overlap.is_cpu_scarce()
    }

    pub(crate) fn lost_writes(&self) -> &LostWrites {
        &self.0.lost_writes
    }

    /// Waits for the changes that were accepted, and ends the writer. Later ones get [`WriteError::Stopped`]. Blocks.
    pub fn close(&self) {
        self.0.close();
    }

    async fn reserve(&self, change: &Change) -> Result<OwnedSemaphorePermit, WriteError> {
        let bytes = match change {
            Change::Append(entries) => entries_bytes(entries),
            Change::Vote(_) | Change::Truncate(_) | Change::Purge(_) | Change::Clear => 0,
        };
        let kib = u32::try_from(bytes.div_ceil(1024)).unwrap_or(u32::MAX).clamp(1, QUEUE_KIB_MAX);
        let permit = Arc::clone(&self.0.capacity).acquire_many_owned(kib).await;
        permit.map_err(|_| WriteError::Stopped)
    }
}

impl Shared {
    fn close(&self) {
        self.capacity.close();
        self.batcher.close();
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.close();
    }
}
