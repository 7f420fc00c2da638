//! Implements openraft's network traits over the peer transport.
//!
//! Invariant: every call has a deadline and reaches only the intended node. An accepted append renews the leader lease
//! from its send time.

mod append_task;
mod early;

use std::future::Future;
use std::io;
use std::iter::successors;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use leasehold_model::{Nanos, NodeId, Stamp};
use leasehold_wire::raft::{self, RaftMessageError};
use openraft::error::{
    Fatal, InstallSnapshotError, NetworkError, RPCError, RaftError, ReplicationClosed, StreamingError,
    Unreachable,
};
use openraft::metrics::RaftDataMetrics;
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{AnyError, EmptyNode, LogId, LogIdOptionExt, Snapshot, StorageError, StorageIOError, Vote};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::leader_lease::LeaderLease;
use super::messages;
use super::snapshots::{SnapshotFile, snapshot_path};
use crate::blocking::blocking;
use crate::clock;
use crate::log::openraft_store::GroupStore;
use crate::transport::{CallError, Kind, Refusal, Transport};
use crate::types::{GroupId, RaftTypes};
use append_task::{AppendTask, is_bulk, is_placeholder, overlap_heartbeats};
pub(super) use early::EarlyAppends;
use early::Progress;

/// Snapshots are sent in chunks of this size, one at a time.
const CHUNK_BYTES: usize = 256 << 10;
/// The reply timeout of a chunk. The last chunk gets longer, because its reply follows the installation.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);
const LAST_CHUNK_TIMEOUT: Duration = Duration::from_secs(60);
/// For this long after an append, messages that only advance the commit index are skipped; the next append or heartbeat
/// carries it. This is half a heartbeat interval, so the lease and the follower lag by at most 1.5 intervals.
const COMMIT_INDEX_DELAY: Nanos = Nanos::from_millis(50);
/// The pause before a node that couldn't be reached is tried again doubles between these. Commits may wait for it.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(2);
const RETRY_DELAY_MAX: Duration = Duration::from_millis(150);

type RpcError<E = RaftError<u64>> = RPCError<u64, EmptyNode, E>;

/// Makes the connections of one group.
pub(super) struct Network {
    pub(super) transport: Transport,
    pub(super) group: GroupId,
    pub(super) store: GroupStore,
    pub(super) leader_lease: Arc<LeaderLease>,
    pub(super) followers: Arc<Followers>,
    /// Sends an entry to the followers while the leader is still writing it.
    pub(super) early: Arc<EarlyAppends>,
}

/// What a leader's followers have acknowledged.
///
/// openraft assumes that this only grows within a term. When a follower loses entries, the leader therefore
/// steps down, and the next one probes every follower's log again.
#[derive(Default)]
pub(super) struct Followers {
    progress: OnceLock<watch::Receiver<RaftDataMetrics<u64>>>,
    /// The term in which a follower lost entries; 0 for none.
    term_of_lost_entries: AtomicU64,
}

impl Followers {
    pub(super) fn watch(&self, progress: watch::Receiver<RaftDataMetrics<u64>>) {
        self.progress.get_or_init(|| progress);
    }

    pub(super) fn matched(&self, follower: u64) -> Option<LogId<u64>> {
        *self.progress.get()?.borrow().replication.as_ref()?.get(&follower)?
    }

    pub(super) fn take_term_of_lost_entries(&self) -> Option<u64> {
        Some(self.term_of_lost_entries.swap(0, Ordering::Relaxed)).filter(|term| *term != 0)
    }
}

/// The replication to one other replica.
pub(super) struct Replica {
    peer: Peer,
    followers: Arc<Followers>,
    /// What this follower has acknowledged, and its early append in flight. Shared with `EarlyAppends`.
    progress: Arc<Mutex<Progress>>,
    /// The append that openraft waits for, if it has a task of its own.
    append_task: Option<AppendTask>,
}

/// The calls to one other replica.
#[derive(Clone)]
struct Peer {
    transport: Transport,
    group: GroupId,
    store: GroupStore,
    leader_lease: Arc<LeaderLease>,
    node: u64,
}

