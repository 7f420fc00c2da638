//! Which new counters inherit from an old one. Pure.
//!
//! A shard does not know the rule of a counter. One without a share is therefore copied both as a global and as a regional
//! counter, if its domain has such rules. Nobody names the surplus copies, and they expire.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use leasehold_control::Control;
use leasehold_limit::rules::{SENT_TEXT, Scope, parse};
use leasehold_limit::{Ask, CommitMode, KeySecret, RegionShare, State};
use leasehold_model::{Key, ShardId, Stamp, TenantId};
use leasehold_placement::{ShardMap, Shards, ShareMap};
use leasehold_shard::LimitSpec;

/// A change of homes or of the share map.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) shards: Shards,
    old_shares: Option<ShareMap>,
    shares: ShareMap,
    /// The shards before and after, of each region whose shards change. None before: its counters were anywhere.
    moved: Vec<(Vec<ShardId>, Vec<ShardId>)>,
    divided: BTreeSet<TenantId>,
    regional: BTreeSet<TenantId>,
}

/// A stored counter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Counter {
    pub(super) spec: LimitSpec,
    pub(super) state: State,
    /// Units in `state` that are not inherited yet.
    pub(super) leased: u64,
}

/// A new counter, and the old ones that it inherits from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) spec: LimitSpec,
    sources: Vec<Arc<Counter>>,
}

/// By their keys.
pub(super) type Targets = BTreeMap<Key, Target>;

impl Change {
    /// From the state of `control` to the homes of `next`, with global limits divided.
    pub(super) fn new(control: &Control, next: &ShardMap) -> Option<Self> {
        let secret = KeySecret::new(control.cluster()?.secret);
        let domains =
            control.rules().values().filter_map(|rules| parse(SENT_TEXT, &rules.text, &secret).ok());
        let rules: Vec<_> = domains.flat_map(|domain| domain.rules).collect();
        let regions: BTreeSet<_> = next.shards.iter().filter_map(|shard| shard.home.as_deref()).collect();
        let homes = regions.into_iter().map(|region| (control.map().at_home(region), next.at_home(region)));
        Some(Self {
            shards: control.layout()?.shards,
            old_shares: control.share_map(),
            shares: ShareMap::of(next)?,
            moved: homes.filter(|(before, after)| before != after).collect(),
            divided: rules.iter().filter(|rule| rule.has_region_shares()).map(|rule| rule.tenant).collect(),
            regional: rules
                .iter()
                .filter(|rule| rule.scope == Scope::Region)
                .map(|rule| rule.tenant)
                .collect(),
        })
    }

    pub(super) fn regions(&self) -> u8 {
        self.shares.regions()
    }

    /// Adds the counter `key` to the sources of its targets.
    pub(super) fn add(&self, targets: &mut Targets, key: Key, counter: Counter) {
        let counter = Arc::new(counter);
        for (key, spec) in self.shares_of(key, &counter.spec).chain(self.regional_of(key, &counter.spec)) {
            let target =
                targets.entry(key).or_insert_with(|| Target { spec: spec.clone(), sources: Vec::new() });
            if target.spec.version < spec.version {
                target.spec = spec;
            }
            target.sources.push(Arc::clone(&counter));
        }
    }

    fn shares_of(&self, key: Key, spec: &LimitSpec) -> impl Iterator<Item = (Key, LimitSpec)> {
        let limit = &spec.limit;
        let is_source = match (limit.region_share(), &self.old_shares) {
            (Some(_), old) => old.as_ref().is_some_and(|old| old.holds(key)),
            (None, Some(old)) if limit.divides_among(old.regions()) => false,
            (None, _) => {
                self.divided.contains(&spec.tenant) && limit.commit_mode() != CommitMode::WriteThrough
            }
        };
        let shares =
            RegionShare::new(0, self.regions()).filter(|_| is_source).into_iter().flat_map(RegionShare::all);
        shares.filter_map(move |share| {
            let limit = limit.clone().with_region_share(share)?;
            Some((self.shares.key(key, share.region()), LimitSpec { limit, ..*spec }))
        })
    }

    fn regional_of(&self, key: Key, spec: &LimitSpec) -> impl Iterator<Item = (Key, LimitSpec)> {
        let may_be_regional = spec.limit.region_share().is_none() && self.regional.contains(&spec.tenant);
        let regions = self
            .moved
            .iter()
            .filter(move |(before, _)| may_be_regional && self.shards.place_among(key, before) == key);
        let keys = regions.map(move |(_, after)| self.shards.place_among(key, after));
        keys.filter(move |&moved| moved != key).map(|moved| (moved, spec.clone()))
    }
}

impl Target {
    /// The units that it inherits at `at`.
    pub(super) fn usage(&self, at: Stamp) -> u64 {
        let (mut of_shares, mut undivided) = (0_u64, 0);
        for Counter { spec: LimitSpec { limit, .. }, state, leased } in self.sources.iter().map(Arc::as_ref) {
            let used = limit
                .cap()
                .saturating_sub(limit.decide(state, at, Ask::PEEK).remaining)
                .saturating_sub(*leased);
            match limit.region_share() {
                Some(_) => of_shares = of_shares.saturating_add(used),
                // Further ones are surplus copies of the first.
                None => undivided = used.max(undivided),
            }
        }
        let used = of_shares.max(undivided);
        self.spec.limit.region_share().map_or(used, |share| share.part_of(used))
    }
}
