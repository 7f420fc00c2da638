//! Handles join requests. Any node accepts one, and forwards it to the control group's leader.
//!
//! Invariant: a node is registered under the id of its own data directory, and two living nodes never have one name. A node
//! that lost its data comes back under a new id; the old one is declared dead first, and only when it is gone and no quorum
//! depends on it. A dead node that returns with its data is reinstated, unless it was removed on purpose or has a successor.
//!
//! A request that cannot be decided yet gets `JoinReply::Later`, and the node retries.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use leasehold_consensus::runner::Runner;
use leasehold_consensus::transport::{Access, Incoming, Refusal as Refused, Transport};
use leasehold_consensus::types::GroupId;
use leasehold_control::{ClusterId, Command, Control, NodeRecord, Refusal, Reply};
use leasehold_model::NodeId;
use leasehold_placement::{NodeState, rehome};
use leasehold_wire::peer::{BootstrapStateRequest, JoinReply, JoinRequest};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::context::Context;
use crate::inspect::removal::was_removed_on_purpose;
use crate::inspect::report;
use crate::peers::calls::{DISCOVER, JOIN};
use crate::router::Router;

/// The timeout for probing an existing node with the same name.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the control group may take for one command of a join.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(3);
/// Subtracted from the caller's timeout when forwarding, so that the reply still arrives in time.
const MARGIN: Duration = Duration::from_millis(100);
/// How long an unreachable node keeps its name against a successor at another address. It may only be restarting.
const NAME_HELD_FOR: Duration = Duration::from_secs(10);
/// Gossip cannot carry a longer node name.
const NAME_BYTES_MAX: usize = 64;

#[derive(Debug)]
pub(crate) struct JoinHandler {
    /// The cluster's name.
    pub(crate) name: String,
    /// This node's discovery request, used as a probe.
    pub(crate) request: BootstrapStateRequest,
    pub(crate) runner: Runner,
    pub(crate) transport: Transport,
    pub(crate) router: Router,
    pub(crate) control: watch::Receiver<Arc<Control>>,
    pub(crate) context: Arc<Context>,
    /// `replace_after_seconds`, which also bounds [`NAME_HELD_FOR`].
    pub(crate) replace_after: Duration,
    /// By unreachable node: the successor that claims its name, and since when.
    pub(crate) name_claims: Mutex<BTreeMap<NodeId, (NodeId, Instant)>>,
}

/// The decision on a join request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// Register the node.
    Register,
    /// The node was declared dead and has returned with its data.
    Reinstate,
    /// Another node has its name, and must be probed first.
    NameInUse(NodeRecord),
    /// Refuse it permanently, for this reason.
    Refuse(String),
}

/// Decides on a request to join the cluster `name`. `cluster_name` is this cluster's actual name.
pub(crate) fn decide_admission(
    cluster_name: &str,
    control: &Control,
    name: &str,
    record: &NodeRecord,
) -> Admission {
    if name != cluster_name {
        return Admission::Refuse(format!("this cluster is named {cluster_name:?}, not {name:?}"));
    }
    if record.name.is_empty()
        || record.name.len() > NAME_BYTES_MAX
        || record.name.chars().any(char::is_control)
    {
        return Admission::Refuse(format!(
            "node.name: use 1 to {NAME_BYTES_MAX} bytes without control characters"
        ));
    }
    // An operator has declared its whole region permanently dead.
    if control.nodes().get(&record.id).is_some_and(NodeRecord::is_retired) {
        return Admission::Refuse(format!(
            "the region of this node (id {}) was retired, and its shards were recreated. To add this machine again, \
             start it with a new data directory",
            record.id
        ));
    }
    let same_name = control.nodes().values().find(|known| {
        known.name == record.name && known.id != record.id && known.standing != NodeState::Dead
    });
    let dead = control.nodes().get(&record.id).is_some_and(|known| known.standing == NodeState::Dead);
    match (same_name, dead) {
        (None, false) => Admission::Register,
        (None, true) => Admission::Reinstate,
        (Some(known), false) => Admission::NameInUse(known.clone()),
        (Some(known), true) => Admission::Refuse(format!(
            "this node (id {}) was declared dead, and node {} now has the name {:?}. To rejoin with this data \
             directory, start it under another name (--node NAME)",
            record.id, known.id, known.name
        )),
    }
}

/// Whether a retired region is still a home. A new node would keep it one, and its empty shards would never get the usage that
/// other regions have.
fn is_being_retired(control: &Control, region: &str) -> bool {
    let mut nodes = control.nodes().values().filter(|node| *node.region == *region).peekable();
    nodes.peek().is_some()
        && nodes.all(NodeRecord::is_retired)
        && !control.map().at_home(region).is_empty()
        && control
            .layout()
            .is_some_and(|layout| rehome(control.map(), &control.members(), layout.replicas).is_some())
}

/// Registers the `JOIN` handler. It serves until `join_handler` is dropped.
pub(crate) fn serve(join_handler: &Arc<JoinHandler>) {
    let weak: Weak<JoinHandler> = Arc::downgrade(join_handler);
    join_handler.transport.register(JOIN, Access::Anyone, move |call: Incoming| {
        let join_handler = weak.upgrade();
        async move {
            let join_handler = join_handler.ok_or(Refused::NotServed)?;
            let request = JoinRequest::decode(call.payload.clone()).map_err(|_| Refused::Malformed)?;
            if join_handler.runner.is_leader(GroupId::CONTROL) {
                return Ok(join_handler.admit(request).await.encode());
            }
            join_handler.forward(call).await
        }
    });
}

