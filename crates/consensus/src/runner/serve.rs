//! Handlers for incoming Raft calls.
//!
//! Invariant: a call for a group without a local replica is refused. A call that is malformed, or carries another
//! node's vote, changes nothing.
//!
//! `group.recovery` holds a starting replica back while it checks whether its disk has lost writes.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use leasehold_model::{Nanos, NodeId};
use leasehold_wire::raft::{self, RaftMessageError};
use openraft::Vote;
use openraft::raft::{AppendEntriesResponse, VoteResponse};

use super::campaign::campaign;
use super::group::Group;
use super::handover::on_resignation;
use super::receive::{PartialSnapshot, ReceiveError};
use super::snapshots::{remove, snapshot_path};
use super::{Inner, corruption, messages, recovery};
use crate::blocking::blocking;
use crate::clock;
use crate::log::is_full;
use crate::transport::{Access, Incoming, Kind, Refusal, Transport};
use crate::types::GroupId;

type Served = Result<Bytes, Refusal>;

impl From<RaftMessageError> for Refusal {
    fn from(_: RaftMessageError) -> Self {
        Self::Malformed
    }
}

impl From<ReceiveError> for Refusal {
    fn from(error: ReceiveError) -> Self {
        match error {
            ReceiveError::Message(error) => error.into(),
            ReceiveError::Disk(error) if is_full(&error) => Self::Busy,
            ReceiveError::Disk(error) => {
                tracing::error!(%error, "a snapshot can't be received");
                Self::Failed
            }
        }
    }
}

/// Registers the Raft handlers, which refuse calls once the runner is dropped.
pub(super) fn register(transport: &Transport, runner: &Arc<Inner>) {
    on(transport, runner, Kind::APPEND, append);
    on(transport, runner, Kind::VOTE, vote);
    on(transport, runner, Kind::SNAPSHOT, snapshot);
    on(transport, runner, Kind::PRE_VOTE, async |group, from, payload| pre_vote(&group, from, payload));
    on(transport, runner, Kind::ELECT, async |group, _, _| Ok(elect(group)));
    on(transport, runner, Kind::RESIGN, resign);
    // The leader collects state hashes, and tells a replica that differs from the majority to rebuild itself.
    on(transport, runner, Kind::HASH, corruption::answer);
    on_node(transport, runner, Kind::REBUILD, |runner, group, _| {
        corruption::rebuild(runner, group);
        Bytes::new()
    });
}

/// Registers the handler that reports this node's log state to starting replicas.
pub(super) fn register_recovery(transport: &Transport, runner: &Arc<Inner>) {
    on_node(transport, runner, Kind::RECOVER, |runner, group, from| recovery::answer(&runner, group, from));
}

/// For calls that need no running replica.
fn on_node(
    transport: &Transport,
    runner: &Arc<Inner>,
    kind: Kind,
    serve: fn(Arc<Inner>, GroupId, NodeId) -> Bytes,
) {
    let runner = Arc::downgrade(runner);
    transport.register(kind, Access::Members, move |call: Incoming| {
        let served = runner.upgrade().zip(call.from).map(|(runner, from)| serve(runner, call.group, from));
        std::future::ready(served.ok_or(Refusal::NotServed))
    });
}

fn on<F, A>(transport: &Transport, runner: &Arc<Inner>, kind: Kind, serve: F)
where
    F: Fn(Arc<Group>, NodeId, Bytes) -> A + Copy + Send + Sync + 'static,
    A: Future<Output = Served> + Send + 'static,
{
    let runner: Weak<Inner> = Arc::downgrade(runner);
    transport.register(kind, Access::Members, move |call: Incoming| {
        let group = runner.upgrade().and_then(|runner| runner.group(call.group));
        async move {
            match (group, call.from) {
                (Some(group), Some(_)) if !group.recovery.may_follow() => {
                    group.recovery.note_contact();
                    Err(Refusal::Busy)
                }
                (Some(group), Some(from)) => serve(group, from, call.payload).await,
                (Some(_), None) => Err(Refusal::NotAllowed),
                (None, _) => Err(Refusal::NotServed),
            }
        }
    });
}

async fn append(group: Arc<Group>, from: NodeId, payload: Bytes) -> Served {
    let request = messages::to_append_request(raft::decode(payload)?)?;
    check_sender(from, &request.vote)?;
    if request.vote >= group.vote() {
        // Record the contact first, so that a slow local disk does not trigger an election.
        group.leader_lease.record_leader_contact(clock::now());
    }
    {
        let mut highest_append_term = group.highest_append_term.lock().await;
        *highest_append_term = request.vote.leader_id.term.max(*highest_append_term);
    }
    let reply = group.raft.append_entries(request).await.map_err(|_| Refusal::Failed)?;
    if !matches!(reply, AppendEntriesResponse::HigherVote(_)) {
        group.leader_lease.record_leader_contact(clock::now());
    }
    Ok(raft::encode(&messages::append_reply(&reply)))
}

