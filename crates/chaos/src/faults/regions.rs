//! Removes or retires a region as an operator does, and adds it again with new nodes.
//!
//! Each step waits until the cluster has carried the used quota over, and records that time as a region change.

use std::io;
use std::time::Duration;

use super::{nodes, processes};
use crate::check::region_changes::REGION_CHANGE;
use crate::history::{Event, Fault, FaultPhase};
use crate::kit::Deadline;
use crate::net::Host;
use crate::record::Record;
use crate::world::World;

/// How long a command is repeated, and how long the change may take afterwards.
const TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Decommissions the nodes one after the other.
pub(super) async fn remove(world: &mut World, record: &Record, targets: &[Host]) -> io::Result<String> {
    let change = Change::begin(world, record, targets);
    for node in nodes(targets) {
        run_cli(world, targets, &["decommission", &format!("n{node}")]).await?;
        world.cluster.kill(node);
    }
    change.end(world, record).await?;
    Ok("decommissioned".to_owned())
}

/// Kills the nodes, and gives up their data.
pub(super) async fn retire(world: &mut World, record: &Record, targets: &[Host]) -> io::Result<String> {
    let change = Change::begin(world, record, targets);
    processes::kill(world, targets);
    run_cli(world, targets, &["members", "retire-region", &change.region, "--yes"]).await?;
    change.end(world, record).await?;
    Ok("kill -9, then retired".to_owned())
}

/// Starts the nodes with empty directories.
pub(super) async fn add(world: &mut World, record: &Record, targets: &[Host]) -> io::Result<String> {
    let change = Change::begin(world, record, targets);
    processes::replace(world, targets);
    change.end(world, record).await?;
    Ok("added again with new nodes".to_owned())
}

/// Repeats a command at a node of another region until it succeeds.
async fn run_cli(world: &World, targets: &[Host], arguments: &[&str]) -> io::Result<()> {
    let node = world.cluster.running().into_iter().find(|node| !targets.contains(&Host::Node(*node)));
    let node = node.ok_or_else(|| io::Error::other("no node of another region is running"))?;
    let deadline = Deadline::after(TIMEOUT);
    loop {
        let mut cli_command = world.cluster.operation(node, arguments);
        let output = tokio::task::spawn_blocking(move || cli_command.output()).await??;
        if output.status.success() {
            return Ok(());
        }
        if deadline.passed() {
            let error = String::from_utf8_lossy(&output.stderr);
            return Err(io::Error::other(format!("`leasehold {}`: {}", arguments.join(" "), error.trim())));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

struct Change {
    region: String,
    completed_before: usize,
}

impl Change {
    fn begin(world: &World, record: &Record, targets: &[Host]) -> Self {
        let region = targets.first().and_then(|host| world.region(*host)).unwrap_or_default().to_owned();
        let change = Self { region, completed_before: completed_changes(world) };
        change.write(record, FaultPhase::Begin);
        change
    }

    async fn end(self, world: &World, record: &Record) -> io::Result<()> {
        let deadline = Deadline::after(TIMEOUT);
        while completed_changes(world) == self.completed_before {
            if deadline.passed() {
                let region = &self.region;
                return Err(io::Error::other(format!(
                    "the change of region {region} did not end in {TIMEOUT:?}"
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.write(record, FaultPhase::End);
        Ok(())
    }

    fn write(&self, record: &Record, phase: FaultPhase) {
        let (name, target) = (REGION_CHANGE.to_owned(), format!("region-{}", self.region));
        record.write(&Event::Fault(Fault { at: record.now_ns(), name, target, phase, ..Fault::default() }));
    }
}

fn completed_changes(world: &World) -> usize {
    (0..world.scenario.topology.nodes).map(|node| world.cluster.carry_overs(node)).sum()
}
