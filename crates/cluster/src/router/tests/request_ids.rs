//! Request ids over several shards: reuse, rollbacks, and what refused requests cost.
//!
//! To detect reuse, a caller's id is first registered on a shard that the id selects.

use leasehold_limit::Algorithm;
use leasehold_model::Nanos;
use leasehold_shard::{Bounds, Refusal, Settled};
use tokio::task::JoinSet;

use super::super::*;
use super::nodes::*;
use super::spread::{one_token_per_counter, request_id};
use crate::Count;

const REUSED: Reply = Reply::Refused(Refusal::RequestIdReused);

async fn reply(router: &Router, batch: Batch) -> Reply {
    router.propose(batch, Instant::now() + TEST_TIMEOUT).await.unwrap().remove(0)
}

/// The batch as a sidecar's session sends it. Such an id is not registered.
fn from_sidecar(batch: Batch) -> Batch {
    Batch { settled: vec![Settled { session: 77, below: 1 }], ..batch }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_id_is_refused_for_any_other_request_whichever_shards_they_share() {
    let nodes = TestCluster::with_shards(4).await;
    let counters =
        [(0, 5), (1, 0), (2, 5), (3, 5)].map(|(shard, n)| (key_on_shard(shard, 1), hourly_limit(n)));
    let request = |seq, demanded: &[usize]| {
        one_token_per_counter(
            request_id(seq),
            &demanded.iter().map(|&index| counters[index].clone()).collect::<Vec<_>>(),
        )
    };
    let requests: [&[usize]; 7] = [&[0, 1], &[0], &[1], &[0, 2], &[2, 0], &[3], &[0, 1, 2]];
    for (seq, first) in (1..).zip(requests) {
        let answer = acquire(&nodes.router(1), request(seq, first)).await;
        assert_eq!(answer.admitted, !first.contains(&1));
        for (second, router) in requests.into_iter().zip(nodes.routers().iter().cycle()) {
            let expected = if second == first { Reply::Acquired(answer.clone()) } else { REUSED };
            assert_eq!(reply(router, request(seq, second)).await, expected, "{first:?}, then {second:?}");
        }
    }
    for ((key, limit), left) in counters.iter().zip([2, 0, 3, 4]) {
        assert_eq!(remaining(&nodes.router(1), limit, *key).await, left);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_was_not_registered_keeps_its_id_after_another_has_tried_it() {
    let nodes = TestCluster::with_shards(2).await;
    let router = nodes.router(1);
    let counters = [0, 1].map(|shard| (key_on_shard(shard, 1), hourly_limit(5)));
    let first = || one_token_per_counter(request_id(1), &counters[..1]);
    let answer = acquire(&router, from_sidecar(first())).await;
    assert_eq!(reply(&router, one_token_per_counter(request_id(1), &counters)).await, REUSED);
    assert_eq!(acquire(&router, first()).await, answer);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolled_back_charge_admits_nothing_even_if_its_id_is_not_registered() {
    let nodes = TestCluster::with_shards(2).await;
    let router = nodes.router(1);
    // The slower limit is charged first, before the faster one refuses.
    let faster = spec(Algorithm::SlidingLog, 5, Nanos::from_secs(600));
    for (seq, sent) in [(1, std::convert::identity as fn(Batch) -> Batch), (2, from_sidecar)] {
        let demanded = [(key_on_shard(0, seq), hourly_limit(5)), (key_on_shard(1, seq), faster.clone())];
        for _ in 0..5 {
            assert!(acquire(&router, one_token_per_counter(None, &demanded[1..])).await.admitted);
        }
        let refused = acquire(&router, sent(one_token_per_counter(request_id(seq), &demanded))).await;
        assert!(!refused.admitted);
        assert_eq!(remaining_after_rollback(&router, &demanded[0].1, demanded[0].0, 5).await, 5);
        let rollbacks = router.counts().of(Count::Returns);
        assert_eq!(rollbacks, seq);
        assert_eq!(
            reply(&router, from_sidecar(one_token_per_counter(request_id(seq), &demanded[..1]))).await,
            REUSED
        );
        assert_eq!(
            acquire(&nodes.router(2), sent(one_token_per_counter(request_id(seq), &demanded))).await,
            refused
        );
        assert_eq!(remaining(&router, &demanded[0].1, demanded[0].0).await, 5);
    }
    nodes.await_equal_replicas(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_requests_with_ids_take_neither_tokens_nor_reply_slots_from_a_shared_bucket() {
    let bounds = Bounds { replies_per_tenant_max: 400, ..Bounds::default() };
    let nodes = TestCluster::with_bounds_and_clocks(4, bounds, |_, _| {}).await;
    let shared = spec(Algorithm::TokenBucket { burst: 100 }, 1_000, Nanos::from_secs(1));
    let demanded = [(key_on_shard(0, 1), shared), (key_on_shard(3, 1), hourly_limit(1))];
    let mut flood = JoinSet::new();
    for (seq, router) in (0..200).zip(nodes.routers().into_iter().cycle()) {
        let batch = one_token_per_counter(request_id(seq), &demanded);
        flood.spawn(async move { u64::from(acquire(&router, batch).await.admitted) });
    }
    assert_eq!(flood.join_all().await.into_iter().sum::<u64>(), 1);
    let rollbacks: u64 = nodes.routers().iter().map(|router| router.counts().of(Count::Returns)).sum();
    assert_eq!(rollbacks, 0, "the shared bucket was charged for refused requests");
    let (_, replies) = nodes.key_and_reply_counts(nodes.leader_of_shard(0).await, 0);
    // This shard registers a quarter of the ids, its "claims". Requests that another shard refused may fill an
    // eighth of its reply cache, the "spare slots".
    assert!(replies <= 200 / 4 + 400 / 8 + 1, "{replies} are more than its claims and the spare slots");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denials_for_a_sidecar_write_no_log_entries() {
    let nodes = TestCluster::with_shards(2).await;
    let demanded = [(key_on_shard(0, 1), hourly_limit(100)), (key_on_shard(1, 1), hourly_limit(1))];
    assert!(acquire(&nodes.router(1), one_token_per_counter(None, &demanded)).await.admitted);
    let before = nodes.logged_entries_and_commands();
    for (seq, router) in (1..=30).zip(nodes.routers().iter().cycle()) {
        let demanded = if seq % 2 == 0 { &demanded[..] } else { &demanded[1..] };
        assert!(
            !acquire(router, from_sidecar(one_token_per_counter(request_id(seq), demanded))).await.admitted
        );
    }
    assert_eq!(nodes.logged_entries_and_commands(), before);
}
