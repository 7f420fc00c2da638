//! A starting replica *surveys* its peers for their votes and log positions, because its disk may have lost
//! synced writes (a *rollback*).
//!
//! Invariant: the replica acknowledges nothing before it has adopted the highest vote that its peers report.
//! It supports no candidate, itself included, whose log is behind the longest one reported. If a loss is
//! proven, it waits for enough peers however long that takes. Otherwise it trusts its disk after a grace
//! period, so that any majority can start.

mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use leasehold_model::{Nanos, NodeId, Stamp};
use openraft::{LogId, LogIdOptionExt, Vote};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::group::{Group, NO_NODE};
use super::handover::adopt_vote;
use super::{Inner, Runner};
use crate::blocking::blocking;
use crate::clock;
use crate::transport::{CallError, Kind};
use crate::types::GroupId;
use report::{Report, overlaps_every_majority};

/// The pause between two rounds of a survey, and between two checks of the log.
const POLL_EVERY: Duration = Duration::from_millis(50);
/// A peer that takes longer to report is asked again.
const REPORT_TIMEOUT: Duration = Duration::from_millis(600);
/// The grace period, in election timeouts. It is longer than a reconnect takes.
const GRACE_ELECTIONS: u64 = 2;
/// Without proof of a loss, a longer log is disregarded after this many grace periods without a leader. Its
/// holder may be unable to lead.
const SURVEYS_MAX: u32 = 8;
/// A rollback is over when no replica has been recovering for this long. The control group may still add replicas that the
/// disk has lost altogether.
const ROLLBACK_OVER_AFTER: Duration = Duration::from_secs(3);

/// The progress of a replica's recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The replica is collecting its peers' reports, and neither follows nor votes.
    Surveying,
    /// The replica follows, and votes only for candidates whose log reaches this entry.
    CatchingUp(Option<LogId<u64>>),
    Done,
}

#[derive(Debug)]
pub(super) struct Recovery {
    stage: Mutex<Stage>,
    /// The start of the grace period: the first sign of another replica.
    first_contact: OnceLock<Stamp>,
}

impl Recovery {
    pub(super) const fn new(stage: Stage) -> Self {
        Self { stage: Mutex::new(stage), first_contact: OnceLock::new() }
    }

    fn stage(&self) -> Stage {
        *self.stage.lock()
    }

    pub(super) fn note_contact(&self) {
        self.first_contact.get_or_init(clock::now);
    }

    pub(super) fn may_follow(&self) -> bool {
        self.stage() != Stage::Surveying
    }

    /// Whether this replica may help elect a candidate whose log ends with `last`.
    pub(super) fn may_elect(&self, last: Option<LogId<u64>>) -> bool {
        match self.stage() {
            Stage::Surveying => false,
            Stage::CatchingUp(target) => last >= target,
            Stage::Done => true,
        }
    }
}

impl Runner {
    /// How many replicas are still to be rebuilt from their peers after a loss of data.
    #[must_use]
    pub fn rebuilding(&self) -> usize {
        if self.0.log.lost_writes().is_detected() { recovering(&self.0) } else { 0 }
    }
}

fn recovering(runner: &Inner) -> usize {
    runner.groups.read().values().filter(|group| group.recovery.stage() != Stage::Done).count()
}

/// Reports to a starting replica on `from`. The log answers for groups that do not run here.
pub(super) fn answer(runner: &Inner, id: GroupId, from: NodeId) -> Bytes {
    let group = runner.group(id);
    let serving = group.as_ref().is_some_and(|group| group.serves(clock::now()));
    let has_lost_writes = runner.log.lost_writes().is_detected();
    let mut report = Report { serving, has_lost_writes, ..Report::of(runner.log.state(id)) };
    if let Some(group) = group {
        if group.leads() && group.vote().leader_id == report.vote.leader_id {
            report.acknowledged = group.followers.matched(from.0).next_index();
        }
        let voter_sets = group.voter_sets();
        if !serving && !voter_sets.is_empty() && !voter_sets.iter().any(|voters| voters.contains(&group.me)) {
            // This replica cannot be elected, so nobody should wait for its log.
            report.last = None;
        }
    }
    report.encode()
}

/// Takes a replica through the stages.
pub(super) async fn recover(runner: &Inner, group: &Group) -> io::Result<()> {
    if group.recovery.stage() == Stage::Done {
        return Ok(());
    }
    // openraft has published its stored state by the time it answers. A replica that has failed reports that itself.
    let _ = group.raft.with_raft_state(|_| ()).await;
    let grace = Nanos(runner.config.timing_of(group.id).election_max.0.saturating_mul(GRACE_ELECTIONS));
    let mut surveys = 0;
    while surveys < SURVEYS_MAX || runner.log.lost_writes().is_detected() {
        surveys = surveys.saturating_add(1);
        let reports = survey(runner, group, grace).await?;
        if !group.recovery.may_follow() {
            restore_vote(group, &reports).await;
        }
        let target = reports.values().filter_map(|report| report.last).max();
        *group.recovery.stage.lock() = Stage::CatchingUp(target);
        if catch_up(group, target, grace).await {
            break;
        }
    }
    *group.recovery.stage.lock() = Stage::Done;
    if group.voter_sets() == [BTreeSet::from([group.me])] && !group.leads() {
        // A sole voter has no other leader's lease to wait for.
        let _ = group.raft.trigger().elect().await;
    }
    Ok(())
}

