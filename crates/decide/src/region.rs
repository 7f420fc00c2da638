//! The region that a process decides in: it has its own counters of limits with `scope: region`, and its share of global ones.
//!
//! Invariant: a region's keys follow from a rule's, its name and the shards at home in it, so that its nodes and edges name
//! the same counters; two regions never name the same one. Where shards are is for others to know: the key says it.

use std::sync::Arc;

use leasehold_limit::rules::{Matched, Rule, Scope};
use leasehold_limit::{RegionShare, region_bits};
use leasehold_model::{Key, ShardId};
use leasehold_placement::{Shards, ShareMap};

/// One region, as its own nodes and edges see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Region {
    /// Xored to a key.
    bits: u128,
    /// `None`: nothing is at home in it, and its counters lie anywhere.
    homes: Option<Homes>,
    /// `None`: global limits are not divided.
    share_map: Option<ShareMap>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Homes {
    shards: Shards,
    /// Ascending, at least one.
    here: Arc<[ShardId]>,
}

impl Region {
    /// The region of this name in a cluster of so many shards, of which these are at home in it. `None`: without a name it is
    /// no region, and what counts by region counts as one there.
    #[must_use]
    pub fn new(name: &str, shards: u32, homes: impl IntoIterator<Item = ShardId>) -> Option<Self> {
        if name.is_empty() {
            return None;
        }
        let mut here: Vec<_> = homes.into_iter().filter(|shard| shard.0 < shards).collect();
        here.sort_unstable();
        here.dedup();
        let shards = Shards::new(shards).ok().filter(|_| !here.is_empty());
        let homes = shards.map(|shards| Homes { shards, here: here.into() });
        Some(Self { bits: region_bits(name), homes, share_map: None })
    }

    /// `region` in a cluster that may divide global limits. A process outside every region charges their shares too.
    #[must_use]
    pub fn with_shares(region: Option<Self>, share_map: Option<ShareMap>) -> Option<Self> {
        if share_map.is_none() {
            return region;
        }
        let (bits, homes) = region.map_or((0, None), |region| (region.bits, region.homes));
        Some(Self { bits, homes, share_map })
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

    /// The region's counter for what is `key` elsewhere.
    #[must_use]
    pub fn key(&self, key: Key) -> Key {
        let own = Key::from_u128(key.to_u128() ^ self.bits);
        self.homes.as_ref().map_or(own, |Homes { shards, here }| shards.place_among(own, here))
    }
}

/// The counter that a rule's `key` stands for in this region.
pub(crate) fn counter(region: Option<&Region>, rule: &Rule, key: Key) -> Key {
    match (rule.scope, region) {
        (Scope::Region, Some(region)) => region.key(key),
        (Scope::Region, None) | (Scope::Global, _) => key,
    }
}

/// The share of the counter `key` that a request is charged to, and its key. `None`: the limit is not divided.
///
/// A request with an id goes to the counter's home region, so that a retry finds its reply from anywhere. So does one from
/// a region without shards.
pub(crate) fn share(
    region: Option<&Region>,
    matched: &Matched,
    key: Key,
    has_id: bool,
) -> Option<(Key, RegionShare)> {
    let (region, map) = region.and_then(|region| Some((region, region.dividing(matched)?)))?;
    let own = region.homes.as_ref().filter(|_| !has_id).and_then(|homes| map.region_of(homes.here[0]));
    let index = own.unwrap_or_else(|| map.home(key));
    Some((map.key(key, index), RegionShare::new(index, map.regions())?))
}

/// The keys of all shares of the counter `key`. Empty if the limit is not divided.
pub(crate) fn shares(region: Option<&Region>, matched: &Matched, key: Key) -> Vec<Key> {
    region.and_then(|region| region.dividing(matched)).map_or_else(Vec::new, |map| map.keys(key).collect())
}

#[cfg(test)]
mod tests;
