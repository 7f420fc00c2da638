//! Leadership transfers (*handovers*) to a chosen successor.
//!
//! Invariant: the old leader stops serving before another can be elected. Voters either wait out its lease, or are released
//! from it by a resignation, which the old leader sends only once no restart can resume its term.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use leasehold_model::{Nanos, NodeId};
use leasehold_wire::raft;
use openraft::metrics::RaftDataMetrics;
use openraft::raft::AppendEntriesRequest;
use openraft::{CommittedLeaderId, LogId, Vote};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::group::{Group, NO_NODE, PROPOSALS_MAX};
use super::leader_lease::has_majority;
use super::{Leadership, Runner, TransferError, messages};
use crate::clock;
use crate::transport::Kind;
use crate::types::GroupId;

/// A change of leader takes a few disk syncs. Nobody waits longer than this for one: it may be stuck on a full disk.
const LEADER_CHANGE_MAX: Nanos = Nanos::from_millis(100);

/// How voters become free to elect the successor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Release {
    LeaseExpiry,
    /// The leader durably leaves its term first, because an older release would resume it after a crash.
    Resignation,
    /// The successor syncs its candidacy while the leader leaves its term.
    EarlyResignation,
}

impl Runner {
    /// Transfers leadership to `to` once this node's lease has expired. The group is unavailable in the meantime.
    ///
    /// # Errors
    /// See [`TransferError`]. If a different voter was elected, the error names it.
    pub async fn transfer(&self, group: GroupId, to: NodeId, within: Duration) -> Result<(), TransferError> {
        self.hand_over(group, to, within, Release::LeaseExpiry).await
    }

    /// Like [`Self::transfer`], but gives up the lease, so the pause is a few disk syncs and round trips. If the resignation
    /// is lost, the voters wait for the lease to expire.
    ///
    /// # Errors
    /// As for [`Self::transfer`].
    pub async fn resign(&self, group: GroupId, to: NodeId, within: Duration) -> Result<(), TransferError> {
        let is_early = self.0.has_early_appends.load(Relaxed);
        let release = if is_early { Release::EarlyResignation } else { Release::Resignation };
        self.hand_over(group, to, within, release).await
    }

    /// Whether this node has just begun to hand the group over or to take it over, and nobody serves it yet.
    #[must_use]
    pub fn is_changing_leader(&self, group: GroupId) -> bool {
        self.0.group(group).is_some_and(|group| {
            is_changing_leader(&group, &group.leadership.borrow())
                && change_time_left(&group) > Duration::ZERO
        })
    }

    /// Waits for the change of leader that this node takes part in, at most for `within`. Returns whether no
    /// change is in progress any more.
    pub async fn await_leader_change(&self, group: GroupId, within: Duration) -> bool {
        let Some(group) = self.0.group(group) else { return false };
        let mut leadership = group.leadership.subscribe();
        let changed = leadership.wait_for(|known| !is_changing_leader(&group, known));
        timeout(within.min(change_time_left(&group)), changed).await.is_ok()
    }

    async fn hand_over(
        &self,
        group: GroupId,
        to: NodeId,
        within: Duration,
        release: Release,
    ) -> Result<(), TransferError> {
        let group = self.0.group(group).ok_or(TransferError::NoGroup)?;
        term_to_hand_over(&group, to)?;
        let hand_over = async {
            // A successor that has stalled is found out while this node still serves.
            let last = group.last_log();
            await_progress(&group, within / 2, |metrics| has_matched(metrics, to, last)).await?;
            let term = term_to_hand_over(&group, to)?;
            if !group.begin_handover(to) {
                return Err(TransferError::Busy);
            }
            let _resume = Resume(Arc::clone(&group));
            // Proposals in flight get their answers first, so that no caller is left with an unknown outcome.
            let _drained = group.proposal_permits.acquire_many(PROPOSALS_MAX).await;
            // A longer pause would cause an election.
            let pause_max = Duration::from_nanos(group.leader_lease.duration().0 / 2)
                + group.transport.round_trip(to).unwrap_or_default();
            await_progress(&group, pause_max, |metrics| has_matched(metrics, to, metrics.last_log)).await?;
            match complete_handover(&group, term, to, release).await {
                Some(leader) if leader != to => {
                    Err(TransferError::NotLeader { hint: Some(leader).filter(|leader| leader.0 != group.me) })
                }
                Some(_) | None => Ok(()),
            }
        };
        timeout(within, hand_over).await.unwrap_or(Err(TransferError::Deadline))
    }
}

fn term_to_hand_over(group: &Group, to: NodeId) -> Result<u64, TransferError> {
    let Some(term) = group.term_led().filter(|_| group.serves(clock::now())) else {
        return Err(TransferError::NotLeader { hint: group.leader_hint() });
    };
    let is_voter = to.0 != group.me && group.voter_sets().iter().all(|voters| voters.contains(&to.0));
    if is_voter { Ok(term) } else { Err(TransferError::NotVoter) }
}

/// Ends the handover on drop, including on cancellation.
struct Resume(Arc<Group>);

impl Drop for Resume {
    fn drop(&mut self) {
        self.0.end_handover();
        // Wakes the callers of `await_leader_change`.
        self.0.leadership.send_modify(|_| {});
    }
}

fn is_changing_leader(group: &Group, known: &Leadership) -> bool {
    match known.leader {
        Some(leader) if leader.0 != group.me => false,
        Some(_) => group.successor().is_some() || !known.serving,
        // The others can learn of a successor's election before it does.
        None => group.successor().is_some() || change_time_left(group) > Duration::ZERO,
    }
}

