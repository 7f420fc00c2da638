//! The file operations that the log needs, as traits so that tests can inject lost, torn and corrupted writes.
//!
//! Invariant: file contents are durable only after [`DiskFile::sync_data`], and directory entries only after
//! [`Disk::sync_dir`]. All calls block, so they belong on the log's writer thread.

mod lock;
mod real;
pub mod sim;

use std::fmt;
use std::io;
use std::sync::Arc;

pub use lock::{DirLock, LockError};
pub use real::{RealDisk, require_free_space};

/// A directory without subdirectories.
pub trait Disk: fmt::Debug + Send + Sync + 'static {
    /// Creates a file, or truncates an existing one.
    ///
    /// # Errors
    /// On an I/O error.
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens a file that exists, to read and write.
    ///
    /// # Errors
    /// On an I/O error.
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;

    /// Renames a file atomically.
    ///
    /// # Errors
    /// On an I/O error.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Unlinks a file. Open handles can still read it.
    ///
    /// # Errors
    /// On an I/O error.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Lists the file names, sorted.
    ///
    /// # Errors
    /// On an I/O error.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Makes creations, renames and removals durable.
    ///
    /// # Errors
    /// On an I/O error, after which their durability is unknown.
    fn sync_dir(&self) -> io::Result<()>;

    /// The simulated time that a sync takes on top of the usual.
    #[cfg(feature = "simulated")]
    fn sync_delay(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }
}

/// One open file.
pub trait DiskFile: fmt::Debug + Send + Sync + 'static {
    /// Length in bytes.
    ///
    /// # Errors
    /// On an I/O error.
    fn len(&self) -> io::Result<u64>;

    /// True when the file has no bytes.
    ///
    /// # Errors
    /// On an I/O error.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Fills the whole buffer from `offset` on.
    ///
    /// # Errors
    /// `UnexpectedEof` past the end, or another I/O error.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Writes all bytes at `offset`.
    ///
    /// # Errors
    /// On an I/O error. The write may have been partial.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes the bytes and the length durable.
    ///
    /// # Errors
    /// On an I/O error. Durability is then unknown, even if a retry succeeds.
    fn sync_data(&self) -> io::Result<()>;

    /// Allocates `len` bytes, which read as zeros: later writes below `len` don't run out of space.
    ///
    /// # Errors
    /// `StorageFull` if the disk is full, or another I/O error.
    fn preallocate(&self, len: u64) -> io::Result<()>;
}
