//! Checks the data directory: write access, fsync latency, free space and file system type.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use rustix::fs::statfs;
use rustix::process::geteuid;

use super::Findings;
use crate::output;
use leasehold_loadgen::clock::now;

/// Enough timed writes that one outlier does not move the median.
const WRITES: usize = 40;
/// About the size of a busy shard's log entry.
const WRITE_BYTES: usize = 4_096;

/// Every exact check waits for such a write on two of three nodes.
const SYNC_SLOW: Duration = Duration::from_millis(10);
/// Slower followers miss heartbeats, which causes needless elections.
const SYNC_TOO_SLOW: Duration = Duration::from_millis(100);

/// Room for the log segments and two snapshots of a million counters.
const FREE_BYTES_WARN: u64 = 2 << 30;
/// Less, and the log is full within minutes.
const FREE_BYTES_MIN: u64 = 256 << 20;

/// File systems that are unsafe for Raft state: magic number, name and reason.
const UNSAFE_FILE_SYSTEMS: [(u64, &str, &str); 4] = [
    (0x0102_1994, "tmpfs", "data is lost on reboot"),
    (0x8584_58f6, "ramfs", "data is lost on reboot"),
    (0x794c_7630, "overlay", "data is lost with the container"),
    (0x6969, "nfs", "a write may take as long as the network, and a lock may not hold"),
];

/// The file system that holds a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Disk {
    pub(super) free_bytes: u64,
    pub(super) total_bytes: u64,
    pub(super) file_system_magic: u64,
}

/// The latency of a write plus fsync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SyncTimes {
    pub(super) median: Duration,
    pub(super) worst: Duration,
}

/// Checks the directory, or its nearest existing ancestor.
pub(super) fn check_directory(path: &Path, findings: &mut Findings) {
    let working = path.is_relative().then_some(Path::new("."));
    let Some(existing) = path.ancestors().chain(working).find(|ancestor| ancestor.exists()) else {
        let message = format!("{}: neither it nor a folder above it is there", path.display());
        return findings.fail("data", message, "name another with cluster.data, or --data");
    };
    let will_be_made = if existing == path { "" } else { ", to be made" };
    match write_times(existing) {
        Ok(times) => {
            findings.ok("data", format!("{}{will_be_made}: can be written", path.display()));
            check_file_owner(existing, findings);
            check_fsync(times, findings);
        }
        Err(error) => {
            let message =
                format!("{}{will_be_made}: {} can't be written: {error}", path.display(), existing.display());
            findings.fail("data", message, fix_for(error.kind(), path));
        }
    }
    match disk(existing) {
        Ok(disk) => check_disk(disk, findings),
        Err(error) => findings.warn("disk", format!("{}: {error}", existing.display()), ""),
    }
}

/// What to do about a write that failed.
pub(super) fn fix_for(error: ErrorKind, path: &Path) -> String {
    if error == ErrorKind::PermissionDenied {
        format!("as root: install -d -o USER -m 750 {}", path.display())
    } else if matches!(error, ErrorKind::StorageFull | ErrorKind::QuotaExceeded) {
        "free or add space".to_owned()
    } else {
        "name a directory on a writable disk with cluster.data, or --data".to_owned()
    }
}

/// Warns if another user owns the directory, because the write test then says little about the node.
fn check_file_owner(path: &Path, findings: &mut Findings) {
    let (Ok(metadata), user) = (fs::metadata(path), geteuid().as_raw()) else { return };
    if metadata.uid() != user {
        let message = format!("it belongs to user {}, and this is user {user}", metadata.uid());
        findings.warn(
            "data",
            message,
            "run this as the user that the node runs as: its permissions are the ones that matter",
        );
    }
}

fn write_times(folder: &Path) -> io::Result<SyncTimes> {
    let mut file = tempfile::Builder::new().prefix("leasehold-doctor-").tempfile_in(folder)?;
    let file: &mut File = file.as_file_mut();
    let block = [0; WRITE_BYTES];
    let mut took = Vec::with_capacity(WRITES);
    for _ in 0..WRITES {
        let began = now();
        file.write_all(&block)?;
        file.sync_data()?;
        took.push(began.elapsed());
    }
    took.sort();
    let worst = took.last().copied().unwrap_or_default();
    Ok(SyncTimes { median: took.get(WRITES / 2).copied().unwrap_or_default(), worst })
}

fn disk(folder: &Path) -> io::Result<Disk> {
    let stat = statfs(folder)?;
    let block = u64::try_from(stat.f_bsize).unwrap_or(0);
    Ok(Disk {
        free_bytes: stat.f_bavail.saturating_mul(block),
        total_bytes: stat.f_blocks.saturating_mul(block),
        file_system_magic: u64::try_from(stat.f_type).unwrap_or(0),
    })
}

pub(super) fn check_fsync(SyncTimes { median, worst }: SyncTimes, findings: &mut Findings) {
    let (usual, slowest) = (duration_text(median), duration_text(worst));
    let message = format!("median {usual}, slowest of {WRITES} writes {slowest}");
    if median >= SYNC_TOO_SLOW {
        findings.fail("fsync", message, "use a faster disk: this one would cause needless elections");
    } else if median >= SYNC_SLOW {
        findings.warn(
            "fsync",
            message,
            "exact checks wait that long; use an SSD, or one with a power-safe cache",
        );
    } else {
        findings.ok("fsync", message);
    }
}

fn duration_text(time: Duration) -> String {
    output::duration(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX))
}

pub(super) fn check_disk(disk: Disk, findings: &mut Findings) {
    let message = format!("{} of {} free", gib(disk.free_bytes), gib(disk.total_bytes));
    let next_step = "free or add space: a node with a full disk cannot accept writes";
    if disk.free_bytes < FREE_BYTES_MIN {
        findings.fail("disk", message, next_step);
    } else if disk.free_bytes < FREE_BYTES_WARN {
        findings.warn("disk", message, next_step);
    } else {
        findings.ok("disk", message);
    }
    if let Some((_, name, why)) = UNSAFE_FILE_SYSTEMS
        .iter()
        .find(|(file_system_magic, ..)| *file_system_magic == disk.file_system_magic)
    {
        let next_step = "keep a node's data on a local disk of its own: a volume, not the container's layer";
        findings.warn("disk", format!("its file system is {name}: {why}"), next_step);
    }
}

/// With one decimal.
fn gib(bytes: u64) -> String {
    let tenths = bytes.saturating_mul(10) >> 30;
    format!("{}.{} GiB", tenths / 10, tenths % 10)
}