/// What a replica is known to have.
#[derive(Clone, Copy, Debug)]
struct Acknowledged {
    /// The leader's vote at the time.
    vote: Vote<u64>,
    /// The last entry that was sent to it.
    last: LogId<u64>,
    /// When that was sent.
    sent: Stamp,
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("its answer can't be used: {0}")]
    Answer(#[from] RaftMessageError),
    #[error("the entries that it lacks are purged, replaced or unreadable")]
    EntriesGone,
}

#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error(transparent)]
    Peer(Failure),
    #[error(transparent)]
    Disk(#[from] io::Error),
}

impl RaftNetworkFactory<RaftTypes> for Network {
    type Network = Replica;

    async fn new_client(&mut self, target: u64, _node: &EmptyNode) -> Replica {
        let peer = Peer {
            transport: self.transport.clone(),
            group: self.group,
            store: self.store.clone(),
            leader_lease: Arc::clone(&self.leader_lease),
            node: target,
        };
        Replica {
            progress: self.early.register(&peer),
            peer,
            followers: Arc::clone(&self.followers),
            append_task: None,
        }
    }
}

impl Acknowledged {
    /// Whether `request` only advances the commit index, within [`COMMIT_INDEX_DELAY`] of this append.
    fn can_skip(&self, request: &AppendEntriesRequest<RaftTypes>, now: Stamp) -> bool {
        request.entries.is_empty()
            && request.vote == self.vote
            && request.prev_log_id <= Some(self.last)
            && now < self.sent.after(COMMIT_INDEX_DELAY)
    }

    /// The reply to `request`, if the replica has its first entry already.
    fn implied_reply(&self, request: &AppendEntriesRequest<RaftTypes>) -> Option<AppendEntriesResponse<u64>> {
        let last = request.entries.last()?.log_id;
        (request.vote == self.vote && request.prev_log_id < Some(self.last))
            .then(|| success(Some(self.last), Some(last)))
    }
}

/// The reply to a request that ends with `last`, from a replica whose log matches up to `matched`.
fn success(matched: Option<LogId<u64>>, last: Option<LogId<u64>>) -> AppendEntriesResponse<u64> {
    if matched < last {
        AppendEntriesResponse::PartialSuccess(matched)
    } else {
        AppendEntriesResponse::Success
    }
}

impl Replica {
    async fn replicate(
        &mut self,
        request: AppendEntriesRequest<RaftTypes>,
        within: Duration,
    ) -> Result<AppendEntriesResponse<u64>, RpcError> {
        let (vote, sent) = (request.vote, clock::now());
        self.peer.confirm_own_log(vote).map_err(rpc_error)?;
        let last = request.entries.last().map(|entry| entry.log_id);
        if let Some(early) = self.progress.lock().early.take_if(|early| early.can_answer(&request)) {
            self.append_task = Some(early);
        }
        if let Some(append_task) = self.append_task.as_ref().filter(|task| task.can_answer(&request)) {
            if append_task.previous == request.prev_log_id {
                match self.finish_append_task(vote, last).await {
                    // The link may have come back since.
                    Err(Failure::Call(error)) if error.unsent() => {}
                    reply => return reply.map_err(rpc_error),
                }
            } else {
                // It starts later in the log, so its failure says nothing about this request.
                let _ = self.finish_append_task(vote, append_task.last).await;
            }
        }
        if let Some(reply) = self.progress.lock().acknowledged.and_then(|known| known.implied_reply(&request))
        {
            return Ok(reply);
        }
        let payload = raft::encode(&messages::append_request(&request));
        if is_placeholder(&request) || is_bulk(&request, &payload) {
            self.progress.lock().acknowledged = None;
            self.append_task = Some(AppendTask::bulk(self.peer.clone(), request));
            return self.finish_append_task(vote, last).await.map_err(rpc_error);
        }
        self.append_task.take_if(|_| last.is_some());
        let reply =
            self.peer.append(vote, self.peer.call(Kind::APPEND, payload, within)).await.map_err(rpc_error)?;
        self.note_reply(&reply, last.map(|last| Acknowledged { vote, last, sent }));
        Ok(reply)
    }

