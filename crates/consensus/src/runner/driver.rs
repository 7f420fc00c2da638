//! The timer task that drives heartbeats, elections and compaction for all groups of a node.
//!
//! Invariant: the heartbeats of all groups are sent together, so an idle node makes one write per peer and interval. A
//! group sends none while its leader hands over to a successor.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use leasehold_model::{Nanos, NodeId, Stamp};
use tokio::sync::broadcast::error::RecvError;

use super::Inner;
use super::campaign::campaign;
use super::compaction::compact;
use super::group::Group;
use super::handover::step_down;
use crate::clock;
use crate::transport::PeerEvent;

/// The minimum sleep between timer ticks.
const PAUSE_MIN: Nanos = Nanos::from_millis(1);

/// Runs until it is dropped.
pub(super) async fn drive(runner: Arc<Inner>) {
    let interval = runner.config.timing.heartbeat;
    let mut events = runner.transport.events();
    let mut next_heartbeat = clock::now();
    loop {
        let groups = runner.groups();
        let now = clock::now();
        if now >= next_heartbeat {
            next_heartbeat = next_heartbeat.after(interval).max(now);
            runner.next_heartbeat.store(next_heartbeat.0, Ordering::Relaxed);
            send_heartbeats(&groups).await;
            for group in &groups {
                compact(group, &runner.log).await;
            }
        }
        let relayed = runner.transport.relayed_peers();
        let wake = groups
            .iter()
            .filter_map(|group| tick_election(group, &relayed, now))
            .fold(next_heartbeat, Stamp::min);
        let pause = wake.since(now).max(PAUSE_MIN);
        tokio::select! {
            () = tokio::time::sleep(Duration::from_nanos(pause.0)) => {}
            () = runner.wake_driver.notified() => {}
            event = events.recv() => match event {
                Ok(PeerEvent::Down(node)) => runner.groups().iter().for_each(|group| {
                    if !group.leads() && group.leader() == Some(node) {
                        group.election.lock().leader_lost(clock::now());
                    }
                }),
                Ok(PeerEvent::Up(_)) | Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return,
            },
        }
    }
}

async fn send_heartbeats(groups: &[Arc<Group>]) {
    for group in groups.iter().filter(|group| group.leads() && group.successor().is_none()) {
        // This only queues the heartbeat. `Group::watch` reports a failed replica.
        let _ = group.raft.trigger().heartbeat().await;
    }
}

/// Starts a pre-vote if one is due, and returns when the next is.
pub(super) fn tick_election(group: &Arc<Group>, relayed: &[NodeId], now: Stamp) -> Option<Stamp> {
    let mut election = group.election.lock();
    if group.leads() {
        // A follower has lost entries that it acknowledged, which openraft cannot handle within a term.
        let term = group.followers.take_term_of_lost_entries();
        if let Some(term) = term.or_else(|| group.term_led().filter(|_| group.needs_relays(relayed))) {
            let group = Arc::clone(group);
            leasehold_task::spawn(async move { step_down(&group, term).await });
        }
        // Keep resetting the timer, so that a deposed leader does not campaign immediately.
        election.record_leader_contact(now);
        return None;
    }
    let due = election.due();
    election.record_leader_contact(group.leader_lease.last_leader_contact());
    // A leader's last append can be synced after its connection has broken.
    if election.due() != due && group.leader().is_some_and(|leader| !group.transport.is_connected(leader)) {
        election.leader_lost(now);
    }
    if election.start_pre_vote(now) {
        let group = Arc::clone(group);
        leasehold_task::spawn(async move { campaign(&group).await });
    }
    election.due()
}
