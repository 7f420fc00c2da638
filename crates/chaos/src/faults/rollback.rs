//! Disks that lose acknowledged writes: a truncated log, and an older copy of a volume.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::{ReportNote, node_indexes};
use crate::kit::disk::newest_segment;
use crate::net::Host;
use crate::testbed::Testbed;

/// Truncation spares the start of a segment. A node refuses a damaged one, which `flip-byte` tests.
const HEADER_BYTES_MAX: usize = 512;

/// Kills the nodes and cuts their newest log segments to half of what was written.
pub(super) fn truncate_log(testbed: &mut Testbed, targets: &[Host]) -> io::Result<ReportNote> {
    let mut lost = 0;
    for node in node_indexes(targets) {
        testbed.cluster.kill(node);
        let segment = newest_segment(&testbed.cluster.data(node));
        let bytes = fs::read(&segment)?;
        // Segments are preallocated with zeros.
        let written = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        let kept = (written / 2).max(HEADER_BYTES_MAX).min(written);
        fs::write(&segment, &bytes[..kept])?;
        lost += written - kept;
    }
    Ok(format!("kill -9, and the last {lost} bytes of the log are cut off"))
}

/// Copies the nodes' data directories at one instant, as a volume snapshot does.
pub(super) fn copy_volume(testbed: &mut Testbed, targets: &[Host]) -> io::Result<ReportNote> {
    for node in node_indexes(targets) {
        testbed.cluster.pause(node);
        mirror(&testbed.cluster.data(node), &copy_of(testbed, node))?;
        testbed.cluster.resume(node);
    }
    Ok("its volume is copied".to_owned())
}

/// Kills the nodes and starts them on the copies. A node that another fault has killed stays down.
pub(super) fn restore_volume(testbed: &mut Testbed, targets: &[Host]) -> io::Result<ReportNote> {
    for node in node_indexes(targets) {
        let was_running = testbed.cluster.running().contains(&node);
        if was_running {
            testbed.cluster.kill(node);
        }
        mirror(&copy_of(testbed, node), &testbed.cluster.data(node))?;
        if was_running {
            testbed.cluster.restart(node);
        }
    }
    Ok("kill -9, and a start on the copy".to_owned())
}

fn copy_of(testbed: &Testbed, node: usize) -> PathBuf {
    testbed.cluster.data(node).with_extension("copy")
}

/// Replaces the contents of `to`, which may be a mount point, with those of `from`.
fn mirror(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(to)? {
        let path = entry?.path();
        if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
    }
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        let (from, to) = (from.join(&name), to.join(&name));
        if from.is_dir() { mirror(&from, &to) } else { fs::copy(from, to).map(drop) }?;
    }
    Ok(())
}
