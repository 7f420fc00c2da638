//! The data directory: whether it can be written, how long a write takes to be safe, and how much room there is.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use rustix::fs::statfs;
use rustix::process::geteuid;

use super::Findings;
use crate::output;
use leasehold_loadgen::clock::now;

/// Writes whose time is taken: some, so that one slow one shows as the worst and not as the usual.
const WRITES: usize = 40;
/// Bytes of each: what an entry of a busy shard takes.
const WRITE_BYTES: usize = 4_096;

/// Every exact check waits for such a write on two of three nodes.
const SYNC_SLOW: Duration = Duration::from_millis(10);
/// Followers that take longer miss heartbeats, and leaders change for nothing.
const SYNC_TOO_SLOW: Duration = Duration::from_millis(100);

/// Room for log segments and a snapshot beside its successor at a million counters.
const FREE_LITTLE: u64 = 2 << 30;
/// Less, and the log is full within minutes.
const FREE_TOO_LITTLE: u64 = 256 << 20;

/// File systems by their magic numbers, and what is wrong with keeping votes there.
const UNSAFE: [(u64, &str, &str); 4] = [
    (0x0102_1994, "tmpfs", "it is gone with the machine's power"),
    (0x8584_58f6, "ramfs", "it is gone with the machine's power"),
    (0x794c_7630, "overlay", "in a container it is gone with it"),
    (0x6969, "nfs", "a write may take as long as the network, and a lock may not hold"),
];

/// How it is with a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Disk {
    pub(super) free_bytes: u64,
    pub(super) total_bytes: u64,
    /// The file system's magic number.
    pub(super) kind: u64,
}

/// How long writes took to be on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SyncTimes {
    pub(super) median: Duration,
    pub(super) worst: Duration,
}

/// Looks at a data directory, or where it will be made.
pub(super) fn directory(path: &Path, findings: &mut Findings) {
    let working = path.is_relative().then_some(Path::new("."));
    let Some(there) = path.ancestors().chain(working).find(|ancestor| ancestor.exists()) else {
        let says = format!("{}: neither it nor a folder above it is there", path.display());
        return findings.fail("data", says, "name another with cluster.data, or --data");
    };
    let will_be_made = if there == path { "" } else { ", to be made" };
    match write_times(there) {
        Ok(times) => {
            findings.ok("data", format!("{}{will_be_made}: can be written", path.display()));
            owner(there, findings);
            judge_sync(times, findings);
        }
        Err(error) => {
            let says =
                format!("{}{will_be_made}: {} can't be written: {error}", path.display(), there.display());
            let next = format!("as root: install -d -o USER -m 750 {}", path.display());
            findings.fail("data", says, next);
        }
    }
    match disk(there) {
        Ok(disk) => judge_disk(disk, findings),
        Err(error) => findings.warn("disk", format!("{}: {error}", there.display()), ""),
    }
}

/// Whoever looks may be another than whoever runs.
fn owner(path: &Path, findings: &mut Findings) {
    let (Ok(metadata), user) = (fs::metadata(path), geteuid().as_raw()) else { return };
    if metadata.uid() != user {
        let says = format!("it belongs to user {}, and this is user {user}", metadata.uid());
        findings.warn("data", says, "run this as the user that the node runs as: its rights are what counts");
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
        kind: u64::try_from(stat.f_type).unwrap_or(0),
    })
}

pub(super) fn judge_sync(SyncTimes { median, worst }: SyncTimes, findings: &mut Findings) {
    let (usual, slowest) = (nanos(median), nanos(worst));
    let says = format!("a write is on the disk within {usual}, the worst of {WRITES} within {slowest}");
    if median >= SYNC_TOO_SLOW {
        findings.fail("fsync", says, "use another disk: leaders would change for nothing");
    } else if median >= SYNC_SLOW {
        findings.warn(
            "fsync",
            says,
            "exact checks wait that long; use an SSD, or one with a power-safe cache",
        );
    } else {
        findings.ok("fsync", says);
    }
}

fn nanos(time: Duration) -> String {
    output::duration(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX))
}

pub(super) fn judge_disk(disk: Disk, findings: &mut Findings) {
    let says = format!("{} of {} free", gib(disk.free_bytes), gib(disk.total_bytes));
    let next = "free or add space: a node with a full disk takes part in nothing that is written";
    if disk.free_bytes < FREE_TOO_LITTLE {
        findings.fail("disk", says, next);
    } else if disk.free_bytes < FREE_LITTLE {
        findings.warn("disk", says, next);
    } else {
        findings.ok("disk", says);
    }
    if let Some((_, name, why)) = UNSAFE.iter().find(|(kind, ..)| *kind == disk.kind) {
        let next = "keep a node's data on a local disk of its own: a volume, not the container's layer";
        findings.warn("disk", format!("its file system is {name}: {why}"), next);
    }
}

/// To a tenth.
fn gib(bytes: u64) -> String {
    let tenths = bytes.saturating_mul(10) >> 30;
    format!("{}.{} GiB", tenths / 10, tenths % 10)
}
