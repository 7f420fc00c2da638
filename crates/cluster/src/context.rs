//! What a member's background work shares: its replicas, its connections and its view of the cluster.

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
use leasehold_placement::Standing;
use leasehold_router::Unanswered;
use leasehold_wire::peer::Founding;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::router::Leaders;
use crate::warnings::Warnings;
use crate::warnings::alarms::{Alarm, Alarms};

/// Has the control group carry out a command, by a deadline.
pub(crate) type Commands = Arc<
    dyn Fn(Command, Instant) -> Pin<Box<dyn Future<Output = Result<Reply, Unanswered>> + Send>> + Send + Sync,
>;

/// See the module.
pub(crate) struct Context {
    pub(crate) node: NodeId,
    /// The cluster's name.
    pub(crate) name: String,
    pub(crate) runner: Runner,
    pub(crate) leaders: Arc<Leaders>,
    pub(crate) transport: Transport,
    pub(crate) control: watch::Receiver<Arc<Control>>,
    /// Who is heard by gossip.
    pub(crate) members: Arc<dyn Fn() -> Arc<Members> + Send + Sync>,
    pub(crate) commands: Commands,
    /// What the cluster is made from, on a founder.
    pub(crate) founding: Option<Founding>,
    /// Rules that a new cluster starts with: domain and text.
    pub(crate) rules: Vec<(Arc<str>, Arc<str>)>,
    /// A node that is silent for so long is replaced.
    pub(crate) replace_after: Duration,
    /// Whether the log has no room.
    pub(crate) full: watch::Receiver<bool>,
    /// Whether everything is being handed over.
    pub(crate) leaving: AtomicBool,
    /// What is worth an operator's look here.
    pub(crate) warnings: Arc<Warnings>,
    pub(crate) alarms: Arc<Alarms>,
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context").field("node", &self.node).finish_non_exhaustive()
    }
}

impl Context {
    /// The control group's state, as far as this node has it.
    pub(crate) fn control(&self) -> Arc<Control> {
        Arc::clone(&self.control.borrow())
    }

    /// A node's standing, as far as this node knows.
    pub(crate) fn standing(&self, node: NodeId) -> Option<Standing> {
        self.control.borrow().nodes().get(&node).map(|record| record.standing)
    }

    /// Why this node should lead nothing more.
    pub(crate) fn unfit(&self) -> Option<&'static str> {
        if self.leaving.load(Ordering::SeqCst) {
            return Some("the node is stopping");
        }
        if self.standing(self.node) == Some(Standing::Draining) {
            return Some("the node is drained");
        }
        if self.alarms.is_raised(Alarm::Slow) {
            return Some("the node is slow");
        }
        self.full.borrow().then_some("the node's disk is full")
    }

    /// The registered nodes that a connection stands to, and this one.
    pub(crate) fn within_reach(&self) -> Vec<NodeId> {
        self.control.borrow().nodes().keys().copied().filter(|node| self.connected(*node)).collect()
    }

    /// Whether a connection to the node stands; always to oneself.
    pub(crate) fn connected(&self, node: NodeId) -> bool {
        node == self.node || self.transport.peers().contains(&(node, true))
    }
}
