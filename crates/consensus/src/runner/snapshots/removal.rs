//! Removes a large file without stalling the log.
//!
//! A file system frees all blocks of a removed file at once, and syncs of other files wait for that. So a
//! file is shrunk in steps after it is unlinked.
//!
//! Invariant: a file is shrunk only if nobody can read it any more. Readers hold a shared lock.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Freeing this much delays a sync by a few milliseconds at most.
const STEP_BYTES: u64 = 1 << 20;

/// Opens a file that stays whole for as long as it is open. One that is being removed is not found.
pub(super) fn open_to_read(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    // Where locks are not supported, nothing is shrunk either.
    if matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)) || file.metadata()?.nlink() == 0 {
        return Err(io::ErrorKind::NotFound.into());
    }
    Ok(file)
}

/// Removes a file if it is there.
pub(super) fn remove_gradually(path: &Path) -> io::Result<()> {
    let unread = OpenOptions::new().write(true).open(path).ok().filter(|file| file.try_lock().is_ok());
    super::remove(path)?;
    if let Some(file) = unread {
        // Closing the file frees whatever is left.
        let _ = shrink(&file);
    }
    Ok(())
}

fn shrink(file: &File) -> io::Result<()> {
    let metadata = file.metadata()?;
    // Another hard link can be part of an operator's copy of the directory.
    if metadata.nlink() == 0 {
        for steps in (1..metadata.len().div_ceil(STEP_BYTES)).rev() {
            file.set_len(steps * STEP_BYTES)?;
            file.sync_data()?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;

    use super::*;

    const LEN: u64 = 3 * STEP_BYTES;

    fn large_file() -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        File::create(&path).unwrap().set_len(LEN).unwrap();
        (dir, path)
    }

    #[test]
    fn a_file_that_nobody_reads_is_shrunk_and_removed() {
        let (_dir, path) = large_file();
        let unlocked = File::open(&path).unwrap();
        remove_gradually(&path).unwrap();
        assert_eq!((path.exists(), unlocked.metadata().unwrap().len()), (false, STEP_BYTES));
        remove_gradually(&path).unwrap();
    }

    #[test]
    fn a_reader_and_a_hard_link_keep_the_whole_file() {
        let (_dir, path) = large_file();
        let reader = open_to_read(&path).unwrap();
        remove_gradually(&path).unwrap();
        assert_eq!((path.exists(), reader.metadata().unwrap().len()), (false, LEN));

        let (dir, path) = large_file();
        fs::hard_link(&path, dir.path().join("link")).unwrap();
        remove_gradually(&path).unwrap();
        assert_eq!(fs::metadata(dir.path().join("link")).unwrap().len(), LEN);
    }

    #[test]
    fn a_file_that_is_being_removed_is_not_found() {
        let (_dir, path) = large_file();
        let remover = File::open(&path).unwrap();
        remover.lock().unwrap();
        assert_eq!(open_to_read(&path).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
