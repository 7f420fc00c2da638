//! The rollback fault: replaces a log's segments with an older copy, which loses synced writes.

use std::io;

use leasehold_consensus::disk::Disk;
use leasehold_consensus::disk::sim::SimDisk;

/// Names and contents.
pub type Files = Vec<(String, Vec<u8>)>;

/// Whether the file is a segment of the log.
pub fn is_segment(name: &str) -> bool {
    name.ends_with(".seg")
}

/// The files with a `wanted` name, as the running node sees them.
///
/// # Errors
/// If a disk operation fails.
pub fn copy(disk: &SimDisk, wanted: impl Fn(&str) -> bool) -> io::Result<Files> {
    let read = |name: String| {
        let file = disk.open(&name)?;
        let mut bytes = vec![0; file.len()? as usize];
        file.read_at(&mut bytes, 0)?;
        Ok((name, bytes))
    };
    disk.list()?.into_iter().filter(|name| wanted(name)).map(read).collect()
}

/// Leaves only `files` on the disk.
///
/// # Errors
/// If a disk operation fails.
pub fn restore(disk: &SimDisk, files: &Files) -> io::Result<()> {
    disk.set_capacity(None);
    disk.list()?.iter().try_for_each(|name| disk.remove(name))?;
    for (name, bytes) in files {
        let file = disk.create(name)?;
        file.write_at(bytes, 0)?;
        file.sync_data()?;
    }
    disk.sync_dir()
}
