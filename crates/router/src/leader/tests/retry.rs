//! Checks that are queued behind the entry in flight.

use leasehold_limit::late::WhenLate;

use super::*;

/// The entry in flight charges six units to the first counter.
fn committing() -> LeaderAndShard {
    let mut group = LeaderAndShard::with_lease_covering(&per_minute_bucket());
    assert!(!group.check_from_memory(&per_minute_bucket(), 1, 6) && group.propose());
    group
}

fn finished_without_an_entry(group: &mut LeaderAndShard) -> usize {
    group.apply();
    group.with_leader(Leader::retry_waiting);
    group.leader.take_finished().len()
}

#[test]
fn those_that_fit_the_allowance_need_no_second_commit() {
    let mut group = committing();
    assert!((0..7).all(|_| !group.check_from_memory(&per_minute_bucket(), 1, 1)));
    assert_eq!(finished_without_an_entry(&mut group), 5);
    assert_eq!(group.commit().len(), 2);
    assert_eq!(group.remaining(&per_minute_bucket(), 1), 87);
}

#[test]
fn a_check_does_not_overtake_a_reset() {
    let mut group = committing();
    group.submit(batch(&per_minute_bucket(), Command::Reset(Reset { keys: vec![key(1)] })));
    group.check_from_memory(&per_minute_bucket(), 1, 1);
    assert_eq!(finished_without_an_entry(&mut group), 0);
    group.commit();
    assert_eq!(group.remaining(&per_minute_bucket(), 1), 99);
}

#[test]
fn a_retry_of_the_check_in_flight_needs_no_second_commit() {
    let mut group = LeaderAndShard::new();
    let check =
        Acquire { id: Some(RequestId { session: 7, seq: 0 }), remember_denial: true, ..acquire(1, 1) };
    let check = batch(&per_minute_bucket(), Command::Acquire(check));
    group.submit(check.clone());
    assert!(group.propose() && !group.check_from_memory(&per_minute_bucket(), 1, 10));
    group.submit(check);
    assert_eq!(finished_without_an_entry(&mut group), 1);
}

#[test]
fn copies_of_a_request_are_charged_once() {
    let mut group = committing();
    let copy = Acquire { id: Some(RequestId { session: 7, seq: 0 }), ..acquire(1, 1) };
    for acquire in [copy.clone(), acquire(1, 10), copy] {
        group.submit(batch(&per_minute_bucket(), Command::Acquire(acquire)));
    }
    assert_eq!(finished_without_an_entry(&mut group), 2);
    group.commit();
    assert_eq!(group.remaining(&per_minute_bucket(), 1), 83);
}

#[test]
fn an_expired_copy_of_a_committed_check_does_not_hide_its_charge() {
    let spec = LimitSpec {
        limit: per_minute_bucket().limit.with_when_late(WhenLate::RollBack),
        ..per_minute_bucket()
    };
    let mut group = LeaderAndShard::with_lease_covering(&spec);
    assert!(group.check_from_memory(&spec, 1, 5));
    let check = batch(
        &spec,
        Command::Acquire(Acquire { id: Some(RequestId { session: 7, seq: 0 }), ..acquire(1, 1) }),
    );
    assert!(group.submit(check.clone()) == Submitted::Waiting && group.propose());
    let (copy, short) = (Arc::new(check.clone()), Duration::from_millis(20));
    group.with_leader(|leader, replica| leader.submit(replica, copy, short, || ()));
    group.now = group.now.after(Nanos::from(short));
    let first = group.apply();
    group.with_leader(Leader::retry_waiting);
    assert_eq!(group.submit(check), Submitted::Done(Ok(first)));
}

#[test]
fn a_batch_that_is_partly_charged_is_never_called_unapplied() {
    use AttemptError::{NotLeader, Overloaded, Unknown};
    for (failure, errors) in [
        (None, [Unknown, NotLeader]),
        (Some(NotLeader), [Unknown, NotLeader]),
        (Some(Overloaded), [Overloaded; 2]),
    ] {
        let mut group = LeaderAndShard::with_lease_covering(&per_minute_bucket());
        for key_id in [1, 2] {
            let mut batch = batch(&per_minute_bucket(), Command::Acquire(acquire(3, 50)));
            // The first is charged from memory, and the second only peeks.
            batch.commands.push(Command::Acquire(acquire(key_id, 2 - key_id)));
            assert_eq!(group.submit(batch), Submitted::Waiting);
        }
        if let Some(error) = failure {
            assert!(group.propose());
            group.leader.failed(error);
        } else {
            group.leader.step_down();
        }
        let results: Vec<_> = group.leader.take_finished().into_iter().map(|((), result)| result).collect();
        assert_eq!(results, errors.map(Err));
    }
}

#[test]
fn a_preview_sees_an_applied_entry_before_its_leader_is_told() {
    let mut group = LeaderAndShard::with_lease_covering(&per_minute_bucket());
    assert!(group.check_from_memory(&per_minute_bucket(), 1, 1));
    assert!(!group.check_from_memory(&per_minute_bucket(), 1, 99));
    group.now = group.now.after(Nanos::from_millis(1));
    assert!(group.propose());
    assert_eq!(group.remaining(&per_minute_bucket(), 1), 99);
    group.shard.apply_entry(&group.in_flight.take().unwrap());
    assert_eq!(group.remaining(&per_minute_bucket(), 1), 0);
}
