//! Computes the target shard map: balanced by weight, spread over zones, and with few moves.
//!
//! Each zone gets a quota of replicas, which is divided among its nodes (`quota`). A replica moves only if its node is
//! over quota or ineligible, or its shard has too many replicas in that zone. Missing replicas go to nodes in
//! rendezvous order (`score`), within the quotas (`flow`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use leasehold_model::{Epoch, NodeId, ShardId};

use crate::flow::Matching;
use crate::quota::{Recipient, apportion};
use crate::score::rendezvous_score;
use crate::{Member, Placement, ShardMap, Shards, implicit_home, leaders};

/// The shape of a cluster's map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    /// How many shards.
    pub shards: Shards,
    /// Replicas of each; fewer only while there are fewer eligible nodes.
    pub replicas: usize,
}

/// Why no map can be computed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LayoutError {
    /// No member is eligible.
    #[error("no member is active with a weight above 0: add a node or bring one back")]
    NoMembers,
    /// A replica count of zero.
    #[error("0 replicas: use an odd number, usually 3")]
    NoReplicas,
    /// A duplicate node id.
    #[error("node {0} is listed twice among the members")]
    Twice(NodeId),
}

/// The target map. If nothing needs to move it equals `before`, including the epoch.
///
/// A shard's home region is kept from `before`, and holds its replicas. Only those for which it has no eligible node are
/// placed elsewhere. Shards without a home stay in their [`implicit_home`] in the same way.
///
/// # Errors
/// [`LayoutError`].
pub fn assign(layout: &Layout, members: &[Member], before: &ShardMap) -> Result<ShardMap, LayoutError> {
    if layout.replicas == 0 {
        return Err(LayoutError::NoReplicas);
    }
    let mut sorted: Vec<&Member> = members.iter().collect();
    sorted.sort_by_key(|member| member.id);
    if let Some(pair) = sorted.windows(2).find(|pair| pair[0].id == pair[1].id) {
        return Err(LayoutError::Twice(pair[0].id));
    }
    let eligible: Vec<&Member> = sorted.into_iter().filter(|member| member.eligible()).collect();
    if eligible.is_empty() {
        return Err(LayoutError::NoMembers);
    }
    let mut after = before.clone();
    let count = usize::try_from(layout.shards.count()).expect("at most 1,024 shards");
    after.shards.resize(count, Placement::default());
    for (home, shards) in shards_by_home(&after) {
        let home = home.or_else(|| implicit_home(&after, members));
        let (at_home, elsewhere): (Vec<&Member>, Vec<_>) =
            eligible.iter().partition(|member| home.as_ref().is_none_or(|home| *home == member.region));
        let missing = layout.replicas.saturating_sub(at_home.len());
        if missing == 0 || elsewhere.is_empty() {
            place(&mut after, &shards, &at_home, layout.replicas);
            continue;
        }
        place(&mut after, &shards, &elsewhere, missing);
        for shard in shards {
            let replicas = &mut after.shards[index(shard)].replicas;
            replicas.extend(at_home.iter().map(|member| member.id));
            replicas.sort_unstable();
        }
    }
    let candidates: Vec<&Member> = eligible.into_iter().filter(|member| member.may_lead()).collect();
    leaders::balance_preferred_leaders(&mut after, &candidates, None);
    if after != *before {
        after.epoch = Epoch(before.epoch.0 + 1);
    }
    Ok(after)
}

pub(crate) fn shards_by_home(map: &ShardMap) -> BTreeMap<Option<Arc<str>>, Vec<ShardId>> {
    let mut pools: BTreeMap<_, Vec<ShardId>> = BTreeMap::new();
    for (shard, placement) in (0..).map(ShardId).zip(&map.shards) {
        pools.entry(placement.home.clone()).or_default().push(shard);
    }
    pools
}

pub(crate) fn index(shard: ShardId) -> usize {
    usize::try_from(shard.0).expect("at most 1,024 shards")
}

/// Assigns the replicas of `shards` to nodes in `pool`.
fn place(map: &mut ShardMap, shards: &[ShardId], pool: &[&Member], replicas: usize) {
    let replicas = replicas.min(pool.len());
    let zones: Vec<&str> =
        pool.iter().map(|member| &*member.zone).collect::<BTreeSet<_>>().into_iter().collect();
    let zone: Vec<usize> = pool
        .iter()
        .map(|member| zones.iter().position(|name| *name == &*member.zone).unwrap_or_default())
        .collect();
    let held: Vec<BTreeSet<usize>> = shards.iter().map(|shard| held(map, *shard, pool)).collect();
    let caps = quotas(shards.len(), replicas, pool, &zone, zones.len(), &held);
    let order: Vec<Vec<usize>> = shards.iter().map(|shard| preference(*shard, pool)).collect();
    let mut matching = Matching::new(held, caps, zone, replicas.div_ceil(zones.len()));
    remove_excess_replicas(&mut matching, &order);
    add_missing_replicas(&mut matching, &order, replicas);
    for (row, shard) in shards.iter().enumerate() {
        map.shards[index(*shard)].replicas =
            matching.assigned[row].iter().map(|&node| pool[node].id).collect();
    }
}

