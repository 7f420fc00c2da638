//! An exclusive lock on a data directory.
//!
//! Invariant: a directory has at most one [`DirLock`], across all processes. The kernel releases it when the process
//! exits, so it never goes stale.

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// The lock file. It is not removed on unlock.
const NAME: &str = "LOCK";

/// Holds the lock until it is dropped.
#[derive(Debug)]
pub struct DirLock {
    _file: File,
}

/// Why a directory can't be locked. The caller should report it and exit.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another process holds the lock.
    #[error(
        "{path}: in use by another process{holder}; stop it, or give this node a data directory of its own"
    )]
    Held {
        /// The directory.
        path: PathBuf,
        /// ` (pid N)` when the holder wrote its id.
        holder: String,
    },
    /// The directory or the lock file can't be created or opened.
    #[error("{path}: can't be locked: {source}")]
    Io {
        /// The directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

impl DirLock {
    /// Locks the directory. A missing one is created for this user alone, because it will hold the key secret.
    ///
    /// # Errors
    /// If another process holds the lock, or on an I/O error.
    pub fn acquire(dir: &Path) -> Result<Self, LockError> {
        let failed = |source| LockError::Io { path: dir.to_owned(), source };
        dir.parent().map_or(Ok(()), fs::create_dir_all).map_err(failed)?;
        DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed)?;
        let path = dir.join(NAME);
        let open = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path);
        let mut file = open.map_err(failed)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(LockError::Held { path: dir.to_owned(), holder: holder(&path) });
            }
            Err(TryLockError::Error(source)) => return Err(failed(source)),
        }
        // The pid is only used in error messages, so a failed write is harmless.
        let _ = file.set_len(0).and_then(|()| write!(file, "{}", std::process::id()));
        Ok(Self { _file: file })
    }
}

fn holder(path: &Path) -> String {
    let text = fs::read_to_string(path).unwrap_or_default();
    text.trim().parse::<u32>().map(|pid| format!(" (pid {pid})")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_has_one_holder_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let held = DirLock::acquire(dir.path()).unwrap();
        let refused = DirLock::acquire(dir.path()).unwrap_err().to_string();
        assert!(
            refused.contains(&format!("in use by another process (pid {})", std::process::id())),
            "{refused}"
        );
        drop(held);
        DirLock::acquire(dir.path()).unwrap();
    }
}
