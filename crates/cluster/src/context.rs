//! The state that a node's background tasks share: its replicas, its connections and its view of the cluster.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leasehold_consensus::runner::Runner;
use leasehold_consensus::transport::Transport;
use leasehold_control::{Command, Control, Reply};
use leasehold_gossip::Members;
use leasehold_model::NodeId;
use leasehold_placement::NodeState;
use leasehold_router::RequestError;
use leasehold_wire::peer::BootstrapRecord;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::router::Leaders;
use crate::warnings::Warnings;
use crate::warnings::alarms::{Alarm, Alarms};

/// Submits a command to the control group, with a deadline.
pub(crate) type SubmitCommand = Arc<
    dyn Fn(Command, Instant) -> Pin<Box<dyn Future<Output = Result<Reply, RequestError>> + Send>>
        + Send
        + Sync,
>;

pub(crate) struct Context {
    pub(crate) node: NodeId,
    /// The cluster's name.
    pub(crate) name: String,
    pub(crate) runner: Runner,
    pub(crate) leaders: Arc<Leaders>,
    pub(crate) transport: Transport,
    pub(crate) control: watch::Receiver<Arc<Control>>,
    pub(crate) gossip_members: Arc<dyn Fn() -> Arc<Members> + Send + Sync>,
    pub(crate) submit_command: SubmitCommand,
    /// The bootstrap record, if this node is an initial member.
    pub(crate) bootstrap_record: Option<BootstrapRecord>,
    /// Rules that a new cluster starts with: domain and text.
    pub(crate) rules: Vec<(Arc<str>, Arc<str>)>,
    /// A node that is unreachable for this long is replaced.
    pub(crate) replace_after: Duration,
    /// Whether the log's disk is full.
    pub(crate) disk_full: watch::Receiver<bool>,
    /// Whether the node is transferring its leaderships before it stops.
    pub(crate) stopping: AtomicBool,
    /// Low disk space and clock skew, which are only reported.
    pub(crate) warnings: Arc<Warnings>,
    /// Faults that this node has detected, such as stalling or syncing much longer than its peers.
    pub(crate) alarms: Arc<Alarms>,
    /// Those of the peer connections, whose expiry is reported.
    pub(crate) credentials: Option<leasehold_identity::Credentials>,
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context").field("node", &self.node).finish_non_exhaustive()
    }
}

impl Context {
    /// The locally applied control state.
    pub(crate) fn control(&self) -> Arc<Control> {
        Arc::clone(&self.control.borrow())
    }

    /// A node's membership state, according to the local control state.
    pub(crate) fn standing(&self, node: NodeId) -> Option<NodeState> {
        self.control.borrow().nodes().get(&node).map(|record| record.standing)
    }

    /// Why this node must not take on leadership, if there is a reason.
    pub(crate) fn reason_not_to_lead(&self) -> Option<&'static str> {
        if self.stopping.load(Ordering::SeqCst) {
            return Some("the node is stopping");
        }
        if self.standing(self.node) == Some(NodeState::Draining) {
            return Some("the node is drained");
        }
        if self.alarms.is_raised(Alarm::Slow) {
            return Some("the node is slow");
        }
        self.disk_full.borrow().then_some("the node's disk is full")
    }

    /// The registered nodes that are connected, including this one.
    pub(crate) fn reachable_nodes(&self) -> Vec<NodeId> {
        self.control.borrow().nodes().keys().copied().filter(|node| self.connected(*node)).collect()
    }

    /// Always true for this node itself.
    pub(crate) fn connected(&self, node: NodeId) -> bool {
        node == self.node || self.transport.peers().contains(&(node, true))
    }
}
