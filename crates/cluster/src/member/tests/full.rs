//! A node whose disk is full, on a small file system of its own.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use leasehold_control::{Command as ControlCommand, Reply, RulesChange};
use leasehold_model::ShardId;
use tokio::time::Instant;

use super::support::{
    NodeSetup, await_control_state, await_healthy, limit_concurrent_clusters, seed_setups, start_all,
    stop_all, until,
};
use crate::Cluster;

/// A file system of 64 MiB, unmounted at the end: room for two log segments and a little.
struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Prints a notice and returns `None` if the test has to be skipped.
    fn mount(at: &Path) -> Option<Self> {
        std::fs::create_dir_all(at).unwrap();
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", "size=64m", "tmpfs"]).arg(at).output();
        if mounted.is_ok_and(|output| output.status.success()) {
            return Some(Self(at.to_owned()));
        }
        let required = std::env::var("LEASEHOLD_REQUIRE").unwrap_or_default();
        assert!(
            !required.split(',').any(|name| name.trim() == "mount"),
            "LEASEHOLD_REQUIRE={required}, but mount can't be used"
        );
        // Bypasses the test harness's output capture.
        let _ = writeln!(std::io::stderr(), "skipped: needs mount");
        None
    }

    /// Fills the file system.
    fn fill(&self) {
        let mut ballast = File::create(self.ballast()).unwrap();
        let block = vec![1; 64 << 10];
        while ballast.write_all(&block).is_ok() {}
    }

    fn ballast(&self) -> PathBuf {
        self.0.join("ballast")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).output();
    }
}

/// Changes rules through a node: some 60 kB of log.
async fn write_large_rules(node: &Cluster, round: usize) {
    let text = format!("domain: extra # {round} {}\n", "x".repeat(60_000));
    let change =
        RulesChange { domain: "extra".into(), text: Some(text.into()), expected: None, by: "a test".into() };
    let deadline = Instant::now() + Duration::from_secs(10);
    let reply = node.command(ControlCommand::Rules(change), deadline).await.unwrap();
    assert!(matches!(reply, Reply::Rules(_)), "{reply:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_disk_is_full_leaves_service_and_leads_again_when_there_is_room() {
    let _permit = limit_concurrent_clusters().await;
    let mut setups = seed_setups(3);
    // Make it write snapshots too, and retain few log entries.
    (setups[2].config.snapshot_every, setups[2].config.keep_entries) = (20, 10);
    let Some(disk) = SmallDisk::mount(&setups[2].config.data) else { return };
    let nodes = start_all(&setups).await;
    await_healthy(&nodes).await;
    disk.fill();
    let mut round = 0;
    let is_full = || nodes[2].health().is_err_and(|why| why.starts_with("the disk is full"));
    while !is_full() {
        assert!(round < 2_000, "the disk never was full: {:?}", nodes[2].health());
        write_large_rules(&nodes[0], round).await;
        round += 1;
    }
    // The others go on without it.
    for _ in 0..20 {
        write_large_rules(&nodes[0], round).await;
        round += 1;
    }
    assert!(nodes[0].health().is_ok() && nodes[1].health().is_ok());
    std::fs::remove_file(disk.ballast()).unwrap();
    until("it is back", async || nodes[2].health().is_ok()).await;
    let latest = format!("domain: extra # {} ", round - 1);
    await_control_state(&nodes[2], "what it has missed", |control| {
        control.rules().get("extra").is_some_and(|rules| rules.text.starts_with(&latest))
    })
    .await;
    for shard in (0..setups[2].config.shards).map(ShardId) {
        until("it leads again", async || nodes[0].move_leader(shard, nodes[2].node()).await.is_ok()).await;
    }
    assert_eq!(setups[2].fatal_error(), None);
    stop_all(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_restarts_on_a_full_disk_says_so_and_recovers_when_there_is_room() {
    let _permit = limit_concurrent_clusters().await;
    let setups = seed_setups(3);
    let Some(disk) = SmallDisk::mount(&setups[2].config.data) else { return };
    let nodes = start_all(&setups).await;
    await_healthy(&nodes).await;
    stop_all(&nodes).await;
    drop(nodes);
    for _outage in 0..2 {
        disk.fill();
        stop_all(&[start_on_full_disk(&setups[2]).await]).await;
        let alone = start_on_full_disk(&setups[2]).await;
        std::fs::remove_file(disk.ballast()).unwrap();
        let nodes = [start_all(&setups[..2]).await, vec![alone]].concat();
        await_healthy(&nodes).await;
        stop_all(&nodes).await;
    }
    assert_eq!(setups[2].fatal_error(), None);
}

async fn start_on_full_disk(setup: &NodeSetup) -> Cluster {
    let node = setup.start().await;
    let is_full = async || node.health().is_err_and(|why| why.starts_with("the disk is full"));
    until("it names the disk", is_full).await;
    node
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_start_on_a_full_disk_names_the_directory_and_the_fix() {
    let _permit = limit_concurrent_clusters().await;
    let setups = seed_setups(1);
    let Some(disk) = SmallDisk::mount(&setups[0].config.data) else { return };
    disk.fill();
    let refused = setups[0].try_start().await.unwrap_err().to_string();
    let data = setups[0].config.data.display().to_string();
    for part in ["the disk is full", data.as_str(), "free at least"] {
        assert!(refused.contains(part), "no {part:?} in {refused}");
    }
    std::fs::remove_file(disk.ballast()).unwrap();
    let nodes = start_all(&setups).await;
    await_healthy(&nodes).await;
    stop_all(&nodes).await;
}
