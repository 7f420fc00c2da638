//! All nodes of a cluster stop.

use futures_util::future::join_all;
use leasehold_limit::{Algorithm, CommitMode, Limit, TokenRequest};
use leasehold_model::{Key, Nanos, RulesVersion, ShardId, Stamp, TenantId};
use leasehold_placement::Shards;
use leasehold_shard::{Acquire, Batch, Command, Demand, LimitSpec, Reply};
use tokio::time::Instant;

use super::support::{
    TEST_TIMEOUT, await_healthy, limit_concurrent_clusters, seed_setups, start_all, stop_all,
};
use crate::Cluster;

/// Charges one of 1,000 tokens to a key of each shard, and returns what remains of them.
async fn charge_each_shard(node: &Cluster, key: u128) -> Vec<u64> {
    let limit = Limit::new(Algorithm::SlidingLog, 1_000, Nanos::from_secs(60)).unwrap();
    let limit = limit.with_commit_mode(CommitMode::WriteBehind);
    let limit = LimitSpec { tenant: TenantId(1), version: RulesVersion(1), since: Stamp::ZERO, limit };
    let check = |shard| {
        let key = Shards::new(4).unwrap().place(Key::from_u128(key << 64), ShardId(shard));
        let demand = Demand { key, limit: 0, ask: TokenRequest::exactly(1), shadow: false };
        Command::Acquire(Acquire { demands: vec![demand], ..Acquire::default() })
    };
    let batch = Batch { limits: vec![limit], commands: (0..4).map(check).collect(), ..Batch::default() };
    let remaining = |reply: Reply| {
        let Reply::Acquired(acquired) = reply else { panic!("{reply:?}") };
        acquired.decisions[0].remaining
    };
    node.propose(batch, Instant::now() + TEST_TIMEOUT).await.unwrap().into_iter().map(remaining).collect()
}

/// Stops one group of nodes after the other, while node 2 gets checks.
async fn assert_no_tokens_are_lost(groups: &[&[usize]]) {
    let _permit = limit_concurrent_clusters().await;
    let setups = seed_setups(3);
    let nodes = start_all(&setups).await;
    await_healthy(&nodes).await;
    let keep_busy = async || {
        for _ in 0..10 {
            charge_each_shard(&nodes[2], 1).await;
        }
    };

    keep_busy().await;
    for group in groups {
        join_all(group.iter().map(|&index| nodes[index].hand_over(TEST_TIMEOUT))).await;
        if !group.contains(&2) {
            keep_busy().await;
        }
        join_all(group.iter().map(|&index| nodes[index].shutdown())).await;
    }

    let nodes = start_all(&setups).await;
    await_healthy(&nodes).await;
    assert_eq!(charge_each_shard(&nodes[0], 2).await, [999; 4]);
    stop_all(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_all_nodes_at_once_costs_no_tokens() {
    assert_no_tokens_are_lost(&[&[0, 1, 2]]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_the_nodes_in_turn_costs_no_tokens() {
    assert_no_tokens_are_lost(&[&[0], &[1], &[2]]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_two_nodes_before_the_third_costs_no_tokens() {
    assert_no_tokens_are_lost(&[&[0, 1], &[2]]).await;
}
