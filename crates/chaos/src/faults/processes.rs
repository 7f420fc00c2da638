//! Process faults: kills, suspensions, replacements and rolling restarts.

use rustix::process::Signal;

use super::nodes;
use crate::history::{Event, Fault, FaultPhase};
use crate::net::Host;
use crate::record::Record;
use crate::world::{World, name};

/// Kills all targets with SIGKILL.
pub(super) fn kill(world: &mut World, targets: &[Host]) -> String {
    for host in targets {
        match host {
            Host::Node(node) => world.cluster.kill(*node),
            Host::Edge(edge) => world.kill_edge(*edge),
            Host::Harness => {}
        }
    }
    "kill -9".to_owned()
}

/// Starts the targets that are not running.
pub(super) fn start(world: &mut World, targets: &[Host]) -> String {
    for host in targets {
        match host {
            Host::Node(node) if !world.cluster.running().contains(node) => world.cluster.restart(*node),
            Host::Edge(edge) if world.edge(*edge).is_none() => world.start_edge(*edge),
            Host::Node(_) | Host::Edge(_) | Host::Harness => {}
        }
    }
    "started".to_owned()
}

/// Suspends the targets with SIGSTOP.
pub(super) fn suspend(world: &mut World, targets: &[Host]) -> String {
    for host in targets {
        match host {
            Host::Node(node) => world.cluster.pause(*node),
            Host::Edge(edge) => {
                if let Some(edge) = world.edge(*edge) {
                    edge.pause();
                }
            }
            Host::Harness => {}
        }
    }
    "SIGSTOP".to_owned()
}

pub(super) fn resume(world: &mut World, targets: &[Host]) -> String {
    for host in targets {
        match host {
            Host::Node(node) => world.cluster.resume(*node),
            Host::Edge(edge) => {
                if let Some(edge) = world.edge(*edge) {
                    edge.signal(Signal::CONT);
                }
            }
            Host::Harness => {}
        }
    }
    "SIGCONT".to_owned()
}

/// Starts killed nodes with empty directories: they join as new ones.
pub(super) fn replace(world: &mut World, targets: &[Host]) -> String {
    for node in nodes(targets) {
        world.cluster.wipe(node);
        world.cluster.restart(node);
    }
    "with an empty directory".to_owned()
}

/// Restarts each node gracefully, and waits until it is ready before it restarts the next.
pub(super) async fn rolling_restart(world: &mut World, record: &Record) -> String {
    let mut unclean = Vec::new();
    for node in world.cluster.running() {
        let write = |phase, note: String| {
            let (name, target) = ("restart".to_owned(), name(Host::Node(node)));
            record.write(&Event::Fault(Fault {
                at: record.now_ns(),
                name,
                target,
                phase,
                note,
                ..Fault::default()
            }));
        };
        write(FaultPhase::Begin, "SIGTERM".to_owned());
        let status = world.cluster.stop(node).await;
        if !status.success() {
            unclean.push(format!("node-{node}: {status}"));
        }
        world.cluster.restart(node);
        world.cluster.wait_until_ready(node).await;
        write(FaultPhase::End, String::new());
    }
    if unclean.is_empty() { "all exited cleanly".to_owned() } else { unclean.join("; ") }
}
