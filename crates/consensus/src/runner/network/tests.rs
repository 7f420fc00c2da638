//! Which appends a leader skips: those that only carry the commit index, shortly after one that the follower has
//! acknowledged.

use openraft::{CommittedLeaderId, Entry, EntryPayload};

use super::*;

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
