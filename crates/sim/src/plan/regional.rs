//! Plans for multi-region simulations, in which every region holds shards and counts its share of most
//! limits.

use std::collections::BTreeSet;

use leasehold_limit::{Algorithm, Limit, RegionShare};
use leasehold_model::{Key, Nanos};
use leasehold_placement::{Shards, ShareMap};
use leasehold_shard::Bounds;

use super::{KeyPlan, Plan, WRITE_BEHIND_KEY_COUNT, index_by_key};
use crate::clocks::MILLI;
use crate::rng::Rng;

/// The request rates of a sidecar's own users under `100/min`. Bursts add half as much again.
const USER_REQUESTS_PER_1000S: [u64; 3] = [900, 100, 100];
/// The request rate of the one key that all sidecars use.
const COMMON_KEY_REQUESTS_PER_1000S: u64 = 2_000;

impl Plan {
    /// Spreads this plan over two or three regions of three nodes. The first counters, which test write-behind
    /// and keep their limit when the rules change, are divided into regional shares if their algorithm allows it.
    pub(super) fn regional(mut self) -> Self {
        let regions = Rng::new(self.seed).pick(&[2, 3, 3]).to_owned();
        for (index, planned) in self.keys[..WRITE_BEHIND_KEY_COUNT].iter_mut().enumerate() {
            if index % 8 == 1 {
                // Shares of one or two tokens, which are often full and save the refill that does not fit for later.
                let limit = Limit::new(Algorithm::TokenBucket { burst: 4 }, 4, Nanos::from_secs(8));
                planned.limit_by_rule_set.fill(limit.expect("a valid limit"));
                planned.requests_per_1000s = 200;
            }
            planned.has_regional_shares = planned.limit_by_rule_set[0].divides_among(regions);
            if planned.has_regional_shares && index % 4 == 0 {
                planned.requests_per_1000s = 4_000;
            }
        }
        Self { edges: self.edges.max(regions.into()), ..self.spread(regions, 3 * usize::from(regions)) }
    }

    /// A world without faults. Each sidecar has a few users of its own, and all have one key in common.
    #[must_use]
    pub(crate) fn fleet(regions: u8, nodes: usize, edges: usize, seconds: u64) -> Self {
        let (mut plan, mut rng) = (Self::without_shares(0, seconds), Rng::new(0));
        let rule_set_count = plan.rule_set_count;
        let mut shared = |n: u64, seconds: u64, requests_per_1000s: u64, edge: Option<usize>| {
            let key = Key { high: rng.below(u64::MAX), low: rng.below(u64::MAX) };
            let limit = Limit::new(Algorithm::TokenBucket { burst: n }, n, Nanos::from_secs(seconds));
            let limits = vec![limit.expect("a valid limit"); rule_set_count];
            KeyPlan { edge, has_regional_shares: true, ..KeyPlan::new(key, limits, requests_per_1000s) }
        };
        let mut keys = vec![shared(10 * edges as u64, 1, COMMON_KEY_REQUESTS_PER_1000S, None)];
        for edge in 0..edges {
            keys.extend(
                USER_REQUESTS_PER_1000S
                    .map(|requests_per_1000s| shared(100, 60, requests_per_1000s, Some(edge))),
            );
        }
        plan.keys.iter_mut().for_each(|planned| planned.requests_per_1000s = 0);
        // Replaces the counters that get random traffic from sidecars.
        plan.keys.splice(WRITE_BEHIND_KEY_COUNT..plan.within_limit_key_index(), keys);
        let (fault_kinds, bounds, region_latency) = (BTreeSet::new(), Bounds::default(), 50 * MILLI);
        Self {
            edges,
            clients: 1,
            fault_kinds,
            bounds,
            region_latency,
            snapshot_every: 300,
            ..plan.spread(regions, nodes)
        }
    }

    /// Assigns home regions to shards round-robin, as in a new cluster.
    fn spread(self, regions: u8, nodes: usize) -> Self {
        let count = if nodes > 3 * usize::from(regions) { nodes } else { regions.into() }.next_power_of_two();
        let by_shard: Vec<u8> = (0..regions).cycle().take(count).collect();
        let shards = u32::try_from(count).ok().and_then(|count| Shards::new(count).ok());
        Self {
            regions: regions.into(),
            nodes,
            shards: shards.expect("a small power of two"),
            shares: ShareMap::new(&by_shard),
            index_by_key: index_by_key(&self.keys),
            ..self
        }
    }

    /// The counter that a request from `region` is charged to. A request with an id passes `None`, and goes
    /// to one fixed region per key, its `home`.
    #[must_use]
    pub(crate) fn key_in_region(&self, index: usize, region: Option<usize>) -> Key {
        let KeyPlan { key, has_regional_shares, .. } = self.keys[index];
        let region = region.and_then(|region| u8::try_from(region).ok());
        let shares = self.shares.as_ref().filter(|_| has_regional_shares);
        shares.map_or(key, |shares| shares.key(key, region.unwrap_or_else(|| shares.home(key))))
    }

    /// The counters that a request is charged to. A cost above its share is divided among all shares.
    #[must_use]
    pub(crate) fn charged_counters(&self, key: Key, cost: u64) -> Vec<Key> {
        let share =
            self.limit(key, 0).filter(|limit| cost > limit.cap()).and_then(|limit| limit.region_share());
        let Some((share, shares)) = share.zip(self.shares.as_ref()) else { return vec![key] };
        share
            .all()
            .filter(|share| share.part_of(cost) > 0)
            .map(|share| shares.key(key, share.region()))
            .collect()
    }

    /// The limit of a planned counter, or of the share that `key` is.
    #[must_use]
    pub(crate) fn limit(&self, key: Key, rule_set: usize) -> Option<Limit> {
        let planned = &self.keys[self.index_of(key)?];
        let limit = planned.limit_by_rule_set[rule_set].clone();
        let Some(shares) = self.shares.as_ref().filter(|_| planned.has_regional_shares) else {
            return Some(limit);
        };
        limit.with_region_share(RegionShare::new(shares.region_of(self.shards.of(key))?, shares.regions())?)
    }
}
