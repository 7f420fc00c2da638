//! The parameters that a seed determines: the cluster's size, its limits, and the kinds of faults.
//!
//! Invariant: a world without faults is as likely as one with all of them, so bugs that need no fault are found too.

mod regional;

use std::collections::{BTreeMap, BTreeSet};

use leasehold_limit::{Algorithm, Limit, Window};
use leasehold_model::{Key, Nanos, TenantId};
use leasehold_placement::{Shards, ShareMap};
use leasehold_shard::Bounds;

use crate::clocks::{MILLI, SECOND, Time};
use crate::rng::Rng;

/// A kind of fault, which the seed enables or disables.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum FaultKind {
    /// Messages get lost.
    Loss,
    /// Messages come twice.
    Duplication,
    /// Messages overtake each other.
    Reordering,
    /// Links are cut, in one direction or both.
    Cuts,
    /// Messages are delayed, and then arrive all at once.
    Clogs,
    /// A node's process is killed, with what its disk hasn't synced.
    Crashes,
    /// All nodes crash at once.
    Outages,
    /// Writes are torn by crashes.
    TornWrites,
    /// Disks are full for a while.
    FullDisks,
    /// Disks are slow for a while.
    SlowDisks,
    /// Sidecars are killed.
    EdgeDeaths,
    /// Machines are suspended: boot-time goes on, nothing else does.
    Suspends,
    /// Wall clocks jump.
    WallSteps,
    /// Clocks run up to one part in a thousand too fast or too slow.
    Drift,
    /// A sidecar's clocks run slower than the lease protocol assumes.
    BrokenClocks,
    /// Rules change.
    Rules,
    /// The shard map changes, and leaders hand over.
    Moves,
    /// Clients request a flood of new keys.
    Flood,
}

impl FaultKind {
    const ALL: [Self; 18] = [
        Self::Loss,
        Self::Duplication,
        Self::Reordering,
        Self::Cuts,
        Self::Clogs,
        Self::Crashes,
        Self::Outages,
        Self::TornWrites,
        Self::FullDisks,
        Self::SlowDisks,
        Self::EdgeDeaths,
        Self::Suspends,
        Self::WallSteps,
        Self::Drift,
        Self::BrokenClocks,
        Self::Rules,
        Self::Moves,
        Self::Flood,
    ];
}

/// A counter and its traffic.
#[derive(Clone, Debug)]
pub(crate) struct KeyPlan {
    pub(crate) key: Key,
    pub(crate) limit_by_rule_set: Vec<Limit>,
    /// The request rate at each sidecar.
    pub(crate) requests_per_1000s: u64,
    /// The only sidecar that gets its requests. `None`: all do.
    pub(crate) edge: Option<usize>,
    /// Whether each region counts a share of it.
    pub(crate) has_regional_shares: bool,
}

impl KeyPlan {
    /// A counter with one owner, which every sidecar requests.
    const fn new(key: Key, limits: Vec<Limit>, requests_per_1000s: u64) -> Self {
        Self { key, limit_by_rule_set: limits, requests_per_1000s, edge: None, has_regional_shares: false }
    }
}

/// The parameters of one simulation.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) nodes: usize,
    /// Regions; node `n` and sidecar `n` are in region `n % regions`.
    pub(crate) regions: usize,
    /// The one-way latency between regions.
    pub(crate) region_latency: Time,
    pub(crate) shards: Shards,
    pub(crate) edges: usize,
    /// The number of clients, which send checks directly to nodes.
    pub(crate) clients: usize,
    /// The last one is the probe counter, which only clients use. Its throughput shows whether any refill is lost.
    pub(crate) keys: Vec<KeyPlan>,
    /// Positions in `keys`, by the half of the key that all its shares have in common.
    index_by_key: BTreeMap<u64, usize>,
    /// The location of regional shares, if every region holds shards.
    pub(crate) shares: Option<ShareMap>,
    /// How many alternative sets of limits there are. A rule change activates one of them.
    pub(crate) rule_set_count: usize,
    pub(crate) fault_kinds: BTreeSet<FaultKind>,
    /// A snapshot is taken every so many entries.
    pub(crate) snapshot_every: u64,
    /// The limits on the size of a shard's state.
    pub(crate) bounds: Bounds,
    /// When all faults end.
    pub(crate) faults_end_at: Time,
    /// When recovery must be complete, so that every request is served.
    pub(crate) recovered_at: Time,
    /// When new requests stop.
    pub(crate) traffic_ends_at: Time,
    /// When the simulation ends.
    pub(crate) end_at: Time,
}

/// The first counters of a plan are those that checks without an id use.
pub(crate) const WRITE_BEHIND_KEY_COUNT: usize = 16;
/// One seed in this many is a [regional](Plan::regional) world, whose limits are divided into shares.
const REGIONAL_EVERY: u64 = 8;
/// The tenant of the planned keys.
pub(crate) const REGULAR_TENANT: TenantId = TenantId(1);
/// The tenant of a flood's keys.
pub(crate) const FLOODED_TENANT: TenantId = TenantId(2);

impl Plan {
    /// Derives the plan for a simulation of `seconds` from a seed.
    #[must_use]
    pub(crate) fn new(seed: u64, seconds: u64) -> Self {
        let plan = Self::without_shares(seed, seconds);
        if seed % REGIONAL_EVERY == 5 { plan.regional() } else { plan }
    }