/// The candidate nodes (`pool`) that hold the shard now.
fn held(map: &ShardMap, shard: ShardId, pool: &[&Member]) -> BTreeSet<usize> {
    let replicas = &map.shards[index(shard)].replicas;
    (0..pool.len()).filter(|&node| replicas.contains(&pool[node].id)).collect()
}

/// The pool in the shard's rendezvous order, best first.
fn preference(shard: ShardId, pool: &[&Member]) -> Vec<usize> {
    let mut order: Vec<usize> = (0..pool.len()).collect();
    order.sort_by_key(|&node| std::cmp::Reverse(rendezvous_score(shard, pool[node].id)));
    order
}

/// Each node's replica quota. Zones are apportioned first, so that balance never overrides zone spread.
fn quotas(
    shards: usize,
    replicas: usize,
    pool: &[&Member],
    zone: &[usize],
    zones: usize,
    held: &[BTreeSet<usize>],
) -> Vec<usize> {
    let load = |node: usize| held.iter().filter(|assigned| assigned.contains(&node)).count();
    let recipient = |nodes: &[usize], max: usize| Recipient {
        weight: nodes.iter().map(|&node| u64::from(pool[node].weight)).sum(),
        max,
        current_count: nodes.iter().map(|&node| load(node)).sum(),
        tie_breaker: nodes
            .iter()
            .map(|&node| rendezvous_score(ShardId(u32::MAX), pool[node].id))
            .fold(0, u64::wrapping_add),
    };
    let within = |z: usize| (0..pool.len()).filter(|&node| zone[node] == z).collect::<Vec<_>>();
    let by_zone: Vec<Vec<usize>> = (0..zones).map(within).collect();
    let per_shard_max = |nodes: &[usize]| replicas.div_ceil(zones).min(nodes.len());
    let recipients: Vec<Recipient> =
        by_zone.iter().map(|nodes| recipient(nodes, shards * per_shard_max(nodes))).collect();
    let mut caps = vec![0; pool.len()];
    for (nodes, quota) in by_zone.iter().zip(apportion(shards * replicas, &recipients)) {
        let recipients: Vec<Recipient> = nodes.iter().map(|&node| recipient(&[node], shards)).collect();
        for (&node, cap) in nodes.iter().zip(apportion(quota, &recipients)) {
            caps[node] = cap;
        }
    }
    caps
}

/// Removes replicas beyond a zone's limit, then those beyond a node's quota, least preferred first.
fn remove_excess_replicas(matching: &mut Matching, order: &[Vec<usize>]) {
    for (shard, preferred) in order.iter().enumerate() {
        for &node in preferred.iter().rev() {
            let zone = matching.zone[node];
            let in_zone =
                matching.assigned[shard].iter().filter(|&&holder| matching.zone[holder] == zone).count();
            if in_zone > matching.zone_cap {
                matching.remove_pair(shard, node);
            }
        }
    }
    for node in 0..matching.cap.len() {
        let mut shards: Vec<usize> =
            (0..order.len()).filter(|&shard| matching.assigned[shard].contains(&node)).collect();
        let rank = |shard: usize| order[shard].iter().position(|&other| other == node);
        // Full shards first: one that lacks a replica already should not lose another in the same step.
        shards.sort_by_key(|&shard| std::cmp::Reverse((matching.assigned[shard].len(), rank(shard))));
        for shard in shards {
            if matching.load(node) <= matching.cap[node] {
                break;
            }
            matching.remove_pair(shard, node);
        }
    }
}

/// Adds missing replicas, relaxing constraints as needed: first move other replicas, then ignore zones, then ignore
/// quotas.
fn add_missing_replicas(matching: &mut Matching, order: &[Vec<usize>], replicas: usize) {
    matching.pinned = matching
        .assigned
        .iter()
        .enumerate()
        .flat_map(|(shard, assigned)| assigned.iter().map(move |&node| (shard, node)))
        .collect();
    for relax in 0..4 {
        match relax {
            0 => {}
            1 => matching.pinned.clear(),
            2 => matching.zone_cap = replicas,
            _ => matching.cap.fill(order.len()),
        }
        for shard in 0..order.len() {
            while matching.assigned[shard].len() < replicas && matching.assign(shard, order) {}
        }
    }
}

#[cfg(test)]
mod tests;
