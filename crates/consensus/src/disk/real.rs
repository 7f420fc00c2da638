//! [`Disk`] on the real file system.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::panic::RefUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::fs::FallocateFlags;
use rustix::io::Errno;

use super::{Disk, DiskFile};

/// Zeros are written in pieces of this size.
const ZEROS_BYTES: usize = 128 << 10;
/// A smaller write into preallocated space is followed by a block of zeros. The first write to such space changes file
/// metadata, which slows its sync. Writing ahead spreads that cost over many small writes.
const SMALL_WRITE_BYTES: usize = ZEROS_BYTES / 8;

/// A directory of the machine's file system.
#[derive(Debug)]
pub struct RealDisk {
    root: PathBuf,
    /// Kept open for [`Disk::sync_dir`]. `None` after that has failed, because only one caller is told of a lost change.
    dir: Mutex<Option<File>>,
}

// Released code may rely on this. A sync that panics counts as failed.
impl RefUnwindSafe for RealDisk {}

impl RealDisk {
    /// Opens the directory, creating it and its parents if necessary.
    ///
    /// # Errors
    /// On an I/O error.
    pub fn open(root: &Path) -> io::Result<Self> {
        fs::create_dir_all(root)?;
        let dir = File::open(root)?;
        if let Some(parent) = root.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            File::open(parent)?.sync_all()?;
        }
        Ok(Self { root: root.to_owned(), dir: Mutex::new(Some(dir)) })
    }
}

impl Disk for RealDisk {
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(self.root.join(name))?;
        Ok(Arc::new(RealFile::new(file)))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(true).open(self.root.join(name))?;
        Ok(Arc::new(RealFile::new(file)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.root.join(from), self.root.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.root.join(name))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.root)? {
            names.extend(entry?.file_name().into_string());
        }
        names.sort();
        Ok(names)
    }

    fn sync_dir(&self) -> io::Result<()> {
        let mut healthy = self.dir.lock();
        let dir = healthy.take().ok_or_else(|| io::Error::other("a sync of the directory has failed"))?;
        dir.sync_all()?;
        *healthy = Some(dir);
        Ok(())
    }
}

#[derive(Debug)]
struct RealFile {
    file: File,
    /// The preallocated range at the end of the file that has never been written.
    unwritten: Mutex<Range<u64>>,
}

impl RealFile {
    fn new(file: File) -> Self {
        Self { file, unwritten: Mutex::default() }
    }
}

impl DiskFile for RealFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let end = offset.saturating_add(bytes.len() as u64);
        let mut unwritten = self.unwritten.lock();
        if end > unwritten.start {
            let ahead = if bytes.len() < SMALL_WRITE_BYTES { ZEROS_BYTES as u64 } else { 0 };
            unwritten.start = end.saturating_add(ahead).min(unwritten.end).max(end);
            write_zeros(&self.file, end..unwritten.start)?;
        }
        self.file.write_all_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn preallocate(&self, len: u64) -> io::Result<()> {
        let written = self.len()?;
        require_free_space(&self.file, len.saturating_sub(written))?;
        match rustix::fs::fallocate(&self.file, FallocateFlags::empty(), 0, len) {
            Ok(()) => *self.unwritten.lock() = written..len,
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => write_zeros(&self.file, written..len)?,
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }
}

/// Call it before allocating `bytes` for `file`. An allocation that fails takes all free space for a moment, and so makes small
/// writes to other files fail too.
///
/// # Errors
/// [`io::ErrorKind::StorageFull`] if the file system reports too little space.
pub fn require_free_space(file: &File, bytes: u64) -> io::Result<()> {
    // Some file systems report no sizes.
    let Some(stats) = rustix::fs::fstatvfs(file).ok().filter(|stats| stats.f_blocks > 0) else {
        return Ok(());
    };
    let blocks = if rustix::process::geteuid().is_root() { stats.f_bfree } else { stats.f_bavail };
    if blocks.saturating_mul(stats.f_frsize) < bytes { Err(Errno::NOSPC.into()) } else { Ok(()) }
}

fn write_zeros(file: &File, range: Range<u64>) -> io::Result<()> {
    static ZEROS: [u8; ZEROS_BYTES] = [0; ZEROS_BYTES];
    for at in range.clone().step_by(ZEROS_BYTES) {
        let piece = usize::try_from(range.end - at).map_or(ZEROS_BYTES, |left| left.min(ZEROS_BYTES));
        file.write_all_at(&ZEROS[..piece], at)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zeros_written_ahead_change_neither_the_length_nor_earlier_writes() {
        const LEN: usize = 3 * ZEROS_BYTES;
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk::open(dir.path()).unwrap().create("file").unwrap();
        file.write_at(&[9; 50], 0).unwrap();
        file.preallocate(LEN as u64).unwrap();
        let mut expected = vec![0; LEN];
        expected[..50].fill(9);
        for (offset, len) in [(10, 5), (ZEROS_BYTES, SMALL_WRITE_BYTES), (100, 7), (LEN - 20, 10), (200, 1)] {
            file.write_at(&vec![1; len], offset as u64).unwrap();
            expected[offset..offset + len].fill(1);
        }
        assert!(fs::read(dir.path().join("file")).unwrap() == expected);
    }
}
