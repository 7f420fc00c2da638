//! What a seed decides before anything happens: how large the world is, its limits, and which kinds of faults it has.
//!
//! Invariant: a world without faults is as likely as one with all of them, so that what goes wrong by itself shows too.

mod regional;

use std::collections::{BTreeMap, BTreeSet};

use leasehold_limit::{Algorithm, Limit, Window};
use leasehold_model::{Key, Nanos, TenantId};
use leasehold_placement::{Shards, ShareMap};
use leasehold_shard::Bounds;

use crate::chance::Chance;
use crate::clocks::{MILLI, SECOND, Time};

/// A kind of fault that a world has or doesn't have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Class {
    /// Messages get lost.
    Loss,
    /// Messages come twice.
    Duplication,
    /// Messages overtake each other.
    Reordering,
    /// Ways are cut, both ways or one.
    Cuts,
    /// What is sent waits, and comes all at once.
    Clogs,
    /// A node's process is killed, with what its disk hasn't synced.
    Crashes,
    /// All nodes' at once.
    Outages,
    /// Writes are torn by crashes.
    TornWrites,
    /// Disks are full for a while.
    FullDisks,
    /// Disks are slow for a while.
    SlowDisks,
    /// Edges are killed.
    EdgeDeaths,
    /// Machines are suspended: boot-time goes on, nothing else does.
    Suspends,
    /// Wall clocks are set.
    WallSteps,
    /// Clocks run up to one part in a thousand too fast or too slow.
    Drift,
    /// An edge's clocks run slower than is allowed for.
    BrokenClocks,
    /// Rules change.
    Rules,
    /// The shard map changes, and leaders hand over.
    Moves,
    /// Somebody asks for ever new keys.
    Flood,
}

impl Class {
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

/// A counter that is asked for.
#[derive(Clone, Debug)]
pub(crate) struct KeyPlan {
    /// Its name.
    pub(crate) key: Key,
    /// Its numbers by rule set.
    pub(crate) limits: Vec<Limit>,
    /// Requests a second for it at each edge, in thousandths.
    pub(crate) milli_rate: u64,
    /// The only edge that it is requested at, if not all.
    pub(crate) edge: Option<usize>,
    /// Whether each region counts a share of it.
    pub(crate) is_shared: bool,
}

impl KeyPlan {
    /// A counter with one owner, which every edge requests.
    const fn new(key: Key, limits: Vec<Limit>, milli_rate: u64) -> Self {
        Self { key, limits, milli_rate, edge: None, is_shared: false }
    }
}

/// See the module.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// What it was made from.
    pub(crate) seed: u64,
    /// Nodes.
    pub(crate) nodes: usize,
    /// Regions; node `n` and edge `n` are in region `n % regions`.
    pub(crate) regions: usize,
    /// Way between regions, one way.
    pub(crate) far: Time,
    /// Shards.
    pub(crate) shards: Shards,
    /// Edges.
    pub(crate) edges: usize,
    /// Clients that ask nodes.
    pub(crate) clients: usize,
    /// Counters. The last one is asked for by clients only: what it admits shows whether refilling is whole.
    pub(crate) keys: Vec<KeyPlan>,
    /// Positions in `keys`, by the half of the key that all its shares have in common.
    places: BTreeMap<u64, usize>,
    /// Where shares are, if every region holds shards.
    pub(crate) shares: Option<ShareMap>,
    /// Rule sets there are.
    pub(crate) rule_sets: usize,
    /// Kinds of faults.
    pub(crate) classes: BTreeSet<Class>,
    /// A snapshot is taken every so many entries.
    pub(crate) snapshot_every: u64,
    /// What a shard may hold.
    pub(crate) bounds: Bounds,
    /// From here on there are no faults.
    pub(crate) heal_at: Time,
    /// From here on everything must be served.
    pub(crate) calm_at: Time,
    /// From here on nobody asks for anything.
    pub(crate) quiet_at: Time,
    /// The end.
    pub(crate) end_at: Time,
}

/// The first counters of a plan are those that checks without an id use.
pub(crate) const WRITE_BEHIND_KEYS: usize = 16;
/// One seed in this many is a [regional](Plan::regional) world.
const REGIONAL_EVERY: u64 = 8;
/// The tenant of the keys that are asked for.
pub(crate) const TENANT: TenantId = TenantId(1);
/// The tenant whose keys a flood makes up.
pub(crate) const FLOODED: TenantId = TenantId(2);

impl Plan {
    /// The world of a seed, `seconds` long.
    #[must_use]
    pub(crate) fn new(seed: u64, seconds: u64) -> Self {
        let plan = Self::small(seed, seconds);
        if seed % REGIONAL_EVERY == 5 { plan.regional() } else { plan }
    }

