//! Disk faults: no space, failed or slow syncs, power loss and corruption.

use std::fs;
use std::io;
use std::path::Path;

use crate::kit::Deadline;
use crate::kit::disk::{damage, newest_segment};
use bytes::Bytes;
use http::Method;
use rand::rngs::SmallRng;
use std::time::Duration;

use super::{ReportNote, node_indexes};
use crate::check::reached::DISK_REPORTED_FULL;
use crate::net::Host;
use crate::recorder::HistoryRecorder;
use crate::scenario::FaultSpec;
use crate::shim::DiskShim;
use crate::testbed::Testbed;

/// The size of each rule change that is written to fill a log.
const RULES_BYTES: usize = 60_000;

/// How long to try to fill a log.
const FULL_WITHIN: Duration = Duration::from_secs(25);

/// Fills the disk, then writes entries until the log's preallocated space is used up.
pub(super) async fn fill(testbed: &Testbed, recorder: &HistoryRecorder, targets: &[Host]) -> ReportNote {
    let mut notes = Vec::new();
    for node in node_indexes(targets) {
        if let Some(disk) = testbed.disks.get(&node) {
            disk.fill();
        }
        let deadline = Deadline::after(FULL_WITHIN);
        let other = testbed.cluster.running().into_iter().find(|other| *other != node).unwrap_or(node);
        let mut entries = 0;
        while !reports_full(testbed, node).await && !deadline.passed() {
            let text = format!("domain: extra # {entries} {}\nlimits: []\n", "x".repeat(RULES_BYTES));
            let http = testbed.cluster.admin_http(other);
            let put = http.try_send(Method::PUT, "/v1/rules/extra", &[], Bytes::from(text));
            // The loop retries after a failure.
            let _ = tokio::time::timeout(Duration::from_secs(2), put).await;
            entries += 1;
        }
        let full = reports_full(testbed, node).await;
        if full {
            recorder.reached(DISK_REPORTED_FULL, format!("node-{node}"));
        }
        notes.push(format!("reports a full disk: {full}, after {entries} entries of {RULES_BYTES} bytes"));
    }
    notes.join("; ")
}

async fn reports_full(testbed: &Testbed, node: usize) -> bool {
    let readiness = testbed.cluster.readiness(node).await;
    readiness.is_some_and(|reply| reply.status == 503 && reply.text().contains("the disk is full"))
}

pub(super) fn free_space(testbed: &Testbed, targets: &[Host]) -> ReportNote {
    for disk in node_indexes(targets).filter_map(|node| testbed.disks.get(&node)) {
        disk.empty();
    }
    "there is room".to_owned()
}

/// Makes every sync fail, on which a node must exit.
pub(super) fn fail_syncs(testbed: &Testbed, targets: &[Host]) -> io::Result<ReportNote> {
    for node in node_indexes(targets) {
        shim(testbed)?.fail(node)?;
    }
    Ok("every sync fails with EIO".to_owned())
}

/// Repairs the disk and restarts the node.
pub(super) async fn recover(testbed: &mut Testbed, targets: &[Host]) -> io::Result<ReportNote> {
    let mut notes = Vec::new();
    for node in node_indexes(targets) {
        // The node must exit by itself, or it could acknowledge lost writes.
        let status = testbed.cluster.wait_until_ended(node).await;
        notes.push(format!("it exited: {status}"));
        shim(testbed)?.restore_syncs(node)?;
        testbed.cluster.restart(node);
    }
    Ok(notes.join("; "))
}

pub(super) fn delay_syncs(
    testbed: &Testbed,
    targets: &[Host],
    spec: &FaultSpec,
    rng: &mut SmallRng,
) -> io::Result<ReportNote> {
    let ms = spec.sync_ms.map_or(0, |ms| ms.sample_integer(rng));
    for node in node_indexes(targets) {
        shim(testbed)?.slow(node, ms)?;
    }
    Ok(format!("every sync takes {ms} ms longer"))
}

pub(super) fn restore_syncs(testbed: &Testbed, targets: &[Host]) -> io::Result<ReportNote> {
    for node in node_indexes(targets) {
        shim(testbed)?.restore_syncs(node)?;
    }
    Ok("syncs are normal again".to_owned())
}

/// Kills all targets, then discards their unsynced writes.
pub(super) fn lose_power(testbed: &mut Testbed, targets: &[Host]) -> io::Result<ReportNote> {
    for node in node_indexes(targets) {
        testbed.cluster.kill(node);
    }
    let mut lost = 0;
    for node in node_indexes(targets) {
        lost += shim(testbed)?.lose_unsynced(node)?;
    }
    Ok(format!("kill -9, and {lost} unsynced bytes of the log are lost"))
}

/// Kills a node, flips a bit of its log, and checks that it refuses to start.
///
/// # Panics
/// When the node accepts the corrupt log.
pub(super) async fn flip_byte(testbed: &mut Testbed, targets: &[Host]) -> ReportNote {
    let mut notes = Vec::new();
    for node in node_indexes(targets) {
        testbed.cluster.kill(node);
        damage(&newest_segment(&testbed.cluster.data(node)));
        testbed.cluster.restart(node);
        let status = testbed.cluster.wait_until_ended(node).await;
        assert!(!status.success(), "node-{node} started with a damaged log, and exited with success");
        notes.push(format!("a bit of its log is flipped; it refuses to start: {status}"));
    }
    notes.join("; ")
}

/// Moves the corrupt data away, as the node's error advises, and restarts it.
pub(super) fn rejoin(testbed: &mut Testbed, targets: &[Host]) -> io::Result<ReportNote> {
    for node in node_indexes(targets) {
        move_away(&testbed.cluster.data(node))?;
        testbed.cluster.restart(node);
    }
    Ok("its data is moved away, and it joins as a new node".to_owned())
}

/// Renames a data directory, keeping those of earlier faults.
fn move_away(data: &Path) -> io::Result<()> {
    let mut moved_to = data.with_extension("damaged");
    let mut number = 1_u32;
    while moved_to.exists() {
        number += 1;
        moved_to.set_extension(format!("damaged-{number}"));
    }
    fs::rename(data, moved_to)
}

/// The library that is preloaded into nodes to intercept their writes and syncs.
fn shim(testbed: &Testbed) -> io::Result<&DiskShim> {
    testbed.shim.as_ref().ok_or_else(|| io::Error::other("the run has no disk shim"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_can_be_moved_away_repeatedly() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("data");
        for _ in 0..4 {
            fs::create_dir(&data).unwrap();
            move_away(&data).unwrap();
        }
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 4);
    }
}
