//! Maps the keys of old counters (*sources*) to those of the new ones that inherit their usage (*targets*) when regions
//! change. Pure.
//!
//! A shard does not know the rule of a counter. A counter without a region share is therefore copied both as a global and
//! as a regional counter. Shares and regional counters are made only if its domain has such rules. Replicated copies are
//! always made, because a limit that Envoy sends with a request is global in any domain. Surplus ones are never used,
//! and expire.

use std::collections::BTreeSet;
use std::sync::Arc;

use leasehold_control::Control;
use leasehold_limit::rules::{Scope, UPLOADED_FILE_NAME, parse};
use leasehold_limit::{CommitMode, Consistency, KeySecret, RegionCopy, RegionShare};
use leasehold_model::{Key, ShardId, TenantId};
use leasehold_placement::{ShardMap, Shards, ShareMap};
use leasehold_shard::LimitSpec;

use super::usage::{Counter, Target, Targets};

/// A change of the shards' home regions, or of how global limits are spread over regions.
#[derive(Debug)]
pub(super) struct Migration {
    pub(super) shards: Shards,
    old_shares: Option<ShareMap>,
    shares: ShareMap,
    /// Any node can raise the feature level, so another may be writing the same copies.
    raises_level: bool,
    /// The old and new shards of each region whose shards change. If there are no old ones, its counters could be on any
    /// shard.
    moved: Vec<(Vec<ShardId>, Vec<ShardId>)>,
    tenants_with_shares: BTreeSet<TenantId>,
    tenants_with_regional_rules: BTreeSet<TenantId>,
}

impl Migration {
    /// The change from the state of `control` to the home regions of `next`, at feature level `level`.
    pub(super) fn new(control: &Control, next: &ShardMap, level: u32) -> Option<Self> {
        let secret = KeySecret::new(control.cluster()?.secret);
        let domains =
            control.rules().values().filter_map(|rules| parse(UPLOADED_FILE_NAME, &rules.text, &secret).ok());
        let rules: Vec<_> = domains.flat_map(|domain| domain.rules).collect();
        let regions: BTreeSet<_> = next.shards.iter().filter_map(|shard| shard.home.as_deref()).collect();
        let homes = regions.into_iter().map(|region| (control.map().at_home(region), next.at_home(region)));
        Some(Self {
            shards: control.layout()?.shards,
            old_shares: control.share_map(),
            shares: Control::share_map_at(level, next)?,
            raises_level: level != control.feature_level(),
            moved: homes.filter(|(before, after)| before != after).collect(),
            tenants_with_shares: rules
                .iter()
                .filter(|rule| rule.has_region_shares())
                .map(|rule| rule.tenant)
                .collect(),
            tenants_with_regional_rules: rules
                .iter()
                .filter(|rule| rule.scope == Scope::Region)
                .map(|rule| rule.tenant)
                .collect(),
        })
    }

    pub(super) const fn is_replicated(&self) -> bool {
        self.shares.is_replicated()
    }

    pub(super) fn regions(&self) -> u8 {
        self.shares.regions()
    }

    /// Whether the counter is left over from a failed attempt, or an earlier time with the same home regions. Those give
    /// the same keys, so the migration would put it back into use.
    pub(super) fn is_stale_copy_at_new_key(&self, key: Key, spec: &LimitSpec) -> bool {
        is_share_or_copy(spec)
            && self.is_replicated()
            && !self.raises_level
            && self.shares.holds(key)
            && self.old_shares.as_ref().is_none_or(|old| !old.holds(key))
    }

    /// Whether no other node has changed the homes since.
    pub(super) fn is_before_switch(&self, control: &Control) -> bool {
        control.share_map() == self.old_shares
    }

    /// Adds a counter to the sources of its targets.
    pub(super) fn add(&self, targets: &mut Targets, counter: &Arc<Counter>) {
        let key = counter.key;
        for (key, spec) in self
            .copies_of(key, &counter.spec)
            .chain(self.shares_of(key, &counter.spec))
            .chain(self.regional_of(key, &counter.spec))
        {
            let target = targets.entry(key).or_insert_with(|| Target::new(spec.clone()));
            if target.spec.version < spec.version {
                target.spec = spec;
            }
            target.sources.push(Arc::clone(counter));
        }
    }

