//! Removes or retires a region as an operator does, and adds it again with new nodes.
//!
//! Each step waits until the cluster has carried the used quota over, and records that time as a region change.

use std::io;
use std::time::Duration;

use super::{ReportNote, node_indexes, processes};
use crate::check::region_changes::REGION_CHANGE;
use crate::history::{Event, Fault, FaultPhase};
use crate::kit::Deadline;
use crate::net::Host;
use crate::recorder::HistoryRecorder;
use crate::testbed::Testbed;

/// How long a command is repeated, and how long the change may take afterwards.
const TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Decommissions the nodes one after the other.
pub(super) async fn remove(
    testbed: &mut Testbed,
    recorder: &HistoryRecorder,
    targets: &[Host],
) -> io::Result<ReportNote> {
    let change = Change::begin(testbed, recorder, targets);
    for node in node_indexes(targets) {
        run_cli(testbed, targets, &["decommission", &format!("n{node}")]).await?;
        testbed.cluster.kill(node);
    }
    change.end(testbed, recorder).await?;
    Ok("decommissioned".to_owned())
}

/// Kills the nodes, and gives up their data.
pub(super) async fn retire(
    testbed: &mut Testbed,
    recorder: &HistoryRecorder,
    targets: &[Host],
) -> io::Result<ReportNote> {
    let change = Change::begin(testbed, recorder, targets);
    processes::kill(testbed, targets);
    run_cli(testbed, targets, &["members", "retire-region", &change.region, "--yes"]).await?;
    change.end(testbed, recorder).await?;
    Ok("kill -9, then retired".to_owned())
}

/// Starts the nodes with empty directories.
pub(super) async fn add(
    testbed: &mut Testbed,
    recorder: &HistoryRecorder,
    targets: &[Host],
) -> io::Result<ReportNote> {
    let change = Change::begin(testbed, recorder, targets);
    processes::replace(testbed, targets);
    change.end(testbed, recorder).await?;
    Ok("added again with new nodes".to_owned())
}

/// Repeats a command at a node of another region until it succeeds.
async fn run_cli(testbed: &Testbed, targets: &[Host], arguments: &[&str]) -> io::Result<()> {
    let node = testbed.cluster.running().into_iter().find(|node| !targets.contains(&Host::Node(*node)));
    let node = node.ok_or_else(|| io::Error::other("no node of another region is running"))?;
    let deadline = Deadline::after(TIMEOUT);
    loop {
        let mut cli_command = testbed.cluster.operation(node, arguments);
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
    fn begin(testbed: &Testbed, recorder: &HistoryRecorder, targets: &[Host]) -> Self {
        let region = targets.first().and_then(|host| testbed.region(*host)).unwrap_or_default().to_owned();
        let change = Self { region, completed_before: completed_changes(testbed) };
        change.write(recorder, FaultPhase::Begin);
        change
    }

    async fn end(self, testbed: &Testbed, recorder: &HistoryRecorder) -> io::Result<()> {
        let deadline = Deadline::after(TIMEOUT);
        while completed_changes(testbed) == self.completed_before {
            if deadline.passed() {
                let region = &self.region;
                return Err(io::Error::other(format!(
                    "the change of region {region} did not end in {TIMEOUT:?}"
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.write(recorder, FaultPhase::End);
        Ok(())
    }

    fn write(&self, recorder: &HistoryRecorder, phase: FaultPhase) {
        let (name, target) = (REGION_CHANGE.to_owned(), format!("region-{}", self.region));
        recorder.write(&Event::Fault(Fault {
            at: recorder.now_ns(),
            name,
            target,
            phase,
            ..Fault::default()
        }));
    }
}

/// A change of regions ends when a node logs that it has moved the used quota to the new counters.
fn completed_changes(testbed: &Testbed) -> usize {
    (0..testbed.scenario.topology.nodes).map(|node| testbed.cluster.carry_overs(node)).sum()
}
