//! Rarely written node metadata: identity, snapshot indexes and the latest rules version.
//!
//! Invariant: a write is durable when it returns, and a node's identity never changes.
//!
//! sled alone is not durable: on Linux its `flush` only starts write-back, and its background flusher only logs
//! failures. So that flusher is off, and each write is followed by a sync of every file and directory. This is slow,
//! but happens only a few times an hour.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

use crate::types::GroupId;

/// sled's page cache. The store is tiny.
const CACHE_BYTES: u64 = 4 << 20;
/// The maximum size of a value, which bounds its cost at startup.
pub const VALUE_BYTES_MAX: usize = 64 << 10;

/// How many times to poll for a previous instance to release the store. After that, sled reports the lock error.
const RELEASE_POLLS_MAX: u32 = 1_000;
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(5);

const CLUSTER: &[u8] = b"identity/cluster";
const NODE: &[u8] = b"identity/node";
const RULES: &[u8] = b"rules/version";

/// The metadata of one data directory. Calls block on the disk.
#[derive(Debug)]
pub struct Meta {
    db: sled::Db,
    dir: PathBuf,
    /// Serializes each write together with its syncs.
    writing: Mutex<()>,
}

/// The node that owns a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's id.
    pub cluster: u128,
    /// The node's id in it.
    pub node: u64,
}

