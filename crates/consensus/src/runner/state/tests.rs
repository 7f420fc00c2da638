//! The state machine as Raft drives it.

mod suite;

use std::collections::BTreeSet;
use std::path::PathBuf;

use openraft::{CommittedLeaderId, Membership};

use super::super::tests::EntryListMachine;
use super::*;
use crate::types::Proposal;

fn at(term: u64, index: u64) -> LogId<u64> {
    LogId::new(CommittedLeaderId::new(term, 1), index)
}

fn entry(term: u64, index: u64) -> Entry<RaftTypes> {
    Entry { log_id: at(term, index), payload: EntryPayload::Normal(Proposal(vec![7].into())) }
}

fn open(dir: &tempfile::TempDir) -> StateMachine {
    open_state_machine(dir.path().to_owned())
}

fn open_state_machine(snapshots: PathBuf) -> StateMachine {
    let snapshots = SnapshotDir::new(snapshots);
    let snapshot_permits = Arc::new(Semaphore::new(1));
    StateMachine::open(
        Box::new(EntryListMachine::default()),
        snapshots,
        ArrivalTimes::default(),
        snapshot_permits,
    )
    .unwrap()
}

/// Checks the published term after each entry.
async fn check(entries: &[(u64, u64)], expected: &[u64]) {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = open(&dir);
    let mut reported = Vec::new();
    for (term, index) in entries {
        machine.apply([entry(*term, *index)]).await.unwrap();
        reported.push(*machine.applied_term().borrow());
    }
    assert_eq!(reported, expected);
}

#[tokio::test]
async fn the_term_of_the_last_applied_entry_is_published() {
    check(&[(3, 8), (4, 9)], &[3, 4]).await;
}

#[tokio::test]
async fn a_snapshot_restores_state_index_and_membership() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = open(&dir);
    let membership = Membership::new(vec![BTreeSet::from([1, 2])], BTreeSet::from([1, 2, 3]));
    let members = Entry { log_id: at(1, 1), payload: EntryPayload::Membership(membership.clone()) };
    machine.apply([members, entry(1, 2), entry(1, 3)]).await.unwrap();
    machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    machine.apply([entry(1, 4)]).await.unwrap();

    let mut again = open(&dir);
    let (applied, stored) = again.applied_state().await.unwrap();
    assert_eq!((applied, stored.membership()), (Some(at(1, 3)), &membership));
    again.apply([entry(1, 4)]).await.unwrap();
    let hash = |machine: &StateMachine| machine.read(|state| state.machine.state_hash());
    assert_eq!(hash(&again), hash(&machine));
}

#[tokio::test]
async fn a_replay_of_slow_entries_yields_after_each() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = open(&dir);
    let slow_entry = |index| {
        std::thread::sleep(Duration::from_nanos(APPLIED_FOR.0));
        entry(1, index)
    };
    let (mut replay, mut polls) = (std::pin::pin!(machine.apply((1..=5).map(slow_entry))), 0);
    let counted = std::future::poll_fn(|context| {
        polls += 1;
        replay.as_mut().poll(context)
    });
    assert_eq!((counted.await.unwrap().len(), polls), (5, 5));
}