impl JoinHandler {
    /// Forwards the request to the leader. A request is forwarded at most once.
    async fn forward(&self, call: Incoming) -> Result<bytes::Bytes, Refused> {
        let later = |why: &str| Ok(JoinReply::Later(why.to_owned()).encode());
        let leader = self.runner.leader(GroupId::CONTROL).filter(|leader| Some(*leader) != self.own_id());
        let Some(leader) = leader.filter(|_| call.from.is_none()) else {
            return later("the control group has no leader now");
        };
        let within = call.deadline.saturating_duration_since(Instant::now()).saturating_sub(MARGIN);
        match self.transport.call(leader, JOIN, GroupId::CONTROL, call.payload, within).await {
            Ok(answer) => Ok(answer),
            Err(error) => {
                later(&format!("the control group's leader (node {leader}) gave no answer: {error}"))
            }
        }
    }

    /// Answers a join request. This node leads the control group.
    pub(crate) async fn admit(&self, request: JoinRequest) -> JoinReply {
        let control = Arc::clone(&self.control.borrow());
        let Some(cluster) = control.cluster().map(|cluster| cluster.id) else {
            return JoinReply::Later("the cluster is still bootstrapping".to_owned());
        };
        let JoinRequest { name, record } = request;
        match decide_admission(&self.name, &control, &name, &record) {
            Admission::Refuse(why) => JoinReply::Refused(why),
            Admission::Register if is_being_retired(&control, &record.region) => JoinReply::Later(format!(
                "the region {:?} was retired, and its shards must first move to other regions",
                record.region
            )),
            Admission::Register => self.register(cluster, record.id, Command::Register(record)).await,
            Admission::Reinstate => {
                // It stays out only if every group has a quorum without it.
                if was_removed_on_purpose(&control, record.id)
                    && report::gather(&self.context, false).await.check_removal(record.id).is_ok()
                {
                    return JoinReply::Refused(format!(
                        "this node (id {}) was decommissioned, or declared dead while it was running. To add \
                         this machine again, start it with a new data directory",
                        record.id
                    ));
                }
                self.register(cluster, record.id, Command::Reinstate(record)).await
            }
            Admission::NameInUse(known) => {
                if let Some(reply) = self.check_name_holder(&known, record.id).await {
                    return reply;
                }
                if let Err(loss) = report::gather(&self.context, false).await.check_removal(known.id) {
                    return JoinReply::Later(format!(
                        "this node would replace node {}, but {loss}",
                        known.id
                    ));
                }
                self.name_claims.lock().remove(&known.id);
                let (node, by) = (known.id, format!("its successor {}", record.id).into());
                tracing::info!(node = node.0, successor = record.id.0, name = %record.name, "node replaced");
                match self.command(Command::SetStanding { node, standing: NodeState::Dead, by }).await {
                    Ok(()) => self.register(cluster, record.id, Command::Register(record)).await,
                    Err(reply) => reply,
                }
            }
        }
    }

    /// Refuses or defers (`JoinReply::Later`) a join under the name of `known`. Returns `None` if `known` is
    /// gone and can be replaced.
    async fn check_name_holder(&self, known: &NodeRecord, successor: NodeId) -> Option<JoinReply> {
        let taken = || {
            self.name_claims.lock().remove(&known.id);
            Some(JoinReply::Refused(format!(
                "another node, at {}, is named {:?} (id {}); names are unique",
                known.peer_address, known.name, known.id
            )))
        };
        if self.own_id() == Some(known.id) || self.transport.peers().contains(&(known.id, true)) {
            return taken();
        }
        let payload = self.request.clone().encode();
        match self.transport.call_address(&known.peer_address, DISCOVER, payload, PROBE_TIMEOUT).await {
            Ok((Some(peer), _)) if peer.node == known.id => taken(),
            Ok(_) => None,
            Err(_) => {
                let grace = NAME_HELD_FOR.min(self.replace_after);
                (self.claimed_for(known.id, successor) < grace).then(|| {
                    JoinReply::Later(format!(
                        "a node named {:?} (id {}) is registered at {} and is unreachable; this node replaces \
                         it unless it returns within {grace:?}",
                        known.name, known.id, known.peer_address
                    ))
                })
            }
        }
    }

    /// For how long `successor` has been claiming the name of an unreachable node.
    fn claimed_for(&self, node: NodeId, successor: NodeId) -> Duration {
        let mut name_claims = self.name_claims.lock();
        name_claims.retain(|node, _| self.control.borrow().nodes().contains_key(node));
        let earlier = name_claims.get(&node).filter(|(claimant, _)| *claimant == successor);
        let since = earlier.map_or_else(Instant::now, |(_, since)| *since);
        name_claims.insert(node, (successor, since));
        since.elapsed()
    }

    async fn register(&self, cluster: ClusterId, node: NodeId, command: Command) -> JoinReply {
        if let Err(reply) = self.command(command).await {
            return reply;
        }
        let control = Arc::clone(&self.control.borrow());
        let others =
            control.nodes().values().filter(|known| known.id != node && known.standing != NodeState::Dead);
        let peers = others.map(|known| (known.id, known.peer_address.to_string())).collect();
        JoinReply::Welcome { cluster, peers }
    }

    async fn command(&self, command: Command) -> Result<(), JoinReply> {
        match self.router.command(command, Instant::now() + COMMAND_TIMEOUT).await {
            Ok(Reply::Refused(why @ Refusal::NeedsLevel(_))) => Err(JoinReply::Later(why.to_string())),
            Ok(Reply::Refused(why)) => Err(JoinReply::Refused(why.to_string())),
            Ok(Reply::Done | Reply::Rules(_) | Reply::Map(_)) => Ok(()),
            Err(error) => Err(JoinReply::Later(error.to_string())),
        }
    }

    fn own_id(&self) -> Option<NodeId> {
        self.transport.identity().map(|identity| identity.node)
    }
}

#[cfg(test)]
mod tests;
