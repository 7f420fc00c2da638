//! Retention, reading and following of events.

use super::*;

/// A millisecond.
const MS: u64 = 1_000_000;

/// Sequence numbers continue from the start time in milliseconds, so the first is 1,001.
fn log() -> EventLog {
    EventLog::new(WallTime(1_000 * MS))
}

fn record(log: &EventLog, text: &str) {
    log.record(WallTime(2_000 * MS), NewEvent::new(EventKind::Ready, text));
}

#[track_caller]
fn check(log: &EventLog, after: u64, events_max: u32, expected: &[u64]) {
    let actual: Vec<_> = log.after(after, events_max).events.iter().map(|event| event.seq).collect();
    assert_eq!(actual, expected);
}

#[test]
fn events_are_returned_in_order_after_a_sequence_number() {
    let log = log();
    check(&log, 0, 10, &[]);
    for text in ["a", "b", "c"] {
        record(&log, text);
    }
    check(&log, 0, 10, &[1_001, 1_002, 1_003]);
    check(&log, 1_001, 10, &[1_002, 1_003]);
    check(&log, 1_001, 1, &[1_002]);
    check(&log, 1_003, 10, &[]);
    let actual = log.after(0, 0);
    assert_eq!((actual.oldest, actual.newest), (1_001, 1_003));
}

#[test]
fn an_unknown_sequence_number_starts_at_the_oldest_event() {
    let log = log();
    record(&log, "a");
    check(&log, 5_000, 10, &[1_001]);
}

#[test]
fn sequence_numbers_increase_across_restarts() {
    let before = log();
    record(&before, "a");
    let after = EventLog::new(WallTime(5_000 * MS));
    record(&after, "b");
    check(&after, 1_001, 10, &[5_001]);
}

#[test]
fn the_ring_keeps_the_newest_and_says_which_is_the_oldest() {
    let log = log();
    for _ in 0..EVENTS_KEPT + 5 {
        record(&log, "a");
    }
    let actual = log.after(0, 1);
    assert_eq!((actual.events[0].seq, actual.oldest), (1_006, 1_006));
    assert_eq!(log.after(0, u32::MAX).events.len(), EVENTS_KEPT);
}

#[test]
fn an_event_carries_its_subject() {
    let log = log();
    let event = NewEvent::new(EventKind::LeaderChanged, "shard 3 is led by b").node("b").shard(Some(3));
    log.record(WallTime(7 * MS), event.took(Nanos(5)));
    record(&log, "ready");
    let last = log.last(|event| event.kind == EventKind::LeaderChanged).expect("it is kept");
    assert_eq!((last.node.as_deref(), last.shard, last.took), (Some("b"), Some(3), Some(Nanos(5))));
    assert_eq!((last.at_unix_ms(), &*last.text), (7, "shard 3 is led by b"));
    assert_eq!(log.last(|event| event.kind == EventKind::Clock), None);
}

#[tokio::test]
async fn subscribers_are_woken_by_each_event_and_released_on_close() {
    let log = log();
    let mut subscription = log.subscribe();
    record(&log, "a");
    subscription.changed().await.expect("there is one");
    assert_eq!(*subscription.borrow_and_update(), 1_001);
    log.close();
    assert!(subscription.changed().await.is_err(), "no more will come");
    record(&log, "stopped");
    check(&log, 1_001, 10, &[1_002]);
    assert!(log.subscribe().changed().await.is_err());
}
