//! Leaders that die or fall silent under load.

use std::time::Duration;

use leasehold_model::RequestId;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::super::*;
use super::nodes::*;

/// Sends requests with ids of `session`, and retries each until it is answered.
async fn count_admitted_with_retries(router: Router, session: u128, asks: u64) -> u64 {
    let mut admitted = 0;
    for seq in 0..asks {
        let id = Some(RequestId { session, seq });
        let ask = || one_token_per_key(id, &hourly_limit(1_000), &[key_on_shard(0, 1)]);
        let within = Duration::from_millis(300);
        let deadline = Instant::now() + TEST_TIMEOUT;
        let acquired = loop {
            match acquire_within(&router, ask(), within).await {
                Ok(acquired) => break acquired,
                Err(error) => assert!(Instant::now() < deadline, "{error}"),
            }
        };
        admitted += u64::from(acquired.admitted);
    }
    admitted
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn when_the_leader_is_killed_under_load_retried_ids_are_charged_once() {
    let mut nodes = TestCluster::with_shards(1).await;
    assert_eq!(nodes.leader_of_shard(0).await, 1);
    let mut callers = JoinSet::new();
    for session in 0..40 {
        let router = nodes.router(if session % 2 == 0 { 2 } else { 3 });
        callers.spawn(count_admitted_with_retries(router, session, 40));
    }
    sleep(Duration::from_millis(30)).await;
    let clock = nodes.kill(1).await;
    // 1,600 requests compete for 1,000 tokens. A retry that was charged twice would leave fewer admitted.
    assert_eq!(callers.join_all().await.into_iter().sum::<u64>(), 1_000);
    nodes.start(1, clock).await;
    nodes.await_control_state().await;
    assert_eq!(remaining(&nodes.router(1), &hourly_limit(1_000), key_on_shard(0, 1)).await, 0);
    nodes.await_equal_replicas(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_leader_is_replaced_and_admits_nothing_more() {
    let nodes = TestCluster::with_shards(1).await;
    let limit = hourly_limit(100);
    let one = || one_token_per_key(None, &limit, &[key_on_shard(0, 1)]);
    let mut admitted = 0;
    for router in nodes.routers() {
        admitted += u64::from(acquire(&router, one()).await.admitted);
    }
    nodes.nodes[&1].network_stall.set(true);
    let mut first = JoinSet::new();
    for router in [nodes.router(2), nodes.router(3)] {
        let batch = one();
        first.spawn(async move { u64::from(acquire(&router, batch).await.admitted) });
    }
    admitted += first.join_all().await.into_iter().sum::<u64>();
    let silent = acquire_within(&nodes.router(1), one(), Duration::from_millis(600)).await;
    assert_eq!(silent, Err(RequestError::Deadline));
    nodes.nodes[&1].network_stall.set(false);
    let mut rest = JoinSet::new();
    for router in nodes.routers().into_iter().cycle().take(150) {
        let batch = one();
        rest.spawn(async move { u64::from(acquire(&router, batch).await.admitted) });
    }
    admitted += rest.join_all().await.into_iter().sum::<u64>();
    // The request that timed out at the silent leader may have been charged.
    assert!((99..=100).contains(&admitted), "{admitted} admitted of 100");
    nodes.await_equal_replicas(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_with_short_deadlines_also_fail_over_from_a_silent_leader() {
    let nodes = TestCluster::with_shards(1).await;
    let limit = hourly_limit(1_000);
    let one = || one_token_per_key(None, &limit, &[key_on_shard(0, 1)]);
    assert!(acquire(&nodes.router(2), one()).await.admitted);
    nodes.nodes[&1].network_stall.set(true);
    let began = Instant::now();
    while acquire_within(&nodes.router(2), one(), Duration::from_millis(20)).await.is_err() {
        assert!(began.elapsed() < TEST_TIMEOUT);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_nobody_is_admitted_and_everybody_is_told_in_time() {
    let mut nodes = TestCluster::with_shards(1).await;
    nodes.kill(2).await;
    nodes.kill(3).await;
    let one = one_token_per_key(None, &hourly_limit(1), &[key_on_shard(0, 1)]);
    // Both timers are on one runtime, so a stalled machine delays them alike.
    let router = nodes.router(1);
    let answer = acquire_within(&router, one, Duration::from_millis(700));
    let outcome =
        tokio::time::timeout(Duration::from_millis(900), answer).await.expect("an answer by the deadline");
    // `Unreached`: the request never got to a leader.
    assert!(matches!(outcome, Err(RequestError::Deadline | RequestError::Unreached)), "{outcome:?}");
}
