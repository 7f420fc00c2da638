//! Migrations on one node. Each test takes the place of the switch, and so acts between the two passes.

use leasehold_limit::{Algorithm, Decision, Limit, Operation, TokenRequest};
use leasehold_model::{Key, Nanos, RulesVersion, Stamp, TenantId};
use leasehold_shard::{self as shard, Acquire, Batch, Demand, LimitSpec, hold_key};

use super::*;
use crate::Cluster;
use crate::member::tests::support::{
    NodeSetup, TEST_TIMEOUT, await_healthy, limit_concurrent_clusters, seed_setups,
};

const HOUR: Nanos = Nanos::from_secs(3_600);
const KEY: Key = Key { high: 1 << 40, low: 1 };

struct Fixture {
    node: Cluster,
    /// The map with two home regions.
    next: ShardMap,
    _setup: NodeSetup,
}

/// A sliding log of 100 an hour.
fn spec(operation: Operation) -> LimitSpec {
    let limit = Limit::new(Algorithm::SlidingLog, 100, HOUR).unwrap().with_operation(operation);
    LimitSpec { tenant: TenantId(1), version: RulesVersion(1), since: Stamp::ZERO, limit }
}

impl Fixture {
    async fn start(level: u32) -> Self {
        let mut setup = seed_setups(1).remove(0);
        setup.config.levels.max = level;
        let node = setup.start().await;
        await_healthy(std::slice::from_ref(&node)).await;
        let mut next = node.rehomer().context.control().map().clone();
        for (shard, home) in next.shards.iter_mut().zip(["eu", "us"].into_iter().cycle()) {
            shard.home = Some(home.into());
        }
        Self { node, next, _setup: setup }
    }

    /// Copies usage to the keys that it has at the level of replicated usage.
    async fn migrate(&self, switch: impl Future<Output = Reply>) {
        let (rehomer, switch) = (self.node.rehomer(), async { Ok(switch.await) });
        let control = rehomer.context.control();
        Box::pin(rehomer.carry_over_at(FeatureLevels::REPLICATED_USAGE, &control, &self.next, switch))
            .await
            .unwrap();
    }

    fn copy_of(&self, key: Key, region: u8) -> Key {
        Control::share_map_at(FeatureLevels::REPLICATED_USAGE, &self.next).unwrap().key(key, region)
    }

    async fn apply(&self, limits: Vec<LimitSpec>, command: shard::Command) -> shard::Reply {
        let batch = Batch { limits, commands: vec![command], ..Batch::default() };
        self.node.propose(batch, Instant::now() + TEST_TIMEOUT).await.unwrap().remove(0)
    }

    /// Returns the time and the first decision.
    async fn acquire(&self, costs: &[(Key, LimitSpec, u64)]) -> (Stamp, Decision) {
        let demands = (0..).zip(costs).map(|(limit, &(key, _, cost))| Demand {
            key,
            limit,
            ask: TokenRequest::exactly(cost),
            shadow: false,
        });
        let acquire = Acquire { demands: demands.collect(), ..Acquire::default() };
        let limits = costs.iter().map(|(_, spec, _)| spec.clone()).collect();
        let reply = self.apply(limits, shard::Command::Acquire(acquire)).await;
        let shard::Reply::Acquired(acquired) = reply else { panic!("{reply:?}") };
        (acquired.at, acquired.decisions[0])
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slot_that_is_renewed_during_the_copy_lasts_from_its_renewal() {
    const HOLD: u64 = 1 << 16;
    let _permit = limit_concurrent_clusters().await;
    let cluster = Fixture::start(FeatureLevels::REPLICATED_USAGE).await;
    let (counter, hold) = (spec(Operation::Check), spec(Operation::Check).hold(HOUR));
    cluster.acquire(&[(KEY, counter.clone(), 1), (hold_key(KEY, HOLD), hold.clone(), 1)]).await;

    let mut renewed_at = Stamp::ZERO;
    cluster
        .migrate(async {
            renewed_at = cluster.acquire(&[(KEY, spec(Operation::Renew { hold: HOLD }), 1)]).await.0;
            Reply::Done
        })
        .await;

    let copy = cluster.copy_of(KEY, 0);
    for (key, spec) in [(copy, counter), (hold_key(copy, HOLD), hold)] {
        let slots = spec.limit.cap();
        let (at, peek) = cluster.acquire(&[(key, spec, 0)]).await;
        assert_eq!(peek.remaining, slots - 1);
        assert!(at.after(peek.reset_after) >= renewed_at.after(HOUR), "{key:?}");
    }
    cluster.node.shutdown().await;
}
