//! Assigns each shard a home region, initially and when regions are added or removed.
//!
//! Invariant: a region becomes a home only if it can hold all replicas of a shard, so its shards depend on no other
//! region.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::{Layout, LayoutError, Member, Placement, ShardMap, assign};

/// The initial map. Home regions are assigned round-robin among the regions with at least `replicas` eligible members.
/// With fewer than two named regions, shards have no home.
///
/// # Errors
/// [`LayoutError`].
pub fn first_map(layout: &Layout, members: &[Member]) -> Result<ShardMap, LayoutError> {
    let homes = homes(members, layout.replicas);
    let mut turns = homes.iter().cycle();
    let shards =
        layout.shards.iter().map(|_| Placement { home: turns.next().cloned(), ..Placement::default() });
    let before = ShardMap { shards: shards.collect(), ..ShardMap::default() };
    assign(layout, members, &before)
}

/// Rebalances home regions with as few changes as possible. `None` if none is needed.
///
/// A region stays a home until its last eligible member is gone, so that replacing a node moves no counter. A map without
/// homes gets them when a second region can hold a whole shard.
#[must_use]
pub fn rehome(map: &ShardMap, members: &[Member], replicas: usize) -> Option<ShardMap> {
    let old: BTreeSet<Arc<str>> = map.shards.iter().filter_map(|shard| shard.home.clone()).collect();
    let staying = old.iter().filter(|region| has_eligible_member(members, region));
    let coming = homes(members, replicas).into_iter().filter(|region| !old.contains(region));
    let regions: BTreeSet<_> =
        staying.cloned().chain(coming).take(map.shards.len().min(u8::MAX.into())).collect();
    if regions == old || regions.len() < if old.is_empty() { 2 } else { 1 } {
        return None;
    }
    let (each, extra) = (map.shards.len() / regions.len(), map.shards.len() % regions.len());
    let mut room: BTreeMap<_, _> = regions
        .into_iter()
        .enumerate()
        .map(|(index, region)| (region, each + usize::from(index < extra)))
        .collect();
    let mut next = map.clone();
    for shard in &mut next.shards {
        match shard.home.as_ref().and_then(|home| room.get_mut(home)).filter(|room| **room > 0) {
            Some(room) => *room -= 1,
            None => shard.home = None,
        }
    }
    let mut open = room.into_iter().flat_map(|(region, room)| std::iter::repeat_n(region, room));
    next.shards.iter_mut().filter(|shard| shard.home.is_none()).for_each(|shard| shard.home = open.next());
    Some(next)
}

/// `map`, in which the shards of regions without an eligible member have the homes that [`rehome`] will give them. Their
/// replicas go there first, because those regions' own keys come to depend on them.
#[must_use]
pub fn with_next_homes(map: &ShardMap, members: &[Member], replicas: usize) -> ShardMap {
    let mut moved = map.clone();
    for (shard, next) in
        moved.shards.iter_mut().zip(rehome(map, members, replicas).into_iter().flat_map(|next| next.shards))
    {
        if shard.home.as_ref().is_some_and(|home| !has_eligible_member(members, home)) {
            shard.home = next.home;
        }
    }
    moved
}

/// The named region that holds all replicas of the shards without a home. They stay in it, so that they do not come to
/// depend on nodes that join elsewhere.
#[must_use]
pub fn implicit_home(map: &ShardMap, members: &[Member]) -> Option<Arc<str>> {
    let holds = |member: &&Member| {
        map.shards.iter().any(|shard| shard.home.is_none() && shard.replicas.contains(&member.id))
    };
    let mut regions = members.iter().filter(holds).map(|member| &member.region);
    regions.next().filter(|first| !first.is_empty() && regions.all(|region| region == *first)).cloned()
}

fn has_eligible_member(members: &[Member], region: &str) -> bool {
    members.iter().any(|member| member.eligible() && *member.region == *region)
}

/// The regions that qualify as homes, sorted by name.
fn homes(members: &[Member], replicas: usize) -> Vec<Arc<str>> {
    let mut regions: BTreeMap<&Arc<str>, usize> = BTreeMap::new();
    for member in members.iter().filter(|member| !member.region.is_empty()) {
        *regions.entry(&member.region).or_default() += usize::from(member.eligible());
    }
    if regions.len() < 2 {
        return Vec::new();
    }
    let large = regions.into_iter().filter(|(_, nodes)| *nodes >= replicas);
    large.map(|(region, _)| Arc::clone(region)).collect()
}

#[cfg(test)]
mod tests;