/// Asks every peer, since the voters may have changed in the part of the log that is missing.
async fn survey(runner: &Inner, group: &Group, grace: Nanos) -> io::Result<BTreeMap<u64, Report>> {
    let mut reports = BTreeMap::new();
    loop {
        let is_last_round =
            group.recovery.first_contact.get().is_some_and(|at| clock::now() >= at.after(grace));
        let (peers, voter_sets) = (group.transport.peers(), group.voter_sets());
        let mut calls = JoinSet::new();
        for &(peer, _) in &peers {
            let (transport, id) = (group.transport.clone(), group.id);
            calls.spawn(async move {
                (peer.0, transport.call(peer, Kind::RECOVER, id, Bytes::new(), REPORT_TIMEOUT).await)
            });
        }
        loop {
            if overlaps_every_majority(group.me, &voter_sets, &reports) {
                return Ok(reports);
            }
            let Some(Ok((peer, reply))) = calls.join_next().await else { break };
            // An older release refuses the call.
            if matches!(reply, Ok(_) | Err(CallError::Refused(_))) {
                group.recovery.note_contact();
            }
            if let Some(report) = reply.ok().and_then(Report::decode) {
                check_for_loss(runner, group, peer, &report).await?;
                reports.insert(peer, report);
            }
        }
        // An empty replica does not know the voters.
        let all_reported = voter_sets.is_empty()
            && !peers.is_empty()
            && peers.iter().all(|(peer, _)| reports.contains_key(&peer.0));
        if all_reported || (is_last_round && !runner.log.lost_writes().is_detected()) {
            return Ok(reports);
        }
        sleep(POLL_EVERY).await;
    }
}

async fn check_for_loss(runner: &Inner, group: &Group, peer: u64, report: &Report) -> io::Result<()> {
    let own = Report::of(runner.log.state(group.id));
    if group.recovery.may_follow()
        || runner.log.lost_writes().is_detected()
        || !report.proves_loss(group.me, group.id, &own)
    {
        return Ok(());
    }
    tracing::error!(group = group.id.0, peer, "the log has lost synced writes: a peer remembers them");
    set_lost_writes(runner, true).await
}

pub(super) async fn set_lost_writes(runner: &Inner, detected: bool) -> io::Result<()> {
    let log = runner.log.clone();
    blocking(move || log.lost_writes().set_detected(detected)).await.map_err(io::Error::other)?
}

/// Adopts the highest vote that this replica can have given. Its own snapshot may be newer than its log, too.
async fn restore_vote(group: &Group, reports: &BTreeMap<u64, Report>) {
    let is_led = reports.values().any(|report| report.serving);
    let votes =
        reports.values().filter(|report| report.serving == is_led).map(|report| report.vote.leader_id);
    let highest = votes.chain(group.last_log().map(|last| last.leader_id)).max();
    let Some(highest) = highest.filter(|highest| *highest > group.vote().leader_id) else { return };
    let vote = if highest.node_id == group.me {
        Vote::new(highest.term.saturating_add(1), NO_NODE)
    } else {
        Vote::new(highest.term, highest.node_id)
    };
    adopt_vote(group, vote).await;
}

/// Waits for the log to reach `target`. False if there was no contact with a leader for `grace`.
async fn catch_up(group: &Group, target: Option<LogId<u64>>, grace: Nanos) -> bool {
    let began = clock::now();
    while group.last_log() < target {
        if clock::now() >= group.leader_lease.last_leader_contact().max(began).after(grace) {
            return false;
        }
        sleep(POLL_EVERY).await;
    }
    true
}

/// Ends each rollback when its replicas are rebuilt. Runs until it is dropped.
pub(super) async fn clear_lost_writes_when_rebuilt(runner: Arc<Inner>) {
    let mut was_rebuilt = false;
    loop {
        sleep(ROLLBACK_OVER_AFTER).await;
        let _locked = runner.add_remove_lock.lock().await;
        let is_rebuilt = runner.log.lost_writes().is_detected() && recovering(&runner) == 0;
        if std::mem::replace(&mut was_rebuilt, is_rebuilt) && is_rebuilt {
            match set_lost_writes(&runner, false).await {
                Ok(()) => tracing::info!("every replica has what its peers have again"),
                Err(error) => tracing::warn!(%error, "the end of the rebuild can't be recorded"),
            }
        }
    }
}
