//! An append to one follower in a task of its own. It is either *early*, sent while the leader
//! is still writing the entry, or *bulk*, so large that it may take longer than openraft's append timeout.
//!
//! Invariant: its entries cross the link once. A large append outlives openraft's timeout, and the retry waits for the same
//! task. openraft sends that follower nothing else meanwhile, so the task sends the heartbeats.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use leasehold_model::Stamp;
use leasehold_wire::raft;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::{LogId, Vote};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{Failure, Peer};
use crate::clock;
use crate::runner::group::APPEND_TIMEOUT_MS;
use crate::runner::messages;
use crate::transport::{CallError, Kind};
use crate::types::RaftTypes;

/// How long the follower may take to answer once it has all the bytes.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// Heartbeats in the time of one lease.
const HEARTBEATS_PER_LEASE: u64 = 4;

type Reply = Result<AppendEntriesResponse<u64>, Failure>;

/// An append in flight. Dropping it cancels it.
pub(super) struct AppendTask {
    vote: Vote<u64>,
    previous: Option<LogId<u64>>,
    last: Option<LogId<u64>>,
    pub(super) started: Stamp,
    task: JoinSet<Reply>,
}

impl AppendTask {
    /// `payload` is the encoded request.
    pub(super) fn bulk(peer: Peer, request: &AppendEntriesRequest<RaftTypes>, payload: Bytes) -> Self {
        let (vote, previous) = (request.vote, request.prev_log_id);
        let last = request.entries.last().map(|entry| entry.log_id);
        Self::spawn(request, async move {
            // openraft bisects to find the end of a follower's log, so the entries may not fit, or be there already.
            let (fits, has_all) = tokio::try_join!(probe(&peer, vote, previous), probe(&peer, vote, last))?;
            if !fits.is_success() || has_all.is_success() {
                return Ok(fits);
            }
            tokio::select! {
                reply = peer.append(vote, peer.call_bulk(Kind::APPEND, payload, REPLY_TIMEOUT)) => reply,
                never = send_heartbeats(&peer, vote) => match never {},
            }
        })
    }

    /// An append of ordinary size.
    pub(super) fn early(peer: Peer, request: &AppendEntriesRequest<RaftTypes>, payload: Bytes) -> Self {
        let (vote, timeout) = (request.vote, Duration::from_millis(APPEND_TIMEOUT_MS));
        Self::spawn(
            request,
            async move { peer.append(vote, peer.call(Kind::APPEND, payload, timeout)).await },
        )
    }

    fn spawn(
        request: &AppendEntriesRequest<RaftTypes>,
        append: impl Future<Output = Reply> + Send + 'static,
    ) -> Self {
        let (last, mut task) = (request.entries.last().map(|entry| entry.log_id), JoinSet::new());
        task.spawn(append);
        Self { vote: request.vote, previous: request.prev_log_id, last, started: clock::now(), task }
    }

    /// Whether `request` is this append. It may have more entries or fewer.
    pub(super) fn is_for(&self, request: &AppendEntriesRequest<RaftTypes>) -> bool {
        !request.entries.is_empty() && (request.vote, request.prev_log_id) == (self.vote, self.previous)
    }

    /// The reply to a request that ends with `last`. Cancel-safe.
    pub(super) async fn reply(&mut self, last: Option<LogId<u64>>) -> Reply {
        let reply = self.task.join_next().await.and_then(Result::ok).ok_or(CallError::Lost)??;
        Ok(if reply.is_success() && self.last < last {
            AppendEntriesResponse::PartialSuccess(self.last)
        } else {
            reply
        })
    }
}

/// An empty append, which succeeds if the follower has `entry`.
async fn probe(peer: &Peer, vote: Vote<u64>, entry: Option<LogId<u64>>) -> Reply {
    let empty = AppendEntriesRequest { vote, prev_log_id: entry, entries: Vec::new(), leader_commit: None };
    peer.append(vote, peer.call(Kind::APPEND, raft::encode(&messages::append_request(&empty)), REPLY_TIMEOUT))
        .await
}

async fn send_heartbeats(peer: &Peer, vote: Vote<u64>) -> Infallible {
    let every = Duration::from_nanos(peer.leader_lease.duration().0 / HEARTBEATS_PER_LEASE);
    sleep(every).await;
    loop {
        // The task itself reports a broken connection or a newer leader.
        let _ = tokio::join!(probe(peer, vote, None), sleep(every));
    }
}