fn change_time_left(group: &Group) -> Duration {
    Duration::from_nanos(group.leader_change_began().after(LEADER_CHANGE_MAX).since(clock::now()).0)
}

/// Whether `follower` has the log up to `last`.
pub(super) fn has_matched(
    metrics: &RaftDataMetrics<u64>,
    follower: NodeId,
    last: Option<LogId<u64>>,
) -> bool {
    metrics.replication.as_ref().and_then(|replication| *replication.get(&follower.0)?) >= last
}

async fn await_progress(
    group: &Group,
    within: Duration,
    is_enough: impl FnMut(&RaftDataMetrics<u64>) -> bool,
) -> Result<(), TransferError> {
    let mut progress = group.progress.clone();
    let matched = timeout(within, progress.wait_for(is_enough)).await;
    matched.ok().and_then(Result::ok).map(drop).ok_or(TransferError::Deadline)
}

/// The group has stopped serving and sending heartbeats, and `to` has its log. Returns the next leader, which may be a voter that
/// campaigned before `to`, or this node.
async fn complete_handover(group: &Group, term: u64, to: NodeId, release: Release) -> Option<NodeId> {
    let lease = Duration::from_nanos(group.leader_lease.duration().0);
    if release != Release::LeaseExpiry {
        // openraft reports the end of the term late. Until then, a cancelled handover must not resume serving.
        group.leader_lease.resign(term);
        if release == Release::EarlyResignation {
            // The successor's vote request waits behind `leave_term`.
            tokio::join!(biased; leave_term(group, term), announce(group, term, to, lease));
        } else if leave_term(group, term).await {
            announce(group, term, to, lease).await;
        }
    }
    let mut leadership = group.leadership.subscribe();
    let passed =
        |known: &Leadership| known.leader.is_some_and(|leader| leader.0 != group.me || known.term > term);
    loop {
        if let Ok(known) = timeout(lease, leadership.wait_for(passed)).await {
            return known.ok()?.leader;
        }
        // The loop retries if the call is lost.
        let _ = group.transport.call(to, Kind::ELECT, group.id, Bytes::new(), lease).await;
    }
}

/// Releases as many voters as the successor needs besides itself and this node, then the successor.
async fn announce(group: &Group, term: u64, to: NodeId, within: Duration) {
    let resignation = raft::encode(&messages::vote(&Vote::new(term, to.0)));
    let voter_sets = group.voter_sets();
    let is_quorum = |released: &BTreeSet<u64>| has_majority(&voter_sets, |voter| released.contains(&voter));
    let mut released = BTreeSet::from([group.me, to.0]);
    let mut calls = JoinSet::new();
    if !is_quorum(&released) {
        let voters: BTreeSet<u64> = voter_sets.iter().flatten().copied().collect();
        for &voter in voters.difference(&released) {
            let (transport, id, resignation) = (group.transport.clone(), group.id, resignation.clone());
            calls.spawn(async move {
                transport.call(NodeId(voter), Kind::RESIGN, id, resignation, within).await.map(|_| voter)
            });
        }
    }
    while !is_quorum(&released) {
        let Some(called) = calls.join_next().await else { return };
        released.extend(called.ok().and_then(Result::ok));
    }
    let _ = group.transport.call(to, Kind::RESIGN, group.id, resignation, within).await;
}

/// `from` is leaving `term`, in which it led, and names its successor. False if this replica follows another leader.
pub(super) async fn on_resignation(group: &Group, from: NodeId, term: u64, successor: NodeId) -> bool {
    if group.vote() != Vote::new_committed(term, from.0) {
        return false;
    }
    if successor.0 != group.me {
        return leave_term(group, term).await;
    }
    // openraft reports a vote only after syncing it, so a later leader may already count on this replica.
    let highest_append_term = group.highest_append_term.lock().await;
    // A replica that may have lost synced writes stays out of elections until it has caught up.
    if *highest_append_term > term || !group.recovery.may_elect(group.last_log()) {
        return false;
    }
    // No pre-vote: the others would answer that they have just had contact with a leader.
    let now = clock::now();
    group.begin_leader_change(now);
    group.leader_lease.record_vote(now);
    group.election.lock().voted(now);
    group.raft.trigger().elect().await.is_ok()
}

/// Durably ends this replica's part in `term`, whether it led or followed, and with it openraft's lease.
///
/// openraft 0.9 has no call for this, but it adopts any higher vote that comes with an append, and an uncommitted vote
/// has no lease. The leader of `term` committed an entry, so every later leader has a higher term, and this vote is
/// below all of theirs: it cannot end one of their leases.
async fn leave_term(group: &Group, term: u64) -> bool {
    adopt_vote(group, Vote::new(term.saturating_add(1), NO_NODE)).await
}

/// Ends this replica's leadership in `term` without a successor.
pub(super) async fn step_down(group: &Group, term: u64) {
    let _appends = group.highest_append_term.lock().await;
    let leads = group.raft.with_raft_state(|state| *state.vote_ref()).await
        == Ok(Vote::new_committed(term, group.me));
    if leads {
        group.leader_lease.resign(term);
        leave_term(group, term).await;
    }
}

/// Durably adopts an uncommitted vote. False if the replica has a higher one.
pub(super) async fn adopt_vote(group: &Group, vote: Vote<u64>) -> bool {
    // An index beyond any log stops the append with a conflict, after the vote is stored and before the log is touched.
    let prev_log_id = Some(LogId::new(CommittedLeaderId::new(vote.leader_id.term, NO_NODE), u64::MAX / 2));
    let empty = AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit: None };
    group.raft.append_entries(empty).await.is_ok_and(|response| response.is_conflict())
}