    /// Three or five nodes, and counters with one owner.
    fn without_shares(seed: u64, seconds: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x706c_616e);
        let shards = Shards::new(*rng.pick(&[1, 2, 2, 4])).unwrap_or_else(|_| unreachable!("powers of two"));
        let rule_set_count = 6;
        let count = rng.between(4, 8);
        let keys = (0..count).map(|index| key_plan(index, index + 1 == count, rule_set_count, &mut rng));
        let mut keys: Vec<_> = keys.collect();
        keys.splice(
            ..0,
            (0..WRITE_BEHIND_KEY_COUNT).map(|_| write_behind_key_plan(rule_set_count, &mut rng)),
        );
        keys.insert(keys.len() - 1, within_limit_key_plan(rule_set_count, &mut Rng::new(!seed)));
        let end_at = seconds * SECOND;
        let steady_phase = (seconds / 6).max(8) * SECOND;
        Self {
            seed,
            nodes: if rng.chance_per_mille(200) { 5 } else { 3 },
            regions: rng.index(3) + 1,
            region_latency: rng.between(5, 60) * MILLI,
            shards,
            edges: rng.index(4) + 2,
            clients: rng.index(3) + 1,
            index_by_key: index_by_key(&keys),
            shares: None,
            keys,
            rule_set_count,
            fault_kinds: fault_kinds(&mut rng),
            snapshot_every: *rng.pick(&[8, 30, 100, 300]),
            bounds: Bounds {
                keys_per_tenant_max: 60,
                keys_max: 100,
                replies_per_tenant_max: 4_000,
                retry_window: Nanos::from_secs(20),
                items_max: 16,
                leases_max: *rng.pick(&[40, 1_000]),
            },
            faults_end_at: end_at.saturating_sub(steady_phase + 12 * SECOND),
            recovered_at: end_at.saturating_sub(steady_phase + 3 * SECOND),
            traffic_ends_at: end_at.saturating_sub(3 * SECOND),
            end_at,
        }
    }

    /// Whether a kind of fault is enabled.
    #[must_use]
    pub(crate) fn has(&self, fault_kind: FaultKind) -> bool {
        self.fault_kinds.contains(&fault_kind)
    }

    /// The index of the counter whose caller stays within its limit. Those before it get random traffic.
    #[must_use]
    pub(crate) fn within_limit_key_index(&self) -> usize {
        self.keys.len() - 2
    }

    /// The counter at [`Self::within_limit_key_index`].
    #[must_use]
    pub(crate) fn within_limit_key(&self) -> &KeyPlan {
        &self.keys[self.within_limit_key_index()]
    }

    /// The index in [`Plan::keys`] of a key or one of its shares.
    #[must_use]
    pub(crate) fn index_of(&self, key: Key) -> Option<usize> {
        self.index_by_key.get(&key.high).copied()
    }
}

fn index_by_key(keys: &[KeyPlan]) -> BTreeMap<u64, usize> {
    keys.iter().map(|planned| planned.key.high).zip(0..).collect()
}

fn fault_kinds(rng: &mut Rng) -> BTreeSet<FaultKind> {
    let enabled_per_mille = match rng.below(16) {
        0 => 0,
        1 => 1_000,
        _ => rng.between(200, 700),
    };
    FaultKind::ALL.into_iter().filter(|_| rng.chance_per_mille(enabled_per_mille)).collect()
}

fn key_plan(index: u64, probe: bool, rule_set_count: usize, rng: &mut Rng) -> KeyPlan {
    let key = Key { high: rng.below(u64::MAX), low: rng.below(u64::MAX) & !0xff | index };
    let kind = if probe { 0 } else { rng.below(10) };
    let mut limits: Vec<Limit> = Vec::new();
    for _ in 0..rule_set_count {
        let n = rng.between(8, 40);
        let limit = match kind {
            0..=6 => Limit::new(
                Algorithm::TokenBucket { burst: if probe { n } else { rng.between(n / 2, 3 * n) } },
                n,
                Nanos::from_secs(1),
            ),
            7..=8 => Limit::new(Algorithm::FixedWindow(Window::Epoch), 4 * n, Nanos::from_secs(4)),
            _ => Limit::new(Algorithm::SlidingLog, 3 * n, Nanos::from_secs(3)),
        };
        limits.push(limit.unwrap_or_else(|_| unreachable!("numbers that limits can have")));
    }
    let requests_per_1000s = if probe { 0 } else { rng.between(1_000, 16_000) };
    KeyPlan::new(key, limits, requests_per_1000s)
}

/// A limit that no rule set changes, slow enough for lost usage to show after a failover. Sidecars lease some of them.
fn write_behind_key_plan(rule_set_count: usize, rng: &mut Rng) -> KeyPlan {
    let key = Key { high: rng.below(u64::MAX), low: rng.below(u64::MAX) };
    let algorithms =
        [Algorithm::TokenBucket { burst: 30 }, Algorithm::FixedWindow(Window::Epoch), Algorithm::SlidingLog];
    let limit = Limit::new(rng.pick(&algorithms).clone(), 30, Nanos::from_secs(rng.between(2, 6)));
    let requests_per_1000s = *rng.pick(&[0, 0, 0, 1_000]);
    KeyPlan::new(key, vec![limit.expect("a valid limit"); rule_set_count], requests_per_1000s)
}

/// A fast or slow limit that no rule set changes.
fn within_limit_key_plan(rule_set_count: usize, rng: &mut Rng) -> KeyPlan {
    let key = Key { high: rng.below(u64::MAX), low: rng.below(u64::MAX) | 0xff };
    let n = *rng.pick(&[5, 40, 100, 200]);
    let algorithms =
        [Algorithm::TokenBucket { burst: n }, Algorithm::FixedWindow(Window::Epoch), Algorithm::SlidingLog];
    let limit = Limit::new(rng.pick(&algorithms).clone(), n, Nanos::from_secs(*rng.pick(&[4, 900])));
    KeyPlan::new(key, vec![limit.expect("a valid limit"); rule_set_count], 0)
}
