//! Disk faults: no space, failed or slow syncs, power loss and corruption.

use std::fs;
use std::io;

use crate::kit::Deadline;
use crate::kit::disk::{damage, newest_segment};
use bytes::Bytes;
use http::Method;
use rand::rngs::SmallRng;
use std::time::Duration;

use super::nodes;
use crate::check::reached::DISK_REPORTED_FULL;
use crate::net::Host;
use crate::record::Record;
use crate::scenario::FaultSpec;
use crate::shim::Shim;
use crate::world::World;

/// The size of each rule change that is written to fill a log.
const RULES_BYTES: usize = 60_000;

/// How long to try to fill a log.
const FULL_WITHIN: Duration = Duration::from_secs(25);

/// Fills the disk, then writes entries until the log's preallocated space is used up.
pub(super) async fn fill(world: &World, record: &Record, targets: &[Host]) -> String {
    let mut notes = Vec::new();
    for node in nodes(targets) {
        if let Some(disk) = world.disks.get(&node) {
            disk.fill();
        }
        let deadline = Deadline::after(FULL_WITHIN);
        let other = world.cluster.running().into_iter().find(|other| *other != node).unwrap_or(node);
        let mut entries = 0;
        while !reports_full(world, node).await && !deadline.passed() {
            let text = format!("domain: extra # {entries} {}\nlimits: []\n", "x".repeat(RULES_BYTES));
            let http = world.cluster.admin_http(other);
            let put = http.try_send(Method::PUT, "/v1/rules/extra", &[], Bytes::from(text));
            // The loop retries after a failure.
            let _ = tokio::time::timeout(Duration::from_secs(2), put).await;
            entries += 1;
        }
        let full = reports_full(world, node).await;
        if full {
            record.reached(DISK_REPORTED_FULL, format!("node-{node}"));
        }
        notes.push(format!("reports a full disk: {full}, after {entries} entries of {RULES_BYTES} bytes"));
    }
    notes.join("; ")
}

async fn reports_full(world: &World, node: usize) -> bool {
    let readiness = world.cluster.readiness(node).await;
    readiness.is_some_and(|reply| reply.status == 503 && reply.text().contains("the disk is full"))
}

pub(super) fn free_space(world: &World, targets: &[Host]) -> String {
    for disk in nodes(targets).filter_map(|node| world.disks.get(&node)) {
        disk.empty();
    }
    "there is room".to_owned()
}

/// Makes every sync fail, on which a node must exit.
pub(super) fn fail_syncs(world: &World, targets: &[Host]) -> io::Result<String> {
    for node in nodes(targets) {
        shim(world)?.fail(node)?;
    }
    Ok("every sync fails with EIO".to_owned())
}

/// Repairs the disk and restarts the node.
pub(super) async fn recover(world: &mut World, targets: &[Host]) -> io::Result<String> {
    let mut notes = Vec::new();
    for node in nodes(targets) {
        // The node must exit by itself, or it could acknowledge lost writes.
        let status = world.cluster.wait_until_ended(node).await;
        notes.push(format!("it exited: {status}"));
        shim(world)?.restore_syncs(node)?;
        world.cluster.restart(node);
    }
    Ok(notes.join("; "))
}

pub(super) fn delay_syncs(
    world: &World,
    targets: &[Host],
    spec: &FaultSpec,
    rng: &mut SmallRng,
) -> io::Result<String> {
    let ms = spec.sync_ms.map_or(0, |ms| ms.sample_integer(rng));
    for node in nodes(targets) {
        shim(world)?.slow(node, ms)?;
    }
    Ok(format!("every sync takes {ms} ms longer"))
}

pub(super) fn restore_syncs(world: &World, targets: &[Host]) -> io::Result<String> {
    for node in nodes(targets) {
        shim(world)?.restore_syncs(node)?;
    }
    Ok("syncs are normal again".to_owned())
}

/// Kills all targets, then discards their unsynced writes.
pub(super) fn lose_power(world: &mut World, targets: &[Host]) -> io::Result<String> {
    for node in nodes(targets) {
        world.cluster.kill(node);
    }
    let mut lost = 0;
    for node in nodes(targets) {
        lost += shim(world)?.lose_unsynced(node)?;
    }
    Ok(format!("kill -9, and {lost} unsynced bytes of the log are lost"))
}

/// Kills a node, flips a bit of its log, and checks that it refuses to start.
///
/// # Panics
/// When the node accepts the corrupt log.
pub(super) async fn flip_byte(world: &mut World, targets: &[Host]) -> String {
    let mut notes = Vec::new();
    for node in nodes(targets) {
        world.cluster.kill(node);
        damage(&newest_segment(&world.cluster.data(node)));
        world.cluster.restart(node);
        let status = world.cluster.wait_until_ended(node).await;
        assert!(!status.success(), "node-{node} started with a damaged log, and exited with success");
        notes.push(format!("a bit of its log is flipped; it refuses to start: {status}"));
    }
    notes.join("; ")
}

/// Moves the corrupt data away, as the node's error advises, and restarts it.
pub(super) fn rejoin(world: &mut World, targets: &[Host]) -> io::Result<String> {
    for node in nodes(targets) {
        let data = world.cluster.data(node);
        let mut moved_to = data.with_extension("damaged");
        while moved_to.exists() {
            moved_to.set_extension("damaged-before");
        }
        fs::rename(&data, moved_to)?;
        world.cluster.restart(node);
    }
    Ok("its data is moved away, and it joins as a new node".to_owned())
}

/// The library that is preloaded into nodes to intercept their writes and syncs.
fn shim(world: &World) -> io::Result<&Shim> {
    world.shim.as_ref().ok_or_else(|| io::Error::other("the run has no disk shim"))
}