async fn vote(group: Arc<Group>, from: NodeId, payload: Bytes) -> Served {
    let request = messages::to_vote_request(raft::decode(payload)?)?;
    check_sender(from, &request.vote)?;
    // A replica refuses votes for a while after a restart, because it may have forgotten a leader lease.
    let reply = if group.leader_lease.restart_delay(clock::now()) > Nanos::ZERO
        || !group.recovery.may_elect(request.last_log_id)
    {
        let mine = group.vote();
        VoteResponse::new(mine, group.last_log(), false)
    } else {
        group.raft.vote(request).await.map_err(|_| Refusal::Failed)?
    };
    if reply.vote_granted {
        let now = clock::now();
        group.leader_lease.record_vote(now);
        group.election.lock().voted(now);
    }
    Ok(raft::encode(&messages::vote_reply(&reply)))
}

/// Replies whether this replica would vote for the caller. Of two concurrent candidates the lower id yields, to avoid a
/// split vote.
fn pre_vote(group: &Group, from: NodeId, payload: Bytes) -> Served {
    let request: raft::PreVoteRequest = raft::decode(payload)?;
    let now = clock::now();
    let (theirs, ours) = (request.last.map(messages::to_log_id), group.last_log());
    // How much longer this replica refuses all candidates.
    let mut leader_for = if !group.leads() {
        group.leader_lease.refuses_votes_for(now, group.refusal_after_vote())
    } else if group.serves(now) {
        // This leader is healthy; the caller has only lost contact.
        group.leader_lease.duration()
    } else {
        Nanos::ZERO
    };
    let behind = theirs < ours || !group.recovery.may_elect(theirs);
    if leader_for == Nanos::ZERO && !behind {
        if group.me < from.0 {
            group.leader_lease.yield_to_candidate();
        } else if theirs == ours && group.election.lock().in_pre_vote() {
            leader_for = group.refusal_after_vote();
        }
    }
    let reply = raft::PreVoteReply { leader_for_ms: leader_for.millis_ceil(), behind };
    Ok(raft::encode(&reply))
}

/// The leader hands over to this replica.
fn elect(group: Arc<Group>) -> Bytes {
    leasehold_task::spawn(async move { campaign(&group).await });
    Bytes::new()
}

/// The payload is a vote with the term that the caller has left, and its successor.
async fn resign(group: Arc<Group>, from: NodeId, payload: Bytes) -> Served {
    let raft::Vote { term, node, .. } = raft::decode(payload)?;
    on_resignation(&group, from, term, NodeId(node)).await.then(Bytes::new).ok_or(Refusal::Failed)
}

async fn snapshot(group: Arc<Group>, from: NodeId, payload: Bytes) -> Served {
    let mut chunk: raft::SnapshotChunk = raft::decode(payload)?;
    let vote = messages::to_vote(chunk.vote.take())?;
    check_sender(from, &vote)?;
    let mine = group.vote();
    if vote < mine {
        return Ok(snapshot_reply(Some(&mine)));
    }
    let mut partial_snapshot = group.partial_snapshot.lock().await;
    let (mut partial, dir) = (partial_snapshot.take(), group.machine.snapshots().clone());
    let taken = blocking(move || (PartialSnapshot::add_chunk(&mut partial, chunk, &dir), partial));
    let (taken, partial) = taken.await.map_err(|_| Refusal::Failed)?;
    *partial_snapshot = partial;
    let Some(snapshot) = taken? else { return Ok(snapshot_reply(None)) };
    let received = snapshot_path((*snapshot.snapshot).clone());
    let installed = group.raft.install_full_snapshot(vote, snapshot).await.map_err(|_| Refusal::Failed)?;
    // The file is still there if openraft had no use for it. What can't be removed now goes at the next start.
    let _ = blocking(move || remove(&received)).await;
    group.leader_lease.record_leader_contact(clock::now());
    Ok(snapshot_reply(Some(&installed.vote)))
}

fn snapshot_reply(vote: Option<&Vote<u64>>) -> Bytes {
    raft::encode(&raft::SnapshotReply { vote: vote.map(messages::vote) })
}

fn check_sender(from: NodeId, vote: &Vote<u64>) -> Result<(), Refusal> {
    if vote.leader_id.node_id == from.0 { Ok(()) } else { Err(Refusal::Malformed) }
}
