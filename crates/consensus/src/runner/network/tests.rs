//! Which appends a leader does not send: those that only carry the commit index, shortly after one that the follower has
//! acknowledged, those whose entries it has, and those of a term that has ended.

use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::{CommittedLeaderId, Entry, EntryPayload};
use tokio::net::TcpListener;

use super::*;
use crate::disk::sim::SimDisk;
use crate::log::{Log, LogConfig};
use crate::transport::{Plain, TransportConfig};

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

#[tokio::test]
async fn a_deposed_leader_sends_no_entries() {
    let log =
        Log::open_on(Arc::new(SimDisk::new()), LogConfig::default(), Arc::new(|error| panic!("{error}")));
    let (group, config) = (GroupId(1), TransportConfig { identity: None, seed: 1, secure: Arc::new(Plain) });
    let mut peer = Peer {
        transport: Transport::start(TcpListener::bind("127.0.0.1:0").await.unwrap(), config).unwrap(),
        group,
        store: GroupStore::new(log.unwrap(), group),
        leader_lease: Arc::new(LeaderLease::new(Nanos::from_secs(1), Stamp::ZERO)),
        node: 2,
    };
    let entry = |index| Entry { log_id: log_id(index), payload: EntryPayload::Blank };
    peer.store.blocking_append((0..6).map(entry)).await.unwrap();
    for (vote, is_deposed) in [(Vote::new_committed(3, 1), false), (Vote::new(4, 2), true)] {
        peer.store.save_vote(&vote).await.unwrap();
        let sent = append_task::read_and_send(&peer, request(2, vec![entry(5)])).await;
        assert_eq!(matches!(sent, Err(Failure::EntriesGone)), is_deposed, "a placeholder: {sent:?}");

        let mut replica = Replica {
            peer: peer.clone(),
            followers: Arc::default(),
            progress: Arc::default(),
            append_task: None,
        };
        let error = replica.replicate(request(2, vec![entry(3)]), Duration::from_secs(1)).await.unwrap_err();
        assert_eq!(error.to_string().contains(&Failure::EntriesGone.to_string()), is_deposed, "{error}");
    }
}
