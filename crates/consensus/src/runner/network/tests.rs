//! Which appends a leader does not send: those that only carry the commit index, shortly after one that the follower has
//! acknowledged, those whose entries it has, and those of a term that has ended.

use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::{CommittedLeaderId, Entry, EntryPayload};

use super::*;
use crate::disk::sim::SimDisk;
use crate::log::{Log, LogConfig};
use crate::runner::snapshots::snapshot_from_path;
use crate::transport::Access;
use crate::transport::tests::{connect, start};

fn log_id(index: u64) -> LogId<u64> {
    LogId::new(CommittedLeaderId::new(3, 1), index)
}

fn request(previous: u64, entries: Vec<Entry<RaftTypes>>) -> AppendEntriesRequest<RaftTypes> {
    AppendEntriesRequest {
        vote: Vote::new_committed(3, 1),
        prev_log_id: Some(log_id(previous)),
        entries,
        leader_commit: Some(log_id(previous)),
    }
}

const SENT: Stamp = Stamp(1_000_000_000);

fn acknowledged() -> Acknowledged {
    Acknowledged { vote: Vote::new_committed(3, 1), last: log_id(7), sent: SENT }
}

#[test]
fn only_commit_index_updates_are_skipped_and_only_briefly() {
    let soon = SENT.after(Nanos(COMMIT_INDEX_DELAY.0 - 1));
    assert!(acknowledged().can_skip(&request(7, Vec::new()), soon));
    assert!(acknowledged().can_skip(&request(5, Vec::new()), soon));
    // A later heartbeat is sent, to renew the lease.
    assert!(!acknowledged().can_skip(&request(7, Vec::new()), SENT.after(COMMIT_INDEX_DELAY)));
    let entry = Entry { log_id: log_id(8), payload: EntryPayload::Blank };
    assert!(!acknowledged().can_skip(&request(7, vec![entry]), soon), "entries travel");
    assert!(!acknowledged().can_skip(&request(8, Vec::new()), soon), "it isn't known to have that one");
    let later = AppendEntriesRequest { vote: Vote::new_committed(4, 1), ..request(7, Vec::new()) };
    assert!(!acknowledged().can_skip(&later, soon), "another term knows nothing of this one");
}

#[test]
fn entries_before_an_acknowledged_one_are_not_sent() {
    let reply = |previous, last| {
        let entry = Entry { log_id: log_id(last), payload: EntryPayload::Blank };
        acknowledged().implied_reply(&request(previous, vec![entry]))
    };
    assert_eq!(reply(2, 7), Some(AppendEntriesResponse::Success));
    assert_eq!(reply(2, 9), Some(AppendEntriesResponse::PartialSuccess(Some(log_id(7)))));
    assert_eq!(reply(7, 8), None);
    assert_eq!(acknowledged().implied_reply(&request(2, Vec::new())), None, "a heartbeat renews the lease");
}

/// Node 2, as `transport` reaches it.
fn peer_of(transport: Transport) -> Peer {
    let log =
        Log::open_on(Arc::new(SimDisk::new()), LogConfig::default(), Arc::new(|error| panic!("{error}")));
    Peer {
        transport,
        group: GroupId(1),
        store: GroupStore::new(log.unwrap(), GroupId(1)),
        leader_lease: Arc::new(LeaderLease::new(Nanos::from_secs(1), Stamp::ZERO)),
        node: 2,
    }
}

fn replica_of(peer: Peer) -> Replica {
    Replica { peer, followers: Arc::default(), progress: Arc::default(), append_task: None }
}

#[tokio::test]
async fn a_deposed_leader_sends_no_entries() {
    let mut peer = peer_of(start(1).await);
    let entry = |index| Entry { log_id: log_id(index), payload: EntryPayload::Blank };
    peer.store.blocking_append((0..6).map(entry)).await.unwrap();
    for (vote, is_deposed) in [(Vote::new_committed(3, 1), false), (Vote::new(4, 2), true)] {
        peer.store.save_vote(&vote).await.unwrap();
        let sent = append_task::read_and_send(&peer, request(2, vec![entry(5)])).await;
        assert_eq!(matches!(sent, Err(Failure::EntriesGone)), is_deposed, "a placeholder: {sent:?}");

        let mut replica = replica_of(peer.clone());
        let error = replica.replicate(request(2, vec![entry(3)]), Duration::from_secs(1)).await.unwrap_err();
        assert_eq!(error.to_string().contains(&Failure::EntriesGone.to_string()), is_deposed, "{error}");
    }
}

#[tokio::test]
async fn an_early_append_that_found_no_connection_is_sent_again_at_once() {
    let (leader, follower) = (start(1).await, start(2).await);
    follower.register(Kind::APPEND, Access::Members, async |_| {
        Ok(raft::encode(&messages::append_reply(&AppendEntriesResponse::Success)))
    });
    let mut peer = peer_of(leader.clone());
    peer.store.save_vote(&Vote::new_committed(3, 1)).await.unwrap();
    let request = request(2, vec![Entry { log_id: log_id(3), payload: EntryPayload::Blank }]);
    let early = AppendTask::early(peer.clone(), &request, raft::encode(&messages::append_request(&request)));
    tokio::task::yield_now().await;
    connect(&leader, 2, follower.address()).await;

    let mut replica = replica_of(peer);
    replica.progress.lock().early = Some(early);
    assert_eq!(replica.replicate(request, Duration::from_secs(10)).await, Ok(AppendEntriesResponse::Success));
}

/// openraft starts its backoff again with every attempt to send a snapshot.
#[tokio::test]
async fn a_snapshot_that_cannot_be_sent_is_not_retried_at_once() {
    let (mut replica, dir) = (replica_of(peer_of(start(1).await)), tempfile::tempdir().unwrap());
    let snapshot = snapshot_from_path(openraft::SnapshotMeta::default(), dir.path().join("replaced"));
    let (began, option) = (tokio::time::Instant::now(), RPCOption::new(Duration::from_secs(10)));
    let sent =
        replica.full_snapshot(Vote::new_committed(3, 1), snapshot, std::future::pending(), option).await;
    assert!(matches!(sent, Err(StreamingError::Unreachable(_))), "{sent:?}");
    assert!(began.elapsed() >= RETRY_DELAY_MAX);
}