    /// The task stays in place if openraft stops waiting.
    async fn finish_append_task(
        &mut self,
        vote: Vote<u64>,
        last: Option<LogId<u64>>,
    ) -> Result<AppendEntriesResponse<u64>, Failure> {
        let append_task = self.append_task.as_mut().expect("a transfer was started");
        let (sent, reply) = (append_task.started, append_task.reply(last).await);
        self.append_task = None;
        reply.inspect(|reply| self.note_reply(reply, last.map(|last| Acknowledged { vote, last, sent })))
    }

    /// `appended` is `None` for a heartbeat.
    fn note_reply(&self, reply: &AppendEntriesResponse<u64>, appended: Option<Acknowledged>) {
        let acknowledged = &mut self.progress.lock().acknowledged;
        // Nodes act on their applied control state, so that group gets every message as openraft makes it.
        *acknowledged =
            appended.or(*acknowledged).filter(|_| reply.is_success() && self.peer.group != GroupId::CONTROL);
    }
}

impl Peer {
    /// Call it after reading entries. Replication outlives its term and reads by position, so it may find the next
    /// leader's entries there. A follower that has not heard of that leader would append them to a different log.
    fn confirm_own_log(&self, vote: Vote<u64>) -> Result<(), Failure> {
        self.store.is_led_by(vote.leader_id).then_some(()).ok_or(Failure::EntriesGone)
    }

    /// Whether two round trips and their syncs can take longer than the lease.
    fn is_distant(&self) -> bool {
        let lease = Duration::from_nanos(self.leader_lease.duration().0);
        self.transport.round_trip(NodeId(self.node)).is_some_and(|round_trip| round_trip > lease / 3)
    }

    async fn call(&self, kind: Kind, payload: Bytes, within: Duration) -> Result<Bytes, CallError> {
        self.transport.call(NodeId(self.node), kind, self.group, payload, within).await
    }

    async fn call_bulk(&self, kind: Kind, payload: Bytes, within: Duration) -> Result<Bytes, CallError> {
        self.transport.call_bulk(NodeId(self.node), kind, self.group, payload, within).await
    }

    /// Makes the call of an append, and renews the lease if the follower accepts this leader.
    async fn append(
        &self,
        vote: Vote<u64>,
        call: impl Future<Output = Result<Bytes, CallError>>,
    ) -> Result<AppendEntriesResponse<u64>, Failure> {
        let sent = clock::now();
        let reply = messages::to_append_reply(raft::decode(call.await?)?)?;
        if !matches!(reply, AppendEntriesResponse::HigherVote(_)) {
            self.leader_lease.record_accepted_append(self.node, vote.leader_id.term, sent);
        }
        Ok(reply)
    }

    async fn ask_vote(&self, payload: Bytes, within: Duration) -> Result<VoteResponse<u64>, Failure> {
        let answer = self.call(Kind::VOTE, payload, within).await?;
        Ok(messages::to_vote_reply(raft::decode(answer)?)?)
    }

    /// Sends a snapshot. Returns the receiver's vote once it has the whole snapshot or declines it.
    async fn send_snapshot(
        &self,
        vote: Vote<u64>,
        snapshot: Snapshot<RaftTypes>,
    ) -> Result<Vote<u64>, SendError> {
        let opened = blocking(move || SnapshotFile::open(snapshot_path(*snapshot.snapshot)));
        let mut stored = opened.await.map_err(io::Error::other)??;
        let mut offset = 0;
        loop {
            let read = blocking(move || stored.next_chunk(CHUNK_BYTES).map(|data| (stored, data)));
            let data;
            (stored, data) = read.await.map_err(io::Error::other)??;
            let end = offset + data.len() as u64;
            let chunk = raft::SnapshotChunk {
                vote: Some(messages::vote(&vote)),
                meta: Some(messages::snapshot_meta(&stored.meta)),
                offset,
                total: stored.len,
                checksum: stored.checksum,
                data: data.into(),
            };
            if let Some(vote) = self.send_chunk(&chunk, end == stored.len).await.map_err(SendError::Peer)? {
                return Ok(vote);
            }
            offset = end;
        }
    }

