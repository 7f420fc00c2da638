//! The shard map: which nodes hold which shard, under an epoch.

use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_model::{Epoch, Key, NodeId, ShardId};

/// How many shards a cluster has: a power of two, fixed at its creation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shards(u32);

/// An invalid shard count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0} shards: use a power of two from 1 to {max}", max = Shards::MAX)]
pub struct ShardsError(u32);

impl Shards {
    /// Beyond this a node of a small cluster would run more Raft groups than its disk can commit for.
    pub const MAX: u32 = 1_024;

    /// `count` shards.
    ///
    /// # Errors
    /// [`ShardsError`] when `count` is no power of two or beyond [`Shards::MAX`].
    pub const fn new(count: u32) -> Result<Self, ShardsError> {
        if count.is_power_of_two() && count <= Self::MAX { Ok(Self(count)) } else { Err(ShardsError(count)) }
    }

    /// How many.
    #[must_use]
    pub const fn count(self) -> u32 {
        self.0
    }

    /// The shard that owns `key`.
    ///
    /// It is chosen by the key's low bits. A shard's table orders keys by their high bits, which therefore
    /// stay uniform within the shard.
    #[must_use]
    #[expect(clippy::cast_possible_truncation, reason = "masked to at most ten bits")]
    pub const fn of(self, key: Key) -> ShardId {
        ShardId((key.low & (self.0 as u64 - 1)) as u32)
    }

    /// Moves `key` to `shard` by replacing its shard bits.
    #[must_use]
    pub const fn place(self, key: Key, shard: ShardId) -> Key {
        let mask = self.0 as u64 - 1;
        Key { high: key.high, low: (key.low & !mask) | (shard.0 as u64 & mask) }
    }

    /// Moves `key` to one of `shards`, chosen by the key. Returns it unchanged if there are none.
    #[must_use]
    pub fn place_among(self, key: Key, shards: &[ShardId]) -> Key {
        // Choose by bits that `place` preserves, so that the result is stable.
        let choice = usize::try_from(key.low >> 32).ok().and_then(|bits| bits.checked_rem(shards.len()));
        choice.map_or(key, |choice| self.place(key, shards[choice]))
    }

    /// All of them, ascending.
    pub fn iter(self) -> impl Iterator<Item = ShardId> {
        (0..self.0).map(ShardId)
    }
}

/// Where one shard lives.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// The region that its replicas should be in; `None` = anywhere.
    pub home: Option<Arc<str>>,
    /// Distinct nodes, ascending.
    pub replicas: Vec<NodeId>,
    /// The preferred leader, which spreads leaders evenly. Raft decides the actual one.
    pub leader: Option<NodeId>,
}

/// Which nodes hold which shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardMap {
    /// The map's version, incremented by each change.
    pub epoch: Epoch,
    /// The placements, indexed by shard.
    pub shards: Vec<Placement>,
}

impl ShardMap {
    /// Replicas that each node holds; nodes that hold none are absent.
    #[must_use]
    pub fn loads(&self) -> BTreeMap<NodeId, usize> {
        let mut loads = BTreeMap::new();
        for node in self.shards.iter().flat_map(|placement| &placement.replicas) {
            *loads.entry(*node).or_default() += 1;
        }
        loads
    }

    /// The shards whose home is `region`, ascending.
    #[must_use]
    pub fn at_home(&self, region: &str) -> Vec<ShardId> {
        let shards = (0..).map(ShardId).zip(&self.shards);
        shards
            .filter(|(_, placement)| placement.home.as_deref() == Some(region))
            .map(|(shard, _)| shard)
            .collect()
    }

    /// Whether every shard has the same home in both.
    #[must_use]
    pub fn has_homes_of(&self, other: &Self) -> bool {
        self.shards.iter().map(|shard| &shard.home).eq(other.shards.iter().map(|shard| &shard.home))
    }

    /// The number of replicas that are in this map and not in `before`: what a change has to move.
    #[must_use]
    pub fn moved_since(&self, before: &Self) -> usize {
        let none = Placement::default();
        self.shards
            .iter()
            .enumerate()
            .map(|(shard, placement)| {
                let old = before.shards.get(shard).unwrap_or(&none);
                placement.replicas.iter().filter(|node| !old.replicas.contains(node)).count()
            })
            .sum()
    }
}
