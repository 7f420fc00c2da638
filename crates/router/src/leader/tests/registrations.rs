//! Request ids that are registered from memory.

use leasehold_limit::Operation;
use leasehold_shard::{Refusal, Settled};

use super::*;

fn registration(seq: u64, digest: u64) -> Batch {
    let (id, mut limits) = (Some(RequestId { session: 7, seq }), vec![per_minute_bucket()]);
    let mut acquire = Acquire { id, remember_denial: true, demands: Vec::new() };
    acquire.append_digest(&mut limits, Operation::Bind, digest);
    Batch { limits, commands: vec![Command::Acquire(acquire)], ..Batch::default() }
}

/// Whether the request with this digest gets the id, without a commit.
fn gets_id(group: &mut LeaderAndShard, digest: u64) -> bool {
    let Submitted::Done(Ok(replies)) = group.submit(registration(0, digest)) else { panic!("it waits") };
    replies != [Reply::Refused(Refusal::RequestIdReused)]
}

fn withdraw(group: &mut LeaderAndShard) {
    let nothing = batch(&per_minute_bucket(), Command::Reset(Reset { keys: Vec::new() }));
    group.submit(Batch { settled: vec![Settled { session: 7, below: 1 }], ..nothing });
}

#[test]
fn an_id_stays_with_its_first_request_before_during_and_after_its_commit() {
    let mut group = LeaderAndShard::new();
    let (start, owners) = (group.now, |group: &mut _| [gets_id(group, 1), gets_id(group, 2)]);
    assert_eq!(owners(&mut group), [true, false]);
    assert!(group.leader.has_work() && group.propose());
    assert!(group.now.since(start) <= Nanos::from_millis(125));
    assert_eq!(owners(&mut group), [true, false]);
    group.apply();
    assert!(!group.propose());
    group.fail_over();
    assert!(!gets_id(&mut group, 2));
}

#[test]
fn a_registration_joins_the_entry_of_a_check() {
    let mut group = LeaderAndShard::new();
    assert!(gets_id(&mut group, 1) && !group.check_from_memory(&per_minute_bucket(), 1, 7));
    assert!(matches!(&group.commit()[..], [Reply::Acquired(check)] if check.decisions[0].granted == 7));
    assert!(!group.propose() && !gets_id(&mut group, 2));
}

#[test]
fn a_handover_loses_no_registration() {
    let mut group = LeaderAndShard::new();
    let start = group.now;
    assert!(gets_id(&mut group, 1) && !group.with_leader(Leader::close));
    group.commit();
    assert!(group.with_leader(Leader::close) && group.now == start);
    assert_eq!(group.submit(registration(1, 1)), Submitted::Waiting);
    group.fail_over();
    assert!(!gets_id(&mut group, 2));
}

#[test]
fn a_registration_can_be_withdrawn_before_its_commit() {
    let mut group = LeaderAndShard::new();
    assert!(gets_id(&mut group, 1));
    withdraw(&mut group);
    assert!(gets_id(&mut group, 2));
}

#[test]
fn a_withdrawn_registration_refuses_nobody_while_it_is_in_the_log() {
    for in_flight in ["the registration", "nothing", "the withdrawal"] {
        let mut group = LeaderAndShard::new();
        assert!(gets_id(&mut group, 1) && group.propose());
        if in_flight != "the registration" {
            group.apply();
        }
        withdraw(&mut group);
        if in_flight == "the withdrawal" {
            assert!(group.propose());
        }
        assert_eq!(group.submit(registration(0, 2)), Submitted::Waiting, "{in_flight}");
        let mut replies = Vec::new();
        while group.in_flight.is_some() || group.propose() {
            replies.extend(group.apply());
        }
        assert!(matches!(replies[..], [Reply::Reset(_), Reply::Acquired(_)]), "{in_flight}: {replies:?}");
        assert_eq!([gets_id(&mut group, 1), gets_id(&mut group, 2)], [false, true], "{in_flight}");
    }
}

#[test]
fn registrations_commit_first_once_an_entry_of_them_is_queued() {
    let mut group = LeaderAndShard::new();
    let from_memory = (0..2_000).take_while(|&seq| group.submit(registration(seq, 1)) != Submitted::Waiting);
    assert_eq!(from_memory.count(), BATCH_COMMANDS_MAX);
}
