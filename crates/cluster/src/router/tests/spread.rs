//! Requests whose counters lie on several shards.
//!
//! After the error `Unreached` nothing was charged; after `Deadline` the outcome is unknown.

use std::time::Duration;

use futures_util::future::join_all;
use leasehold_limit::{Algorithm, Operation};
use leasehold_model::{Key, Nanos, RequestId};
use leasehold_shard::{Acquire, Bounds, Command, LimitSpec, Refusal, Reset, Settled};
use tokio::task::JoinSet;

use super::super::*;
use super::nodes::*;
use crate::Count;

const ROLLBACKS: Count = Count::Returns;
const ABANDONED_ROLLBACKS: Count = Count::Stranded;

/// One unit of each counter, each under its own limit.
pub(super) fn one_token_per_counter(id: Option<RequestId>, demanded: &[(Key, LimitSpec)]) -> Batch {
    let demands = (0..).zip(demanded).map(|(limit, (key, _))| demand(*key, limit, 1)).collect();
    let acquire = Acquire { id, remember_denial: false, demands };
    let limits = demanded.iter().map(|(_, limit)| limit.clone()).collect();
    Batch { limits, commands: vec![Command::Acquire(acquire)], ..Batch::default() }
}

pub(super) fn request_id(seq: u64) -> Option<RequestId> {
    Some(RequestId { session: 77, seq })
}