    /// Three or five nodes, and counters with one owner.
    fn small(seed: u64, seconds: u64) -> Self {
        let mut chance = Chance::new(seed ^ 0x706c_616e);
        let shards =
            Shards::new(*chance.pick(&[1, 2, 2, 4])).unwrap_or_else(|_| unreachable!("powers of two"));
        let rule_sets = 6;
        let count = chance.within(4, 8);
        let keys = (0..count).map(|place| key_plan(place, place + 1 == count, rule_sets, &mut chance));
        let mut keys: Vec<_> = keys.collect();
        keys.splice(..0, (0..WRITE_BEHIND_KEYS).map(|_| write_behind_key_plan(rule_sets, &mut chance)));
        keys.insert(keys.len() - 1, legal_key_plan(rule_sets, &mut Chance::new(!seed)));
        let end_at = seconds * SECOND;
        let calm = (seconds / 6).max(8) * SECOND;
        Self {
            seed,
            nodes: if chance.per_mille(200) { 5 } else { 3 },
            regions: chance.place(3) + 1,
            far: chance.within(5, 60) * MILLI,
            shards,
            edges: chance.place(4) + 2,
            clients: chance.place(3) + 1,
            places: places(&keys),
            shares: None,
            keys,
            rule_sets,
            classes: classes(&mut chance),
            snapshot_every: *chance.pick(&[8, 30, 100, 300]),
            bounds: Bounds {
                keys_per_tenant_max: 60,
                keys_max: 100,
                replies_per_tenant_max: 4_000,
                retry_window: Nanos::from_secs(20),
                items_max: 16,
                leases_max: *chance.pick(&[40, 1_000]),
            },
            heal_at: end_at.saturating_sub(calm + 12 * SECOND),
            calm_at: end_at.saturating_sub(calm + 3 * SECOND),
            quiet_at: end_at.saturating_sub(3 * SECOND),
            end_at,
        }
    }

    /// Whether it has a kind of fault.
    #[must_use]
    pub(crate) fn has(&self, class: Class) -> bool {
        self.classes.contains(&class)
    }

    /// The place of the counter whose caller stays within its limit. Those before it get random traffic.
    #[must_use]
    pub(crate) fn legal_place(&self) -> usize {
        self.keys.len() - 2
    }

    /// That counter.
    #[must_use]
    pub(crate) fn legal(&self) -> &KeyPlan {
        &self.keys[self.legal_place()]
    }

    /// The place in [`Plan::keys`] of a key or one of its shares.
    #[must_use]
    pub(crate) fn place_of(&self, key: Key) -> Option<usize> {
        self.places.get(&key.high).copied()
    }
}

fn places(keys: &[KeyPlan]) -> BTreeMap<u64, usize> {
    keys.iter().map(|planned| planned.key.high).zip(0..).collect()
}

fn classes(chance: &mut Chance) -> BTreeSet<Class> {
    let often = match chance.below(16) {
        0 => 0,
        1 => 1_000,
        _ => chance.within(200, 700),
    };
    Class::ALL.into_iter().filter(|_| chance.per_mille(often)).collect()
}

fn key_plan(place: u64, probe: bool, rule_sets: usize, chance: &mut Chance) -> KeyPlan {
    let key = Key { high: chance.below(u64::MAX), low: chance.below(u64::MAX) & !0xff | place };
    let kind = if probe { 0 } else { chance.below(10) };
    let mut limits: Vec<Limit> = Vec::new();
    for _ in 0..rule_sets {
        let n = chance.within(8, 40);
        let limit = match kind {
            0..=6 => Limit::new(
                Algorithm::TokenBucket { burst: if probe { n } else { chance.within(n / 2, 3 * n) } },
                n,
                Nanos::from_secs(1),
            ),
            7..=8 => Limit::new(Algorithm::FixedWindow(Window::Epoch), 4 * n, Nanos::from_secs(4)),
            _ => Limit::new(Algorithm::SlidingLog, 3 * n, Nanos::from_secs(3)),
        };
        limits.push(limit.unwrap_or_else(|_| unreachable!("numbers that limits can have")));
    }
    let milli_rate = if probe { 0 } else { chance.within(1_000, 16_000) };
    KeyPlan::new(key, limits, milli_rate)
}

/// A limit that no rule set changes, slow enough for lost usage to show after a failover. Edges lease some of them.
fn write_behind_key_plan(rule_sets: usize, chance: &mut Chance) -> KeyPlan {
    let key = Key { high: chance.below(u64::MAX), low: chance.below(u64::MAX) };
    let algorithms =
        [Algorithm::TokenBucket { burst: 30 }, Algorithm::FixedWindow(Window::Epoch), Algorithm::SlidingLog];
    let limit = Limit::new(chance.pick(&algorithms).clone(), 30, Nanos::from_secs(chance.within(2, 6)));
    let milli_rate = *chance.pick(&[0, 0, 0, 1_000]);
    KeyPlan::new(key, vec![limit.expect("a valid limit"); rule_sets], milli_rate)
}

/// A fast or slow limit that no rule set changes.
fn legal_key_plan(rule_sets: usize, chance: &mut Chance) -> KeyPlan {
    let key = Key { high: chance.below(u64::MAX), low: chance.below(u64::MAX) | 0xff };
    let n = *chance.pick(&[5, 40, 100, 200]);
    let algorithms =
        [Algorithm::TokenBucket { burst: n }, Algorithm::FixedWindow(Window::Epoch), Algorithm::SlidingLog];
    let limit = Limit::new(chance.pick(&algorithms).clone(), n, Nanos::from_secs(*chance.pick(&[4, 900])));
    KeyPlan::new(key, vec![limit.expect("a valid limit"); rule_sets], 0)
}
