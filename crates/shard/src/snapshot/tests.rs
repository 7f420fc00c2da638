//! Snapshots, taken and restored.

use leasehold_limit::{BucketState, Limit, TokenRequest, WindowState};
use leasehold_model::{Nanos, RulesVersion, TenantId};

use super::*;
use crate::{Acquire, Batch, Command, Demand, LimitSpec, Reply};

fn spec(algorithm: Algorithm) -> LimitSpec {
    let limit = Limit::new(algorithm, 10, Nanos::from_secs(60)).expect("valid");
    LimitSpec { tenant: TenantId(1), version: RulesVersion(1), since: Stamp::ZERO, limit }
}

/// Two counters of two algorithms and two replies.
fn valid_snapshot() -> Snapshot {
    let mut shard = Shard::new(Bounds::default());
    let acquire = |seq, limit| {
        let key = Key { high: seq << 60, low: seq };
        let demands = vec![Demand { key, limit, ask: TokenRequest::exactly(3), shadow: false }];
        Command::Acquire(Acquire { id: Some(RequestId { session: 9, seq }), remember_denial: true, demands })
    };
    let limits = vec![spec(Algorithm::TokenBucket { burst: 10 }), spec(Algorithm::SlidingLog)];
    shard.apply(
        &Batch { limits, commands: vec![acquire(1, 0), acquire(2, 1)], ..Batch::default() },
        Stamp(1_000),
    );
    shard.snapshot()
}

#[track_caller]
fn assert_restore_fails(change: impl FnOnce(&mut Snapshot), expected: RestoreError) {
    let mut snapshot = valid_snapshot();
    change(&mut snapshot);
    assert_eq!(Shard::restore(snapshot, Bounds::default()).expect_err("inconsistent"), expected);
}

#[test]
fn an_untouched_snapshot_restores() {
    let shard = Shard::restore(valid_snapshot(), Bounds::default()).expect("consistent");
    assert_eq!((shard.snapshot(), shard.keys()), (valid_snapshot(), 2));
}

#[test]
fn limits_out_of_order_are_refused() {
    assert_restore_fails(|s| s.limits.reverse(), RestoreError::LimitOrder { index: 1 });
}

#[test]
fn a_limit_that_is_there_twice_is_refused() {
    assert_restore_fails(|s| s.limits[1] = s.limits[0].clone(), RestoreError::LimitOrder { index: 1 });
}

#[test]
fn a_limit_of_no_counter_is_refused() {
    assert_restore_fails(|s| drop(s.counters.pop()), RestoreError::LimitUnused { index: 1 });
}

#[test]
fn counters_out_of_order_are_refused() {
    assert_restore_fails(|s| s.counters.reverse(), RestoreError::CounterOrder { index: 1 });
}

#[test]
fn a_counter_of_no_limit_is_refused() {
    assert_restore_fails(|s| s.counters[1].limit = 2, RestoreError::CounterLimit { index: 1, limit: 2 });
}

#[test]
fn a_counter_with_the_state_of_another_algorithm_is_refused() {
    let window = State::Window(WindowState::default());
    assert_restore_fails(|s| s.counters[0].state = window, RestoreError::CounterState { index: 0 });
    let bucket = State::Bucket(BucketState::default());
    assert_restore_fails(|s| s.counters[1].state = bucket, RestoreError::CounterState { index: 1 });
}

#[test]
fn a_log_out_of_order_is_refused() {
    let log = State::Log([(Stamp(2), 1), (Stamp(2), 1)].into_iter().collect());
    assert_restore_fails(|s| s.counters[1].state = log, RestoreError::LogOrder { index: 1 });
}

#[test]
fn replies_from_the_future_or_out_of_order_are_refused() {
    // Moves the snapshot's last timestamp to before its replies.
    assert_restore_fails(|s| s.last = Stamp(999), RestoreError::ReplyOrder { index: 0 });
    assert_restore_fails(|s| s.replies[1].at = Stamp(1), RestoreError::ReplyOrder { index: 1 });
}

#[test]
fn two_replies_to_one_request_are_refused() {
    let id = RequestId { session: 9, seq: 1 };
    assert_restore_fails(|s| s.replies[1].id = id, RestoreError::ReplyTwice { index: 1, id });
}

#[test]
fn a_shard_may_be_restored_beyond_its_bounds_and_then_refuses_newcomers() {
    let bounds = Bounds { keys_max: 1, ..Bounds::default() };
    let mut shard = Shard::restore(valid_snapshot(), bounds).expect("consistent");
    let demands =
        vec![Demand { key: Key { high: 5, low: 5 }, limit: 0, ask: TokenRequest::exactly(1), shadow: false }];
    let commands = vec![Command::Acquire(Acquire { id: None, demands, remember_denial: true })];
    let limits = vec![spec(Algorithm::SlidingLog)];
    let replies = shard.apply(&Batch { limits, commands, ..Batch::default() }, Stamp(1_000));
    assert_eq!((shard.keys(), replies), (2, vec![Reply::Refused(crate::Refusal::KeysFull(TenantId(1)))]));
}

#[test]
fn a_new_clusters_clock_starts_at_the_snapshots_last_timestamp_or_later() {
    let restored_clock = |at| {
        let mut snapshot = valid_snapshot();
        snapshot.prepare_for_new_cluster(Stamp(at));
        Shard::restore(snapshot, Bounds::default()).expect("consistent").last()
    };
    assert_eq!((restored_clock(500), restored_clock(7_000)), (Stamp(1_000), Stamp(7_000)));
}
