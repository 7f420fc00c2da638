//! The region that a process decides in: it has its own counters of limits with `scope: region`, and its copies of global ones.
//!
//! Invariant: a regional key depends only on the rule's key, the region's name and its home shards. So all nodes and
//! sidecars of a region use the same counter, and two regions never share one. The key alone selects the shard.

use std::sync::Arc;

use leasehold_limit::rules::{Matched, Rule, Scope};
use leasehold_limit::{Consistency, Limit, RegionCopy, RegionShare, region_bits};
use leasehold_model::{Key, ShardId};
use leasehold_placement::{Shards, ShareMap};

/// A region, as its own nodes and sidecars see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Region {
    /// Xored to a key.
    name_hash: u128,
    /// The shards homed in this region. Without any, its counters may be on any shard.
    homes: Option<Homes>,
    /// `None`: global limits are not divided.
    share_map: Option<ShareMap>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Homes {
    shards: Shards,
    /// Ascending, at least one.
    home_shards: Arc<[ShardId]>,
}

impl Region {
    /// A region in a cluster of `shards` shards, of which `homes` are homed in it. Returns `None` for an empty name.
    #[must_use]
    pub fn new(name: &str, shards: u32, homes: impl IntoIterator<Item = ShardId>) -> Option<Self> {
        if name.is_empty() {
            return None;
        }
        let mut home_shards: Vec<_> = homes.into_iter().filter(|shard| shard.0 < shards).collect();
        home_shards.sort_unstable();
        home_shards.dedup();
        let shards = Shards::new(shards).ok().filter(|_| !home_shards.is_empty());
        let homes = shards.map(|shards| Homes { shards, home_shards: home_shards.into() });
        Some(Self { name_hash: region_bits(name), homes, share_map: None })
    }

    /// `region` in a cluster that may divide global limits. A process outside every region charges their shares too.
    #[must_use]
    pub fn with_shares(region: Option<Self>, share_map: Option<ShareMap>) -> Option<Self> {
        if share_map.is_none() {
            return region;
        }
        let (name_hash, homes) = region.map_or((0, None), |region| (region.name_hash, region.homes));
        Some(Self { name_hash, homes, share_map })
    }

    /// Where the shares of global limits are, if the cluster divides them.
    #[must_use]
    pub const fn share_map(&self) -> Option<&ShareMap> {
        self.share_map.as_ref()
    }

    /// The share map, if the matched limit is divided.
    fn dividing(&self, matched: &Matched) -> Option<&ShareMap> {
        self.share_map()
            .filter(|map| matched.rule.has_region_shares() && matched.limit.divides_among(map.regions()))
    }

    /// Maps a rule's key to this region's counter.
    #[must_use]
    pub fn key(&self, key: Key) -> Key {
        self.place_on_home_shards(Key::from_u128(key.to_u128() ^ self.name_hash))
    }

    /// A hash of its name.
    pub(crate) const fn id(&self) -> u32 {
        (self.name_hash >> 96) as u32
    }

    /// Moves a counter of this region to its current shards.
    pub(crate) fn place_on_home_shards(&self, own: Key) -> Key {
        self.homes.as_ref().map_or(own, |Homes { shards, home_shards }| shards.place_among(own, home_shards))
    }
}

/// Which region's copy of a counter a request goes to. A region without shards always uses the counter's
/// *home*, the one region that its key selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CopyChoice {
    LocalUnlessSingleOwner,
    Home,
    Local,
}

/// The counter that a rule's `key` stands for in this region.
pub(crate) fn key_in_rule_scope(region: Option<&Region>, rule: &Rule, key: Key) -> Key {
    match (rule.scope, region) {
        (Scope::Region, Some(region)) => region.key(key),
        (Scope::Region, None) | (Scope::Global, _) => key,
    }
}

/// Where the counter `key` of a global rule is charged from here: its key and limit in one region. `None`: it has one owner.
pub(crate) fn copy_or_share(
    region: Option<&Region>,
    matched: &Matched,
    key: Key,
    copy_choice: CopyChoice,
) -> Option<(Key, Limit)> {
    let limit_less_reserve = matched.owner();
    let (region, map, limit) = (region?, region?.share_map()?, Limit::clone(limit_less_reserve));
    // Whether every region decides requests, or only the counter's home (`SingleOwner`).
    let consistency = matched.rule.consistency(&limit)?;
    let is_local = copy_choice == CopyChoice::Local
        || (copy_choice == CopyChoice::LocalUnlessSingleOwner && consistency != Consistency::SingleOwner);
    let own = region.homes.as_ref().filter(|_| is_local);
    let index = own.and_then(|homes| map.region_of(homes.home_shards[0])).unwrap_or_else(|| map.home(key));
    let limit = if map.is_replicated() {
        limit.with_region_copy(RegionCopy::new(index, map.regions(), consistency)?)
    } else {
        limit.with_region_share(RegionShare::new(index, region.dividing(matched)?.regions())?)?
    };
    Some((map.key(key, index), limit))
}

/// Whether a request with an id goes to its counters' home regions, so that a retry finds its reply from anywhere. That is
/// needed with shares, or if a matched rule is decided by a single region. Otherwise regions replicate the reply.
pub(crate) fn id_needs_home_region<'a>(
    region: Option<&Region>,
    mut matches: impl Iterator<Item = &'a Matched>,
) -> bool {
    !region.and_then(Region::share_map).is_some_and(ShareMap::is_replicated)
        || matches.any(|matched| matched.rule.consistency(&matched.limit) == Some(Consistency::SingleOwner))
}

/// The keys that a reset of the counter `key` names. One copy passes it on to the others.
pub(crate) fn reset_keys(region: Option<&Region>, matched: &Matched, key: Key) -> Vec<Key> {
    match (
        copy_or_share(region, matched, key, CopyChoice::LocalUnlessSingleOwner),
        region.and_then(Region::share_map),
    ) {
        (Some((copy, _)), Some(map)) if map.is_replicated() => vec![copy],
        (Some(_), Some(map)) => std::iter::once(key).chain(map.keys(key)).collect(),
        _ => vec![key],
    }
}

#[cfg(test)]
mod tests;
