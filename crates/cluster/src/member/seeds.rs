//! Asks the seeds which cluster they belong to: at the start, and while a member or the control group's leader is missing, or
//! no seed is a member. That finds peers that have moved, invites empty seeds, and detects a second cluster.
//!
//! Invariant: a discovered address is only a hint, because the transport verifies which node answers there. A second cluster
//! only raises an alarm, because it may be the right one, as after a restore.

use std::collections::BTreeMap;
use std::net::SocketAddr;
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
    let (mut a_seed_is_ours, mut at_seeds) = (false, Vec::new());
    loop {
        let now = tick.tick().await;
        gossip_with_inviters(&inner);
        let missing = missing_members(&inner, me.node);
        let is_cut_off = inner.readiness.membership_unconfirmed_for(inner.clock.boot()) > REDISCOVER_AFTER;
        rediscover_peers(&inner, if is_cut_off { &at_seeds } else { &[] });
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
        at_seeds = if is_cut_off { peers } else { Vec::new() };
        if is_cut_off {
            rediscover_peers(&inner, &at_seeds);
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
    let (SeedAddresses { connected, unknown }, mut calls) = (look_up(inner).await, Vec::new());
    for address in unknown {
        calls.push(invite(inner, me, address));
    }
    let connected = connected.into_iter().map(|(address, node)| (address, Identity { node, ..me }));
    connected.chain(join_all(calls).await.into_iter().flatten()).collect()
}

/// The addresses behind the seeds.
#[derive(Default)]
pub(super) struct SeedAddresses {
    /// Of this node and the members that it is connected to. Under one name for all nodes, asking them too would cost each
    /// node a handshake with every other.
    connected: Vec<(String, NodeId)>,
    pub(super) unknown: Vec<String>,
}

pub(super) async fn look_up(inner: &Inner) -> SeedAddresses {
    let mut lookups = Vec::new();
    for seed in &inner.bootstrap_state.discovery_request().seeds {
        lookups.push(resolve::addresses_to_dial(seed));
    }
    let addresses = join_all(lookups).await.concat();
    let (peers, members) = (inner.transport.peers(), inner.gossip.members());
    let is_connected = |node: NodeId| node == inner.data.node() || peers.contains(&(node, true));
    let connected: BTreeMap<String, NodeId> = members
        .live()
        .filter(|member| is_connected(member.id))
        .filter_map(|member| {
            let port = member.profile.peer_address.rsplit_once(':')?.1.parse().ok()?;
            Some((SocketAddr::new(member.gossip_address.ip(), port).to_string(), member.id))
        })
        .collect();
    let mut found = SeedAddresses::default();
    for address in addresses {
        match connected.get(&address) {
            Some(&node) => found.connected.push((address, node)),
            None => found.unknown.push(address),
        }
    }
    found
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

/// A peer that has restarted on another gossip port cannot guess that of its seeds, so they contact it.
fn gossip_with_inviters(inner: &Inner) {
    let mut inviters = inner.bootstrap_state.take_inviters();
    inviters.retain(|node, _| inner.transport.peers().contains(&(*node, false)));
    if !inviters.is_empty() {
        inner.gossip.add_contacts(inviters.iter().map(|(node, address)| (*node, &**address)));
    }
}

/// Dials disconnected peers where they have answered as a seed, or else where gossip says that they are.
///
/// A peer that has moved may be unable to register that, because the leader has moved too. And an address from a seed lasts no
/// longer than the peer's process, unlike a name that it advertises.
fn rediscover_peers(inner: &Inner, at_seeds: &[(String, Identity)]) {
    let (mut peers, members) = (inner.transport.peers(), inner.gossip.members());
    // The relay may only have a newer address.
    let relayed = inner.transport.relayed_peers();
    peers.iter_mut().for_each(|(node, is_up)| *is_up &= !relayed.contains(node));
    let gossiped = members.live().filter(|member| peers.contains(&(member.id, false)));
    let mut addresses = BTreeMap::new();
    for member in gossiped {
        // Gossip uses no names, so it works even if this node has started during an outage of DNS.
        inner.transport.suggest_host(&member.profile.peer_address, member.gossip_address.ip());
        addresses.insert(member.id, &*member.profile.peer_address);
    }
    addresses.extend(at_seeds.iter().map(|(seed, peer)| (peer.node, &**seed)));
    for (node, address) in addresses.into_iter().filter(|(node, _)| !peers.contains(&(*node, true))) {
        inner.transport.set_peer(node, address);
    }
}
