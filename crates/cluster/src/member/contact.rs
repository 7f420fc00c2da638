//! Polls the control group's leader once a second, keeps this node's registration current, and reports what it waits for.
//!
//! Invariant: only the leader's reply confirms that this node is a member.

use std::sync::Arc;
use std::time::Duration;

use leasehold_consensus::types::GroupId;
use leasehold_control::{Command, Control, NodeRecord, Refusal, Reply};
use leasehold_model::NodeId;
use leasehold_wire::peer::{JoinReply, JoinRequest, ReplicaStatus, StatusReply, StatusRequest};
use tokio::time::Instant;

use super::catch_up::is_dead;
use super::readiness::LeaderContact;
use super::services::HAND_OVER_TIMEOUT;
use super::{Inner, Phase, Services, each_second, replicas};
use crate::membership::misplaced::TWO_CLUSTERS_ADVICE;
use crate::membership::reconcile::is_leaving_with_shards_moved;
use crate::peers::calls::{JOIN, STATUS};

const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// How many nodes one poll tries.
const ATTEMPTS_MAX: usize = 4;
const REGISTER_TIMEOUT: Duration = Duration::from_secs(3);

/// The status message until the node knows the cluster's state.
pub(super) const NO_CONTROL_LEADER_MESSAGE: &str = "waiting for a leader of the control group";

/// The control group's leader and its response.
#[derive(Clone, Copy)]
struct Leader {
    node: NodeId,
    contact: LeaderContact,
    /// `None` when this node leads.
    committed: Option<u64>,
}

/// Runs until the node stops.
pub(super) async fn run(inner: Arc<Inner>) {
    let mut tick = each_second();
    let mut committed_before = None;
    loop {
        tick.tick().await;
        let Some(services) = inner.services.get() else { return };
        let leader = poll_leader(&inner, services).await;
        let contact = leader.map_or(LeaderContact::Unreachable, |leader| leader.contact);
        // The leader sends nothing to a node that it has declared dead, even while that node is still a voter.
        let applied = services.runner.status(GroupId::CONTROL).await.and_then(|status| status.applied);
        let stalled = applied < committed_before && !*inner.log.full().borrow();
        committed_before = leader.and_then(|leader| leader.committed);
        inner.readiness.record_contact(contact, inner.clock.boot());
        let control = Arc::clone(&inner.control.borrow());
        if contact == LeaderContact::NotMember && was_leaving(&inner) {
            // A leaving node is removed from the group only when its decommission is done. Its record may be gone by now,
            // so registering would add it again. The flag makes the process exit.
            if inner.readiness.has_left_control_group(inner.clock.boot()) {
                inner.decommissioned.send_replace(true);
            }
        } else if let Some(leader) = leader
            && (contact == LeaderContact::NotMember || stalled || is_stale(&inner, &control))
        {
            register(&inner, services, leader.node).await;
        }
    }
}

/// Tries the known leader first, then other peers, and follows their leader hints.
async fn poll_leader(inner: &Inner, services: &Services) -> Option<Leader> {
    let me = inner.data.node();
    if services.runner.is_leader(GroupId::CONTROL) {
        return Some(Leader { node: me, contact: LeaderContact::Member, committed: None });
    }
    let connected = inner.transport.peers().into_iter().filter(|(_, up)| *up).map(|(node, _)| node);
    let mut candidates: Vec<NodeId> =
        [services.runner.leader(GroupId::CONTROL), inner.gossip.hint(GroupId::CONTROL)]
            .into_iter()
            .flatten()
            .chain(connected)
            .filter(|node| *node != me)
            .collect();
    candidates.reverse();
    for _ in 0..ATTEMPTS_MAX {
        let Some(node) = candidates.pop() else { break };
        dial_if_unknown(inner, node);
        let Some(replica) = control_replica(inner, node).await else { continue };
        if replica.serving {
            inner.readiness.record_first_commit_index(replica.committed);
            let votes = replica.voters.iter().any(|voters| voters.contains(&me));
            let contact = if votes || replica.learners.contains(&me) {
                LeaderContact::Member
            } else {
                LeaderContact::NotMember
            };
            return Some(Leader { node, contact, committed: replica.committed });
        }
        candidates.extend(replica.leader.filter(|leader| *leader != me && *leader != node));
    }
    None
}

/// The leader may have joined while this node was declared dead, and then sends it no state. A later poll finds it connected.
fn dial_if_unknown(inner: &Inner, node: NodeId) {
    if !inner.transport.peers().iter().any(|&(peer, _)| peer == node)
        && let Some(member) = inner.gossip.members().get(node).filter(|member| member.is_live())
    {
        inner.transport.set_peer(node, &member.profile.peer_address);
    }
}

async fn control_replica(inner: &Inner, node: NodeId) -> Option<ReplicaStatus> {
    let request = StatusRequest { groups: vec![GroupId::CONTROL.0], hash: false }.encode();
    let answer = inner.transport.call(node, STATUS, GroupId::CONTROL, request, STATUS_TIMEOUT).await.ok()?;
    let reply = StatusReply::decode(answer).ok()?;
    reply.replicas.into_iter().find(|replica| replica.group == GroupId::CONTROL.0)
}

/// Whether this node's registration may be out of date. If the leader answers but no control state arrives, the leader may
/// be sending to an old address.
fn is_stale(inner: &Inner, control: &Control) -> bool {
    if control.cluster().is_none() || inner.readiness.is_dead() || is_dead(control, inner.data.node()) {
        return true;
    }
    let own = &inner.bootstrap_state.discovery_request().record;
    let known = control.nodes().get(&own.id);
    known.is_some_and(|known| NodeRecord { standing: own.standing, ..known.clone() } != *own)
}