/// Long enough for a commit on a busy machine. A request to a leaderless shard takes all of it.
const TIMEOUT: Duration = Duration::from_secs(1);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_over_two_shards_takes_from_both_or_from_none() {
    let nodes = TestCluster::with_shards(4).await;
    let (larger, smaller) = ((key_on_shard(0, 1), hourly_limit(50)), (key_on_shard(3, 1), hourly_limit(30)));
    let mut asks = JoinSet::new();
    for router in nodes.routers().into_iter().cycle().take(200) {
        let batch = one_token_per_counter(None, &[larger.clone(), smaller.clone()]);
        asks.spawn(async move { u64::from(acquire(&router, batch).await.admitted) });
    }
    assert_eq!(asks.join_all().await.into_iter().sum::<u64>(), 30);
    let router = nodes.router(1);
    assert_eq!(remaining(&router, &smaller.1, smaller.0).await, 0);
    assert_eq!(remaining_after_rollback(&router, &larger.1, larger.0, 20).await, 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_that_overlap_on_many_shards_leave_exactly_what_they_did_not_take() {
    let nodes = TestCluster::with_shards(4).await;
    let counters: Vec<_> =
        (0..4).map(|shard| (key_on_shard(shard, 1), hourly_limit(20 + u64::from(shard)))).collect();
    let mut asks = JoinSet::new();
    for (n, router) in nodes.routers().into_iter().cycle().take(240).enumerate() {
        let picked = [n % 4, (n / 4 + n + 1) % 4, (n / 16) % 4];
        let mut demanded: Vec<_> = picked.iter().map(|&shard| counters[shard].clone()).collect();
        demanded.dedup();
        let batch = one_token_per_counter(None, &demanded);
        asks.spawn(async move { (picked, demanded.len(), acquire(&router, batch).await.admitted) });
    }
    let mut taken = [0; 4];
    for (picked, _, _) in asks.join_all().await.into_iter().filter(|(_, _, admitted)| *admitted) {
        let mut demanded = picked.to_vec();
        demanded.dedup();
        demanded.into_iter().for_each(|shard| taken[shard] += 1);
    }
    for (shard, (key, limit)) in counters.iter().enumerate() {
        let left = 20 + u64::try_from(shard).unwrap() - taken[shard];
        let router = nodes.router(1);
        assert_eq!(remaining_after_rollback(&router, limit, *key, left).await, left, "shard {shard}");
    }
    assert_eq!(nodes.routers().iter().map(|router| router.counts().of(ABANDONED_ROLLBACKS)).sum::<u64>(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_request_gets_all_of_it_back_and_says_so() {
    let nodes = TestCluster::with_shards(4).await;
    let blocked = spec(Algorithm::FixedWindow(leasehold_limit::Window::Epoch), 0, Nanos::from_secs(3600));
    let demanded = [
        (key_on_shard(3, 1), blocked),
        (key_on_shard(0, 1), hourly_limit(10)),
        (key_on_shard(1, 1), hourly_limit(5)),
    ];
    for (seq, router) in (0..12).zip(nodes.routers().into_iter().cycle()) {
        let refused =
            acquire(&router, one_token_per_counter(request_id(seq).filter(|_| seq % 2 == 0), &demanded))
                .await;
        assert!(!refused.admitted);
        let decisions: Vec<_> = refused
            .decisions
            .iter()
            .map(|decision| (decision.allowed, decision.granted, decision.remaining))
            .collect();
        assert_eq!(decisions, [(false, 0, 0), (true, 0, 10), (true, 0, 5)]);
        assert_eq!(remaining(&router, &demanded[1].1, demanded[1].0).await, 10);
        assert_eq!(remaining(&router, &demanded[2].1, demanded[2].0).await, 5);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_beyond_its_own_limit_drains_no_bucket_that_it_shares_with_others() {
    let nodes = TestCluster::with_shards(4).await;
    let router = nodes.router(1);
    let bucket = |n, seconds| spec(Algorithm::TokenBucket { burst: 1_000 }, n, Nanos::from_secs(seconds));
    // The limit that refills more slowly is charged first, unless the other one has refused before.
    for (n, shared, rollbacks) in [(1, bucket(1_000, 1), 0), (2, bucket(1, 86_400), 1)] {
        let demanded = [(key_on_shard(0, n), shared), (key_on_shard(3, n), hourly_limit(1))];
        for nth in 0..30 {
            // Both a request from the node's own listener, and one from a sidecar.
            let sidecar_id = request_id(n * 100 + nth).filter(|_| nth % 2 == 0);
            let settled =
                sidecar_id.iter().map(|id| Settled { session: id.session, below: id.seq }).collect();
            let batch = Batch { settled, ..one_token_per_counter(sidecar_id, &demanded) };
            assert_eq!(acquire(&router, batch).await.admitted, nth == 0);
        }
        assert_eq!(
            router.counts().of(ROLLBACKS),
            rollbacks,
            "charges of the shared one for refused requests"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_beyond_its_own_shaper_drains_no_bucket_that_it_shares_with_others() {
    let nodes = TestCluster::with_shards(4).await;
    let router = nodes.router(1);
    let shared = spec(Algorithm::TokenBucket { burst: 1_000 }, 1_000, Nanos::from_secs(1));
    let own = spec(Algorithm::Shaper { queue: 1 }, 1, Nanos::from_secs(3_600));
    // In a burst, a request can find a lane free just before the shaper is known to be full.
    for (user, at_once, rollbacks_max) in [(1, 1, 1), (2, 30, 4)] {
        let demanded = [(key_on_shard(0, 1), shared.clone()), (key_on_shard(3, user), own.clone())];
        let mut admitted = 0;
        for _ in 0..30 / at_once {
            let burst = (0..at_once).map(|_| acquire(&router, one_token_per_counter(None, &demanded)));
            admitted += join_all(burst).await.iter().filter(|acquired| acquired.admitted).count();
        }
        assert_eq!(admitted, 2);
        assert!(
            router.counts().of(ROLLBACKS) <= rollbacks_max,
            "charges of the shared one for refused requests"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_whose_shard_is_down_holds_up_nobody_under_a_shared_shaper() {
    let (nodes, [working, leaderless]) = with_a_leaderless_shard().await;
    let router = nodes.router(1);
    let shared = (key_on_shard(0, 2), spec(Algorithm::Shaper { queue: 5 }, 1, Nanos::from_secs(1)));
    let request = |own| {
        acquire_within(&router, one_token_per_counter(None, &[own, shared.clone()]), TEST_TIMEOUT * 100)
    };
    let mut stuck = Box::pin(request(leaderless));
    assert!(futures_util::poll!(&mut stuck).is_pending());

    let other = tokio::time::timeout(TEST_TIMEOUT, request(working)).await;

    assert!(other.unwrap().unwrap().admitted);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_an_edge_has_settled_takes_no_room_on_any_shard_of_its_requests() {
    let bounds = Bounds { replies_per_tenant_max: 8, ..Bounds::default() };
    let nodes = TestCluster::with_bounds_and_clocks(4, bounds, |_, _| {}).await;
    let demanded = [(key_on_shard(0, 1), hourly_limit(100)), (key_on_shard(1, 1), hourly_limit(100))];
    for (seqs, settles) in [(0..20, true), (20..40, false)] {
        let mut full = false;
        for id in seqs.filter_map(request_id) {
            let settled = Vec::from_iter(settles.then_some(Settled { session: id.session, below: id.seq }));
            let batch = Batch { settled, ..one_token_per_counter(Some(id), &demanded) };
            let replies = nodes.router(1).propose(batch, Instant::now() + TEST_TIMEOUT).await.unwrap();
            full |= matches!(replies[0], leasehold_shard::Reply::Refused(Refusal::RepliesFull(_)));
        }
        assert_eq!(full, !settles);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_over_two_shards_gets_the_same_answer_and_returns_nothing_twice() {
    let nodes = TestCluster::with_shards(4).await;
    let demanded = [(key_on_shard(0, 1), hourly_limit(10)), (key_on_shard(1, 1), hourly_limit(1))];
    for _ in 0..5 {
        assert!(acquire(&nodes.router(1), one_token_per_counter(None, &demanded[..1])).await.admitted);
    }
    for (seq, admitted, left) in [(1, true, 4), (2, false, 4)] {
        let first = acquire(&nodes.router(1), one_token_per_counter(request_id(seq), &demanded)).await;
        assert_eq!(first.admitted, admitted);
        for router in nodes.routers() {
            assert_eq!(acquire(&router, one_token_per_counter(request_id(seq), &demanded)).await, first);
        }
        assert_eq!(remaining(&nodes.router(2), &demanded[0].1, demanded[0].0).await, left);
    }
    // The denial is remembered although there would be room now.
    let reset = Command::Reset(Reset { keys: vec![demanded[1].0] });
    let batch = Batch { commands: vec![reset], ..Batch::default() };
    nodes.router(2).propose(batch, Instant::now() + TEST_TIMEOUT).await.unwrap();
    assert!(!acquire(&nodes.router(3), one_token_per_counter(request_id(2), &demanded)).await.admitted);
    assert_eq!(remaining(&nodes.router(2), &demanded[0].1, demanded[0].0).await, 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_without_room_refuses_the_whole_request_and_a_retry_may_still_be_admitted() {
    let bounds = Bounds { keys_per_tenant_max: 1, ..Bounds::default() };
    let nodes = TestCluster::with_bounds_and_clocks(4, bounds, |_, _| {}).await;
    let router = nodes.router(1);
    let (first, full) = ((key_on_shard(0, 1), hourly_limit(10)), (key_on_shard(1, 1), hourly_limit(10)));
    assert!(
        acquire(&router, one_token_per_counter(None, &[(key_on_shard(1, 2), hourly_limit(10))]))
            .await
            .admitted
    );
    let demanded = [first.clone(), full];
    let ask = async |router: &Router, id| {
        let replies =
            router.propose(one_token_per_counter(id, &demanded), Instant::now() + TEST_TIMEOUT).await;
        replies.unwrap().pop().unwrap()
    };
    assert!(matches!(ask(&router, None).await, Reply::Refused(Refusal::KeysFull(_))));
    assert_eq!(remaining_after_rollback(&router, &first.1, first.0, 10).await, 10);
    // With a caller's request id nothing is rolled back, because the retry gets the first shard's cached reply
    // and relies on that charge.
    assert!(matches!(ask(&router, request_id(1)).await, Reply::Refused(Refusal::KeysFull(_))));
    let reset = Command::Reset(Reset { keys: vec![key_on_shard(1, 2)] });
    let batch = Batch { commands: vec![reset], ..Batch::default() };
    assert_eq!(router.propose(batch, Instant::now() + TEST_TIMEOUT).await, Ok(vec![Reply::Reset(1)]));
    let retried = ask(&nodes.router(2), request_id(1)).await;
    assert!(matches!(&retried, Reply::Acquired(acquired) if acquired.admitted), "{retried:?}");
    assert_eq!(remaining(&router, &first.1, first.0).await, 9);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_without_room_undoes_a_report_because_it_is_sent_again() {
    let bounds = Bounds { keys_per_tenant_max: 1, ..Bounds::default() };
    let nodes = TestCluster::with_bounds_and_clocks(4, bounds, |_, _| {}).await;
    let router = nodes.router(1);
    let (reported, new) = (key_on_shard(0, 1), key_on_shard(1, 1));
    for key in [reported, key_on_shard(1, 2)] {
        assert!(acquire(&router, one_token_per_counter(None, &[(key, hourly_limit(10))])).await.admitted);
    }
    let report =
        LimitSpec { limit: hourly_limit(10).limit.with_operation(Operation::Report), ..hourly_limit(10) };

    let batch = one_token_per_counter(None, &[(reported, report), (new, hourly_limit(100))]);
    let replies = router.propose(batch, Instant::now() + TEST_TIMEOUT).await.unwrap();

    assert!(matches!(replies[..], [Reply::Refused(Refusal::KeysFull(_))]), "{replies:?}");
    assert_eq!(remaining_after_rollback(&nodes.router(2), &hourly_limit(10), reported, 9).await, 9);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn previews_and_resets_go_over_all_shards() {
    let nodes = TestCluster::with_shards(4).await;
    let demanded: Vec<_> = (0..4).map(|shard| (key_on_shard(shard, 1), hourly_limit(2))).collect();
    for (router, left) in [(nodes.router(1), 1), (nodes.router(3), 0)] {
        assert!(acquire(&router, one_token_per_counter(None, &demanded)).await.admitted);
        let Command::Acquire(previewed) = one_token_per_counter(None, &demanded).commands.remove(0) else {
            unreachable!()
        };
        let limits: Vec<_> = demanded.iter().map(|(_, limit)| limit.clone()).collect();
        let reply = nodes.router(2).preview(&limits, &previewed, Instant::now() + TEST_TIMEOUT).await;
        let Ok(Reply::Acquired(outcome)) = reply else { panic!("{reply:?}") };
        assert_eq!(outcome.admitted, left > 0);
        assert_eq!(outcome.decisions.len(), 4);
    }
    let keys = demanded.iter().map(|(key, _)| *key).chain([key_on_shard(2, 9)]).collect();
    let batch = Batch { commands: vec![Command::Reset(Reset { keys })], ..Batch::default() };
    let done = nodes.router(2).propose(batch, Instant::now() + TEST_TIMEOUT).await;
    assert_eq!(done, Ok(vec![Reply::Reset(4)]));
    assert_eq!(remaining(&nodes.router(1), &demanded[0].1, demanded[0].0).await, 2);
}

/// Waits until the router has resolved every unanswered request, by retrying its parts to learn what they
/// charged.
async fn await_unknown_outcomes(router: &Router) {
    until("all is known", || router.core.resolving() == 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_request_took_comes_back_when_its_deadline_ends_before_a_shard_has_committed() {
    let nodes = TestCluster::with_shards(4).await;
    let router = nodes.router(1);
    let demanded = [(key_on_shard(0, 1), hourly_limit(10_000)), (key_on_shard(3, 1), hourly_limit(10_000))];
    let (mut admitted, mut unanswered) = (0, 0);
    let began = Instant::now();
    // From less than one commit takes to more than two, however long that is on this machine.
    let mut within = Duration::ZERO;
    loop {
        let outcome = acquire_within(&router, one_token_per_counter(None, &demanded), within).await;
        within = if outcome.is_ok() { Duration::ZERO } else { within * 9 / 8 + Duration::from_micros(250) };
        match outcome {
            Ok(acquired) => admitted += u64::from(acquired.admitted),
            Err(RequestError::Deadline) => unanswered += 1,
            Err(other) => assert_eq!(other, RequestError::Unreached),
        }
        if unanswered >= 50 && admitted > 0 {
            break;
        }
        assert!(began.elapsed() < TEST_TIMEOUT, "{admitted} admitted, {unanswered} unanswered");
    }
    await_unknown_outcomes(&router).await;
    let left = 10_000 - admitted;
    for (key, limit) in &demanded {
        assert_eq!(remaining_after_rollback(&router, limit, *key, left).await, left);
    }
    assert_eq!(router.counts().of(ABANDONED_ROLLBACKS), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_possible_charge_by_a_silent_leader_is_resolved_at_its_successor() {
    let nodes = TestCluster::with_shards(2).await;
    let demanded = [(key_on_shard(0, 1), hourly_limit(10)), (key_on_shard(1, 1), hourly_limit(10))];
    let router = nodes.router(1);
    assert!(acquire(&router, one_token_per_counter(None, &demanded)).await.admitted);
    assert_eq!(nodes.leader_of_shard(1).await, 2);
    nodes.nodes[&2].network_stall.set(true);
    let outcome =
        acquire_within(&router, one_token_per_counter(None, &demanded), Duration::from_millis(200)).await;
    assert_eq!(outcome, Err(RequestError::Deadline));
    await_unknown_outcomes(&router).await;
    for (key, limit) in &demanded {
        assert_eq!(remaining_after_rollback(&router, limit, *key, 9).await, 9);
    }
    assert_eq!(router.counts().of(ABANDONED_ROLLBACKS), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_charge_that_stays_unknown_counts_as_an_abandoned_rollback() {
    let nodes = TestCluster::with_shards(2).await;
    let demanded = [(key_on_shard(0, 1), hourly_limit(10)), (key_on_shard(1, 1), hourly_limit(10))];
    let router = nodes.router(1);
    assert_eq!(nodes.leader_of_shard(0).await, 1);
    nodes.nodes[&2].network_stall.set(true);
    nodes.nodes[&3].network_stall.set(true);
    let outcome =
        acquire_within(&router, one_token_per_counter(None, &demanded), Duration::from_millis(200)).await;
    assert_eq!(outcome, Err(RequestError::Deadline));
    assert_eq!(router.counts().of(ABANDONED_ROLLBACKS), 0);
    router.stop();
    until("it is given up", || router.counts().of(ABANDONED_ROLLBACKS) == 1).await;
}

/// Three nodes and two counters, the second on a shard that nobody leads and nobody ever will.
pub(super) async fn with_a_leaderless_shard() -> (TestCluster, [(Key, LimitSpec); 2]) {
    let nodes = TestCluster::with_shards(2).await;
    for node in nodes.nodes.values() {
        node.runner.remove_group(GroupId::of_shard(ShardId(1))).await.unwrap();
    }
    (nodes, [(key_on_shard(0, 1), hourly_limit(10)), (key_on_shard(1, 1), hourly_limit(10))])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_without_a_leader_drains_no_limit_of_the_other_shards() {
    let (nodes, demanded) = with_a_leaderless_shard().await;
    let router = nodes.router(1);
    for _ in 0..4 {
        // A deadline may cut off an attempt on its way.
        let outcome = acquire_within(&router, one_token_per_counter(None, &demanded), TIMEOUT).await;
        assert!(matches!(outcome, Err(RequestError::Unreached | RequestError::Deadline)), "{outcome:?}");
    }
    assert_eq!(remaining_after_rollback(&router, &demanded[0].1, demanded[0].0, 10).await, 10);
    assert_eq!(router.counts().of(ABANDONED_ROLLBACKS), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn under_a_callers_id_what_was_taken_stays_for_the_retry_and_nothing_is_promised() {
    let (nodes, demanded) = with_a_leaderless_shard().await;
    let router = nodes.router(1);
    for _ in 0..3 {
        let outcome = acquire_within(&router, one_token_per_counter(request_id(1), &demanded), TIMEOUT).await;
        assert_eq!(outcome, Err(RequestError::Deadline));
    }
    assert_eq!(remaining(&router, &demanded[0].1, demanded[0].0).await, 9);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_router_that_stops_between_two_shards_does_not_say_that_nothing_was_done() {
    let (nodes, demanded) = with_a_leaderless_shard().await;
    let (asked, batch) = (nodes.router(1), one_token_per_counter(None, &demanded));
    let ask = tokio::spawn(async move { acquire_within(&asked, batch, TEST_TIMEOUT).await });
    while remaining(&nodes.router(2), &demanded[0].1, demanded[0].0).await == 10 {}
    nodes.router(1).stop();
    assert_eq!(ask.await.unwrap(), Err(RequestError::Deadline));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partly_applied_batch_or_reset_reports_an_unknown_outcome() {
    let (nodes, demanded) = with_a_leaderless_shard().await;
    let router = nodes.router(1);
    let mut batch = one_token_per_counter(None, &demanded[..1]);
    batch.commands.push(Command::Reset(Reset { keys: vec![demanded[1].0] }));
    let soon = || Instant::now() + TIMEOUT;
    assert_eq!(router.propose(batch, soon()).await, Err(RequestError::Deadline));
    let reset = |keys| Batch { commands: vec![Command::Reset(Reset { keys })], ..Batch::default() };
    assert_eq!(
        router.propose(reset(vec![demanded[0].0, demanded[1].0]), soon()).await,
        Err(RequestError::Deadline)
    );
    // The deadline may pass while an attempt is in flight, which makes its outcome unknown. Try again then.
    let mut reported = Err(RequestError::Deadline);
    for _ in 0..5 {
        if reported == Err(RequestError::Deadline) {
            reported = router.propose(reset(vec![demanded[1].0]), soon()).await;
        }
    }
    assert_eq!(reported, Err(RequestError::Unreached));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn multi_shard_previews_are_bounded_like_multi_shard_requests() {
    let nodes = TestCluster::with_shards(2).await;
    let demanded = [(key_on_shard(0, 1), hourly_limit(10)), (key_on_shard(1, 1), hourly_limit(10))];
    let router = nodes.router(1);
    let preview = async |demanded: &[(Key, LimitSpec)]| {
        let Command::Acquire(previewed) = one_token_per_counter(None, demanded).commands.remove(0) else {
            unreachable!()
        };
        let limits: Vec<_> = demanded.iter().map(|(_, limit)| limit.clone()).collect();
        router.preview(&limits, &previewed, Instant::now() + TEST_TIMEOUT).await
    };
    // Each unfinished preview holds one of the permits that bound concurrent multi-shard requests.
    let mut all = Vec::new();
    while all.len() < 5_000 {
        all.push(Box::pin(preview(&demanded)));
        _ = futures_util::FutureExt::now_or_never(all.last_mut().unwrap());
    }
    assert_eq!(preview(&demanded).await, Err(RequestError::Overloaded));
    assert!(preview(&demanded[..1]).await.is_ok());
    drop(all);
    assert!(preview(&demanded).await.is_ok());
}
