//! Disk faults: a small file system that can be filled, which needs root, and corrupted files.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The size of each write that fills the disk.
const BLOCK_BYTES: usize = 64 << 10;

/// A tmpfs that is unmounted on drop.
#[derive(Debug)]
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Creates the folder and mounts a file system of this size there.
    ///
    /// # Errors
    /// When `mount` is missing or refuses, as it does without root.
    pub fn mount(at: &Path, mebibytes: u32) -> io::Result<Self> {
        fs::create_dir_all(at)?;
        let size = format!("size={mebibytes}m");
        let mount = Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(at).output()?;
        if !mount.status.success() {
            return Err(io::Error::other(String::from_utf8_lossy(&mount.stderr).into_owned()));
        }
        Ok(Self(at.to_owned()))
    }

    /// Uses up all free space.
    ///
    /// # Panics
    /// When nothing can be written at all.
    pub fn fill(&self) {
        let mut ballast = File::create(self.ballast()).expect("the file system can be written to");
        let block = vec![1; BLOCK_BYTES];
        while ballast.write_all(&block).is_ok() {}
    }

    /// Frees that space again.
    ///
    /// # Panics
    /// When it wasn't filled.
    pub fn empty(&self) {
        fs::remove_file(self.ballast()).expect("it was filled before");
    }

    fn ballast(&self) -> PathBuf {
        self.0.join("ballast")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, because a node may still have files open.
        let _ = Command::new("umount").arg("-l").arg(&self.0).output();
    }
}

/// The newest segment of the log in a node's data directory.
///
/// # Panics
/// When there is none.
#[must_use]
pub fn newest_segment(data: &Path) -> PathBuf {
    files_ending_in(&data.join("log"), "seg").max().expect("a log has a segment")
}

fn files_ending_in(folder: &Path, extension: &str) -> impl Iterator<Item = PathBuf> {
    let files = fs::read_dir(folder).expect("the folder exists");
    let paths = files.map(|entry| entry.expect("the folder can be read").path());
    paths.filter(move |path| path.extension().is_some_and(|found| found == extension))
}

/// Flips a bit in the middle of what was written to a file that is preallocated with zeros. Removes the journals beside
/// it, which might repair it.
///
/// # Panics
/// When nothing was written to it.
pub fn damage(path: &Path) {
    let mut bytes = fs::read(path).expect("the segment can be read");
    let written = bytes.iter().rposition(|byte| *byte != 0).expect("something was written");
    let at = (written / 2..written).find(|at| bytes[*at] != 0).expect("not all of it is zeros");
    bytes[at] ^= 1;
    fs::write(path, bytes).expect("the segment can be written");
    for journal in files_ending_in(&path.with_file_name("."), "journal") {
        fs::remove_file(journal).expect("a journal can be removed");
    }
}