/// Why metadata can't be read or written: the process must exit.
#[derive(Debug, thiserror::Error)]
pub enum MetaError {
    /// The directory belongs to another node.
    #[error(
        "this data directory belongs to node {} of cluster {:x}, not to node {} of cluster {:x}: \
         give the node a data directory of its own",
        .here.node, .here.cluster, .asked.node, .asked.cluster
    )]
    OtherIdentity {
        /// The stored identity.
        here: Identity,
        /// The requested identity.
        asked: Identity,
    },
    /// A stored value has an unexpected format.
    #[error("metadata {key}: not what this version writes there")]
    Malformed {
        /// The key.
        key: String,
    },
    /// A value is longer than [`VALUE_BYTES_MAX`].
    #[error("metadata {key}: {bytes} bytes, more than {VALUE_BYTES_MAX}")]
    TooLong {
        /// The key.
        key: String,
        /// Its length.
        bytes: usize,
    },
    /// The store failed.
    #[error("metadata: {0}")]
    Store(#[from] sled::Error),
    /// The disk failed.
    #[error("metadata can't be synced: {0}")]
    Io(#[from] io::Error),
}

impl MetaError {
    /// The I/O error behind this one, if any.
    #[must_use]
    pub fn io_error(&self) -> Option<&io::Error> {
        if let Self::Store(sled::Error::Io(error)) | Self::Io(error) = self { Some(error) } else { None }
    }
}

impl Meta {
    /// Opens or creates the store in a dedicated directory. The caller must hold the data directory's
    /// [lock](crate::disk::DirLock).
    ///
    /// # Errors
    /// When the store or the disk fails.
    pub fn open(dir: &Path) -> Result<Self, MetaError> {
        await_release(dir)?;
        let config = sled::Config::new().path(dir).cache_capacity(CACHE_BYTES).flush_every_ms(None);
        let meta = Self { db: config.open()?, dir: dir.to_owned(), writing: Mutex::new(()) };
        meta.sync()?;
        if let Some(parent) = dir.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            File::open(parent)?.sync_all()?;
        }
        Ok(meta)
    }

    /// The stored identity; `None` for a new directory.
    ///
    /// # Errors
    /// When the store fails or the value is malformed.
    pub fn identity(&self) -> Result<Option<Identity>, MetaError> {
        let Some(cluster) = self.number::<16>(CLUSTER)? else { return Ok(None) };
        let node = self.number::<8>(NODE)?.ok_or_else(|| malformed(NODE))?;
        Ok(Some(Identity { cluster: u128::from_be_bytes(cluster), node: u64::from_be_bytes(node) }))
    }

    /// Stores the identity permanently.
    ///
    /// # Errors
    /// If a different one is stored, or the store or the disk fails.
    pub fn set_identity(&self, asked: Identity) -> Result<(), MetaError> {
        match self.identity()? {
            Some(here) if here == asked => Ok(()),
            Some(here) => Err(MetaError::OtherIdentity { here, asked }),
            None => {
                let mut batch = sled::Batch::default();
                batch.insert(CLUSTER, &asked.cluster.to_be_bytes());
                batch.insert(NODE, &asked.node.to_be_bytes());
                self.write(batch)
            }
        }
    }

    /// The index of the last entry in a group's newest snapshot.
    ///
    /// # Errors
    /// When the store fails or the value is malformed.
    pub fn snapshot_index(&self, group: GroupId) -> Result<Option<u64>, MetaError> {
        Ok(self.number(&snapshot_key(group))?.map(u64::from_be_bytes))
    }

    /// Records the index of a durable snapshot, or clears it.
    ///
    /// # Errors
    /// When the store or the disk fails.
    pub fn set_snapshot_index(&self, group: GroupId, index: Option<u64>) -> Result<(), MetaError> {
        self.set_number(&snapshot_key(group), index)
    }

    /// The newest rules version that this node has used.
    ///
    /// # Errors
    /// When the store fails or the value is malformed.
    pub fn rules_version(&self) -> Result<Option<u64>, MetaError> {
        Ok(self.number(RULES)?.map(u64::from_be_bytes))
    }

    /// Stores the rules version.
    ///
    /// # Errors
    /// When the store or the disk fails.
    pub fn set_rules_version(&self, version: u64) -> Result<(), MetaError> {
        self.set_number(RULES, Some(version))
    }

    /// Reads a value stored by [`Self::put`].
    ///
    /// # Errors
    /// When the store fails.
    pub fn get(&self, key: &str) -> Result<Option<Vec<u8>>, MetaError> {
        Ok(self.db.get(custom_key(key))?.map(|value| value.to_vec()))
    }

    /// Stores a value under a caller-defined key.
    ///
    /// # Errors
    /// When it is longer than [`VALUE_BYTES_MAX`], or the store or the disk fails.
    pub fn put(&self, key: &str, value: &[u8]) -> Result<(), MetaError> {
        if value.len() > VALUE_BYTES_MAX {
            return Err(MetaError::TooLong { key: key.to_owned(), bytes: value.len() });
        }
        let mut batch = sled::Batch::default();
        batch.insert(custom_key(key), value);
        self.write(batch)
    }

    /// Removes a value stored by [`Self::put`].
    ///
    /// # Errors
    /// When the store or the disk fails.
    pub fn remove(&self, key: &str) -> Result<(), MetaError> {
        let mut batch = sled::Batch::default();
        batch.remove(custom_key(key));
        self.write(batch)
    }

    fn number<const N: usize>(&self, key: &[u8]) -> Result<Option<[u8; N]>, MetaError> {
        let Some(value) = self.db.get(key)? else { return Ok(None) };
        let bytes = <[u8; N]>::try_from(value.as_ref()).map_err(|_| malformed(key))?;
        Ok(Some(bytes))
    }

    fn set_number(&self, key: &[u8], number: Option<u64>) -> Result<(), MetaError> {
        let mut batch = sled::Batch::default();
        match number {
            Some(number) => batch.insert(key, &number.to_be_bytes()),
            None => batch.remove(key),
        }
        self.write(batch)
    }

    fn write(&self, batch: sled::Batch) -> Result<(), MetaError> {
        let _writing = self.writing.lock();
        self.db.apply_batch(batch)?;
        self.db.flush()?;
        Ok(self.sync()?)
    }

    fn sync(&self) -> io::Result<()> {
        self.db.flush()?;
        sync_tree(&self.dir)
    }
}

/// Waits for sled's file lock, which its threads can hold briefly after the store is dropped. The data directory's lock
/// excludes other processes.
fn await_release(dir: &Path) -> io::Result<()> {
    let file = match File::open(dir.join("db")) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    for _ in 0..RELEASE_POLLS_MAX {
        match file.try_lock() {
            Ok(()) => break,
            Err(TryLockError::WouldBlock) => thread::sleep(RELEASE_POLL_INTERVAL),
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
    Ok(())
}

/// Syncs `dir` recursively, because sled writes several files.
fn sync_tree(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            sync_tree(&entry.path())?;
            continue;
        }
        match File::open(entry.path()) {
            Ok(file) => file.sync_data()?,
            // sled replaces files of its own while it runs.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    File::open(dir)?.sync_all()
}

fn snapshot_key(group: GroupId) -> Vec<u8> {
    [b"snapshot/".as_slice(), &group.0.to_be_bytes()].concat()
}

fn custom_key(key: &str) -> Vec<u8> {
    [b"other/".as_slice(), key.as_bytes()].concat()
}

fn malformed(key: &[u8]) -> MetaError {
    MetaError::Malformed { key: String::from_utf8_lossy(key).into_owned() }
}

#[cfg(test)]
mod tests;
