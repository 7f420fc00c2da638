//! Process faults: kills, suspensions, replacements and rolling restarts.

use rustix::process::Signal;

use super::{ReportNote, node_indexes};
use crate::history::{Event, Fault, FaultPhase};
use crate::net::Host;
use crate::recorder::HistoryRecorder;
use crate::testbed::{Testbed, name};

/// Kills all targets with SIGKILL.
pub(super) fn kill(testbed: &mut Testbed, targets: &[Host]) -> ReportNote {
    for host in targets {
        match host {
            Host::Node(node) => testbed.cluster.kill(*node),
            Host::Edge(edge) => testbed.kill_edge(*edge),
            Host::Harness => {}
        }
    }
    "kill -9".to_owned()
}

/// Starts the targets that are not running.
pub(super) fn start(testbed: &mut Testbed, targets: &[Host]) -> ReportNote {
    for host in targets {
        match host {
            Host::Node(node) if !testbed.cluster.running().contains(node) => testbed.cluster.restart(*node),
            Host::Edge(edge) if testbed.edge(*edge).is_none() => testbed.start_edge(*edge),
            Host::Node(_) | Host::Edge(_) | Host::Harness => {}
        }
    }
    "started".to_owned()
}

/// Suspends the targets with SIGSTOP.
pub(super) fn suspend(testbed: &mut Testbed, targets: &[Host]) -> ReportNote {
    for host in targets {
        match host {
            Host::Node(node) => testbed.cluster.pause(*node),
            Host::Edge(edge) => {
                if let Some(edge) = testbed.edge(*edge) {
                    edge.pause();
                }
            }
            Host::Harness => {}
        }
    }
    "SIGSTOP".to_owned()
}

pub(super) fn resume(testbed: &mut Testbed, targets: &[Host]) -> ReportNote {
    for host in targets {
        match host {
            Host::Node(node) => testbed.cluster.resume(*node),
            Host::Edge(edge) => {
                if let Some(edge) = testbed.edge(*edge) {
                    edge.signal(Signal::CONT);
                }
            }
            Host::Harness => {}
        }
    }
    "SIGCONT".to_owned()
}

/// Starts killed nodes with empty directories: they join as new ones.
pub(super) fn replace(testbed: &mut Testbed, targets: &[Host]) -> ReportNote {
    for node in node_indexes(targets) {
        testbed.cluster.wipe(node);
        testbed.cluster.restart(node);
    }
    "with an empty directory".to_owned()
}

/// Restarts each node gracefully, and waits until it is ready before it restarts the next.
pub(super) async fn rolling_restart(testbed: &mut Testbed, recorder: &HistoryRecorder) -> ReportNote {
    let mut unclean = Vec::new();
    for node in testbed.cluster.running() {
        let write = |phase, note: String| {
            let (name, target) = ("restart".to_owned(), name(Host::Node(node)));
            recorder.write(&Event::Fault(Fault {
                at: recorder.now_ns(),
                name,
                target,
                phase,
                note,
                ..Fault::default()
            }));
        };
        write(FaultPhase::Begin, "SIGTERM".to_owned());
        let status = testbed.cluster.stop(node).await;
        if !status.success() {
            unclean.push(format!("node-{node}: {status}"));
        }
        testbed.cluster.restart(node);
        testbed.cluster.wait_until_ready(node).await;
        write(FaultPhase::End, String::new());
    }
    if unclean.is_empty() { "all exited cleanly".to_owned() } else { unclean.join("; ") }
}
