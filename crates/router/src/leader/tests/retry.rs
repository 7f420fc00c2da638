//! Checks that are queued behind the entry in flight.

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
