//! Usage reports, refunds and lockouts over several shards.

use std::time::Duration;

use leasehold_control::FeatureLevels;
use leasehold_limit::{Operation, RetryAfter};
use leasehold_model::Nanos;
use leasehold_shard::{Bounds, LimitSpec, Refusal};

use super::super::*;
use super::nodes::*;
use super::spread::{batch_for_counters, id, with_a_leaderless_shard};

fn quota_for(operation: Operation, n: u64) -> LimitSpec {
    LimitSpec { limit: quota(n).limit.with_operation(operation), ..quota(n) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_and_refunds_wait_for_their_level_and_then_apply_once_under_an_id() {
    let nodes = Nodes::at_feature_level_one(2, Bounds::default(), |_, _| {}).await;
    let keys = [key(0, 1), key(1, 1)];
    let request = |seq, operation| batch_under_limit(id(seq), &quota_for(operation, 5), &keys);
    let early = nodes.router(1).propose(request(1, Operation::Refund), Instant::now() + TEST_TIMEOUT).await;
    assert_eq!(
        (early, nodes.logged_entries_and_commands()),
        (Ok(vec![Reply::Refused(Refusal::Malformed)]), (0, 0))
    );
    nodes.raise_level(FeatureLevels::USAGE_REPORTS).await;
    for (seq, operation, left) in
        [(1, Operation::Report, 4), (2, Operation::Count, 3), (3, Operation::Refund, 4)]
    {
        for router in nodes.routers() {
            assert!(acquire(&router, request(seq, operation)).await.admitted);
        }
        for key in keys {
            assert_eq!(remaining(&nodes.router(1), &quota(5), key).await, left);
        }
    }
    nodes.await_equal_replicas(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_on_one_shard_stops_neither_reports_nor_lockouts_on_the_others() {
    let nodes = Nodes::with_shards(4).await;
    let router = nodes.router(1);
    let day = Nanos::from_secs(86_400);
    let locking = LimitSpec { limit: quota(1).limit.with_block_for(day), ..quota(1) };
    for (n, id) in [(1, None), (2, id(1))] {
        let demanded = [
            (key(0, n), quota_for(Operation::Report, 1)),
            (key(1, n), quota(1)),
            (key(2, n), locking.clone()),
            (key(3, n), quota_for(Operation::Report, 5)),
            (key(3, n + 10), quota(5)),
        ];
        assert!(acquire(&router, batch_for_counters(None, &demanded[1..3])).await.admitted);
        let refused = acquire(&router, batch_for_counters(id, &demanded)).await;
        assert!(!refused.admitted);
        for (((key, limit), decision), left) in demanded.iter().zip(&refused.decisions).zip([0, 0, 0, 4, 5]) {
            assert_eq!((decision.remaining, remaining(&router, limit, *key).await), (left, left));
        }
        let running =
            acquire(&router, batch_for_counters(None, &demanded[2..3])).await.decisions[0].retry_after;
        assert!(
            matches!(running, Some(RetryAfter::In(left)) if left < day && left.0 > day.0 / 2),
            "{running:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_report_outlives_its_deadline_and_waits_for_no_other_shard() {
    let (nodes, demanded) = with_a_leaderless_shard().await;
    let router = nodes.router(2);
    let report = batch_under_limit(None, &quota_for(Operation::Report, 10), &[demanded[1].0, demanded[0].0]);
    assert_eq!(acquire_within(&router, report, Duration::ZERO).await, Err(RequestError::Deadline));
    until("it is recorded", || (1..=3).all(|node| nodes.key_and_reply_counts(node, 0).0 == 1)).await;
    assert_eq!(remaining(&router, &demanded[0].1, demanded[0].0).await, 9);
}