    fn copies_of(&self, key: Key, spec: &LimitSpec) -> impl Iterator<Item = (Key, LimitSpec)> {
        let is_source = match &self.old_shares {
            Some(old) if old.is_replicated() || is_share_or_copy(spec) => old.holds(key),
            Some(_) | None => !is_share_or_copy(spec),
        };
        // The consistency mode need not be exact here, because each request carries its own.
        let consistency = spec.limit.region_copy().map_or(Consistency::Eventual, RegionCopy::consistency);
        (0..self.regions()).filter(move |_| is_source && self.shares.is_replicated()).filter_map(
            move |region| {
                let limit = spec.limit.clone().with_region_copy(RegionCopy::new(
                    region,
                    self.regions(),
                    consistency,
                )?);
                Some((self.shares.key(key, region), LimitSpec { limit, ..*spec }))
            },
        )
    }

    fn shares_of(&self, key: Key, spec: &LimitSpec) -> impl Iterator<Item = (Key, LimitSpec)> {
        let limit = &spec.limit;
        let is_source = match (is_share_or_copy(spec), &self.old_shares) {
            _ if self.shares.is_replicated() => false,
            (true, old) => old.as_ref().is_some_and(|old| old.holds(key)),
            (false, Some(old)) if limit.divides_among(old.regions()) => false,
            (false, _) => {
                self.tenants_with_shares.contains(&spec.tenant)
                    && limit.commit_mode() != CommitMode::WriteThrough
            }
        };
        let shares =
            RegionShare::new(0, self.regions()).filter(|_| is_source).into_iter().flat_map(RegionShare::all);
        shares.filter_map(move |share| {
            let limit = limit.clone().with_region_share(share)?;
            Some((self.shares.key(key, share.region()), LimitSpec { limit, ..*spec }))
        })
    }

    /// The new keys of a counter with `scope: region`. Its key is rewritten to fall on one of its region's
    /// shards, so it may belong to any region whose old shards leave the key unchanged.
    fn regional_of(&self, key: Key, spec: &LimitSpec) -> impl Iterator<Item = (Key, LimitSpec)> {
        let may_be_regional =
            !is_share_or_copy(spec) && self.tenants_with_regional_rules.contains(&spec.tenant);
        let regions = self
            .moved
            .iter()
            .filter(move |(before, _)| may_be_regional && self.shards.place_among(key, before) == key);
        let keys = regions.map(move |(_, after)| self.shards.place_among(key, after));
        keys.filter(move |&moved| moved != key).map(|moved| (moved, spec.clone()))
    }
}

/// Whether the counter is a region's share or copy of a global one.
const fn is_share_or_copy(spec: &LimitSpec) -> bool {
    spec.limit.region_share().is_some() || spec.limit.region_copy().is_some()
}

#[cfg(test)]
mod tests {
    use leasehold_limit::Algorithm;

    use super::*;
    use crate::rehome::usage::tests::counter;

    #[test]
    fn a_copy_at_a_new_key_is_stale_unless_another_node_may_be_writing_it() {
        let divided = ShareMap::new(&[0, 0, 1, 1]).unwrap();
        let (shares, other_homes) = (divided.clone().replicated(), ShareMap::new(&[0, 1, 2, 2]).unwrap());
        let mut spec = counter(&Algorithm::SlidingLog, 5, &[]).spec.clone();
        spec.limit = spec.limit.with_region_copy(RegionCopy::new(0, 2, Consistency::Eventual).unwrap());
        for (old_shares, raises_level, is_stale) in [
            (None, false, true),
            (Some(other_homes.replicated()), false, true),
            (Some(shares.clone()), false, false),
            (Some(divided), true, false),
        ] {
            let migration = Migration {
                shards: Shards::new(4).unwrap(),
                old_shares,
                shares: shares.clone(),
                raises_level,
                moved: Vec::new(),
                tenants_with_shares: BTreeSet::new(),
                tenants_with_regional_rules: BTreeSet::new(),
            };
            let found = migration.is_stale_copy_at_new_key(shares.key(Key::MIN, 0), &spec);
            assert_eq!(found, is_stale, "{migration:?}");
        }
    }
}