async fn register(inner: &Inner, services: &Services, leader: NodeId) {
    let command = Command::Register(inner.bootstrap_state.discovery_request().record.clone());
    match services.router.command(command, Instant::now() + REGISTER_TIMEOUT).await {
        // `Replaced`: this node was declared dead.
        Ok(Reply::Refused(Refusal::Replaced(_))) if was_leaving(inner) => {
            // The node had already left the control group when it was declared dead.
            inner.decommissioned.send_replace(true);
        }
        Ok(Reply::Refused(Refusal::Replaced(_))) => rejoin(inner, services, leader).await,
        // This binary does not support the cluster's feature level.
        Ok(Reply::Refused(Refusal::OtherLevel(level))) => {
            let supported = inner.config.levels;
            inner.fatal.report(&crate::error::StartError::Level { level, supported }.to_string());
        }
        Ok(Reply::Refused(Refusal::NotCreated)) => tracing::debug!("there is nothing to register with yet"),
        Ok(Reply::Refused(why)) => tracing::warn!(%why, "this node can't register"),
        Ok(Reply::Done | Reply::Rules(_) | Reply::Map(_)) => {
            if inner.readiness.set_dead(None) {
                tracing::info!("this node was declared dead and has rejoined");
            }
            tracing::debug!("registered");
        }
        Err(error) => tracing::debug!(%error, "not registered yet"),
    }
}

/// Requests that this node, which was declared dead, be reinstated. The next registration confirms it.
async fn rejoin(inner: &Inner, services: &Services, leader: NodeId) {
    let request = JoinRequest {
        name: inner.config.name.clone(),
        record: inner.bootstrap_state.discovery_request().record.clone(),
    };
    let reply = if leader == inner.data.node() {
        Some(services.join_handler.admit(request).await)
    } else {
        let answer =
            inner.transport.call(leader, JOIN, GroupId::CONTROL, request.encode(), REGISTER_TIMEOUT).await;
        answer.ok().and_then(|answer| JoinReply::decode(answer).ok())
    };
    let mut text = "this node was declared dead and is rejoining; keep its data directory".to_owned();
    match reply {
        Some(JoinReply::Refused(why)) => {
            // This node may not have received the entry that declared it dead.
            services.coordinator.step_down(HAND_OVER_TIMEOUT).await;
            // The leader can refuse before this node has noticed that its own decommission is finished.
            if tokio::time::timeout(
                REGISTER_TIMEOUT,
                inner.decommissioned.subscribe().wait_for(|decommissioned| *decommissioned),
            )
            .await
            .is_err()
            {
                inner.fatal.report(&why);
            }
            return;
        }
        // The leader cannot admit this node yet, so a later poll asks again.
        Some(JoinReply::Later(why)) => text = format!("{text}: {why}"),
        Some(JoinReply::Welcome { .. }) | None => {}
    }
    if inner.readiness.set_dead(Some(text.clone())) {
        tracing::warn!("{text}");
    }
}

/// Whether the local control state shows that this node's decommission has moved all its replicas.
fn was_leaving(inner: &Inner) -> bool {
    *inner.decommissioned.borrow() || is_leaving_with_shards_moved(&inner.control.borrow(), inner.data.node())
}

/// Publishes what the node is waiting for, while it has a cluster but no control state.
pub(super) fn report_waiting(inner: &Inner, foreign_seeds: &[String]) {
    let initial_members = inner
        .bootstrap_state
        .bootstrap_record()
        .map(|bootstrap_record| bootstrap_record.founders)
        .unwrap_or_default();
    let name = |node: NodeId| {
        let record = initial_members.iter().find(|initial_member| initial_member.id == node);
        record.map_or_else(|| format!("node {node}"), |record| record.peer_address.to_string())
    };
    let disconnected: Vec<String> =
        inner.transport.peers().into_iter().filter(|(_, up)| !up).map(|(node, _)| name(node)).collect();
    let mut text = NO_CONTROL_LEADER_MESSAGE.to_owned();
    if let Some(message) =
        inner.services.get().and_then(|services| replicas::data_loss_message(&services.runner))
    {
        text = message;
    }
    if !disconnected.is_empty() {
        text = format!("{text}; not reached: {}", disconnected.join(", "));
    }
    if !foreign_seeds.is_empty() {
        text = format!(
            "{text}; at {} a node of another cluster answers: {TWO_CLUSTERS_ADVICE}",
            foreign_seeds.join(", ")
        );
    }
    let changed = inner.phase.send_if_modified(|phase| match phase {
        Phase::Waiting(known) if *known != text => {
            known.clone_from(&text);
            true
        }
        Phase::Waiting(_) | Phase::Member(_) => false,
    });
    if changed {
        tracing::info!("{text}");
    }
}

/// Whether limits are divided among regions, and this node is connected to a quorum of every shard of its
/// region.
pub(super) fn has_regional_quorums(inner: &Inner) -> bool {
    let (me, control, peers) =
        (inner.data.node(), Arc::clone(&inner.control.borrow()), inner.transport.peers());
    let region = control.nodes().get(&me).map(|node| &node.region);
    let mut own = control.map().shards.iter().filter(|shard| shard.home.as_ref() == region).peekable();
    let is_reached = |node: &&NodeId| **node == me || peers.contains(&(**node, true));
    control.share_map().is_some_and(|map| map.regions() > 1)
        && own.peek().is_some()
        && own.all(|shard| 2 * shard.replicas.iter().filter(is_reached).count() > shard.replicas.len())
}
