//! Asks the seeds which cluster they belong to: at the start, and while a member or the control group's leader is missing, or
//! no seed is a member. That finds peers that have moved, invites empty seeds, and detects a second cluster.
//!
//! Invariant: a discovered address is only a hint, because the transport verifies which node answers there. A second cluster
//! only raises an alarm, because it may be the right one, as after a restore.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_consensus::transport::{CallError, Identity, Refusal};
use leasehold_model::{Nanos, NodeId};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::{Inner, contact};
use crate::membership::misplaced::TWO_CLUSTERS_ADVICE;
use crate::peers::calls::{DISCOVER, INVITE};
use crate::peers::resolve;
use crate::warnings::alarms::Alarm;

/// How often the seeds are asked while none is a member of any cluster. Empty seeds wait only briefly for an invitation.
const TICK: Duration = Duration::from_millis(250);
/// How often the seeds are asked while there is no contact with the leader.
const REDISCOVER_EVERY: Duration = Duration::from_secs(1);
/// How often they are asked otherwise, while a member is missing or no seed is in this cluster.
const CHECK_EVERY: Duration = Duration::from_secs(5);
/// After this long without contact with the leader, the node looks for its peers at the seeds.
const REDISCOVER_AFTER: Nanos = Nanos::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Outlasts several checks.
const ALARM_DURATION: Duration = Duration::from_secs(30);

/// Runs until the node stops.
pub(super) async fn watch(inner: Arc<Inner>) {
    let Some(me) = inner.transport.identity() else { return };
    let mut tick = interval(TICK);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // A restored node misses no member, and need not be a seed.
    let (mut asked_at, mut missing_before, mut a_seed_is_member) = (None::<Instant>, Vec::new(), false);
    let mut a_seed_is_ours = false;
    loop {
        let now = tick.tick().await;
        let missing = missing_members(&inner, me.node);
        let is_cut_off = inner.readiness.membership_unconfirmed_for(inner.clock.boot()) > REDISCOVER_AFTER;
        let is_older_than = |age: Duration| asked_at.is_none_or(|at| now >= at + age);
        let is_due = !a_seed_is_member
            || missing.iter().any(|node| !missing_before.contains(node))
            || (is_cut_off && is_older_than(REDISCOVER_EVERY))
            || ((!missing.is_empty() || !a_seed_is_ours) && is_older_than(CHECK_EVERY));
        missing_before = missing;
        if !is_due {
            continue;
        }
        let members = ask_all(&inner, me).await;
        (asked_at, a_seed_is_member) = (Some(now), !members.is_empty());
        let (peers, foreign): (Vec<_>, Vec<_>) =
            members.into_iter().partition(|(_, member)| member.cluster == me.cluster);
        a_seed_is_ours = !peers.is_empty();
        let foreign_seeds: Vec<String> = foreign.into_iter().map(|(seed, _)| seed).collect();
        // With all members present and one of them a seed, the address of a former seed has merely been reused.
        if let Some(seed) = foreign_seeds.first().filter(|_| !missing_before.is_empty() || !a_seed_is_ours) {
            raise_split_alarm(&inner, seed);
        }
        if is_cut_off {
            rediscover_peers(&inner, me.node, &peers);
            contact::report_waiting(&inner, &foreign_seeds);
        }
    }
}

/// Dead members count, so that the alarm does not end when the seed's replicas are rebuilt elsewhere.
fn missing_members(inner: &Inner, me: NodeId) -> Vec<NodeId> {
    let (control, peers) = (Arc::clone(&inner.control.borrow()), inner.transport.peers());
    control.nodes().keys().copied().filter(|node| *node != me && !peers.contains(&(*node, true))).collect()
}

/// The addresses behind the seeds at which a member of any cluster answers, and that member.
async fn ask_all(inner: &Inner, me: Identity) -> Vec<(String, Identity)> {
    let mut lookups = Vec::new();
    for seed in &inner.bootstrap_state.discovery_request().seeds {
        lookups.push(resolve::addresses_to_dial(seed));
    }
    let mut calls = Vec::new();
    for address in join_all(lookups).await.concat() {
        calls.push(invite(inner, me, address));
    }
    join_all(calls).await.into_iter().flatten().collect()
}

/// Invites the node at `address`. Returns who it is, if it belongs to any cluster already.
async fn invite(inner: &Inner, me: Identity, address: String) -> Option<(String, Identity)> {
    if resolve::is_own_loopback(&address, inner.transport.address()) {
        return Some((address, me));
    }
    let request = inner.bootstrap_state.discovery_request().clone().encode();
    let mut answer = inner.transport.call_address(&address, INVITE, request.clone(), PROBE_TIMEOUT).await;
    if matches!(answer, Err(CallError::Refused(Refusal::NotServed))) {
        // An older release has no invitations.
        answer = inner.transport.call_address(&address, DISCOVER, request, PROBE_TIMEOUT).await;
    }
    Some((address, answer.ok()?.0?))
}

pub(super) fn raise_split_alarm(inner: &Inner, seed: &str) {
    let text =
        format!("another cluster answers at the seed {seed}, with its own counters: {TWO_CLUSTERS_ADVICE}");
    inner.alarms.raise(Alarm::Split, text, ALARM_DURATION);
}

/// Updates the addresses of disconnected peers from the seeds and from gossip, since they may have changed while this node
/// was down.
fn rediscover_peers(inner: &Inner, me: NodeId, at_seeds: &[(String, Identity)]) {
    let disconnected = |node: NodeId| node != me && !inner.transport.peers().contains(&(node, true));
    for (seed, peer) in at_seeds {
        if disconnected(peer.node) {
            inner.transport.set_peer(peer.node, seed);
        }
    }
    let known = Arc::clone(&inner.control.borrow());
    for member in inner.gossip.members().live() {
        let address = &member.profile.peer_address;
        let moved = known.nodes().get(&member.id).is_some_and(|node| node.peer_address != *address);
        if moved && disconnected(member.id) {
            inner.transport.set_peer(member.id, address);
        }
    }
}