    /// Sends one chunk. Returns the receiver's vote if it wants no further chunk.
    async fn send_chunk(
        &self,
        chunk: &raft::SnapshotChunk,
        last: bool,
    ) -> Result<Option<Vote<u64>>, Failure> {
        let within = if last { LAST_CHUNK_TIMEOUT } else { CHUNK_TIMEOUT };
        let answer = self.call_bulk(Kind::SNAPSHOT, raft::encode(chunk), within).await?;
        let reply: raft::SnapshotReply = raft::decode(answer)?;
        Ok((last || reply.vote.is_some()).then(|| messages::to_vote(reply.vote)).transpose()?)
    }
}

impl RaftNetwork<RaftTypes> for Replica {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<RaftTypes>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RpcError> {
        let acknowledged = {
            let mut progress = self.progress.lock();
            progress.committed = request.leader_commit;
            progress.acknowledged
        };
        if acknowledged.is_some_and(|last| last.can_skip(&request, clock::now())) {
            return Ok(AppendEntriesResponse::Success);
        }
        let (vote, previous) = (request.vote, request.prev_log_id);
        let distant = self.peer.is_distant().then(|| self.peer.clone());
        let reply = tokio::select! {
            biased;
            reply = self.replicate(request, option.hard_ttl()) => reply?,
            Some(never) = async { Some(overlap_heartbeats(distant?, vote).await) } => match never {},
        };
        if reply.is_conflict() && previous.next_index() <= self.followers.matched(self.peer.node).next_index()
        {
            tracing::warn!(
                group = self.peer.group.0,
                peer = self.peer.node,
                "a follower has lost entries that it acknowledged"
            );
            self.followers.term_of_lost_entries.store(vote.leader_id.term, Ordering::Relaxed);
            return Err(Unreachable::new(&CallError::Refused(Refusal::Failed)).into());
        }
        Ok(reply)
    }

    async fn install_snapshot(
        &mut self,
        _request: InstallSnapshotRequest<RaftTypes>,
        _option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, RpcError<RaftError<u64, InstallSnapshotError>>> {
        // openraft sends whole snapshots: see `full_snapshot`.
        Err(Unreachable::new(&CallError::Refused(Refusal::NotServed)).into())
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, RpcError> {
        let payload = raft::encode(&messages::vote_request(&request));
        self.peer.ask_vote(payload, option.hard_ttl()).await.map_err(rpc_error)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<u64>,
        snapshot: Snapshot<RaftTypes>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<RaftTypes, Fatal<u64>>> {
        self.append_task = None;
        let send = async {
            let sent = self.peer.send_snapshot(vote, snapshot).await;
            if sent.is_err() {
                // openraft starts its backoff again with every attempt, and each reads a chunk.
                tokio::time::sleep(RETRY_DELAY_MAX).await;
            }
            sent
        };
        tokio::select! {
            closed = cancel => Err(closed.into()),
            sent = send => match sent {
                Ok(vote) => Ok(SnapshotResponse::new(vote)),
                // A file that is gone was replaced by a newer snapshot, which the next attempt sends.
                Err(SendError::Disk(error)) if error.kind() != io::ErrorKind::NotFound => {
                    Err(StorageError::from(StorageIOError::read_snapshot(None, AnyError::new(&error))).into())
                }
                Err(failure) => Err(Unreachable::new(&failure).into()),
            },
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(successors(Some(RETRY_DELAY_MIN), |&delay| Some(RETRY_DELAY_MAX.min(2 * delay))))
    }
}

/// openraft retries a network error immediately, which helps only after a late or lost reply.
fn rpc_error(failure: Failure) -> RpcError {
    match failure {
        Failure::Call(CallError::Lost | CallError::Deadline) => NetworkError::new(&failure).into(),
        Failure::Call(_) | Failure::Answer(_) | Failure::EntriesGone => Unreachable::new(&failure).into(),
    }
}

#[cfg(test)]
mod tests;
