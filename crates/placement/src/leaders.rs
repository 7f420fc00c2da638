//! Which replica should lead each shard, so that leaders are spread by weight and few leaders change.

use std::collections::BTreeSet;

use leasehold_model::{NodeId, ShardId};

use crate::assign::{index, shards_by_home};
use crate::flow::Matching;
use crate::quota::{Recipient, apportion};
use crate::score::rendezvous_score;
use crate::{Member, Placement, ShardMap};

/// Sets every shard's preferred leader among the replicas whose nodes may lead, as `members` says. Those in its home region
/// come first.
pub fn prefer_leaders(map: &mut ShardMap, members: &[Member]) {
    let candidates: Vec<&Member> = members.iter().filter(|member| member.may_lead()).collect();
    balance_preferred_leaders(map, &candidates, None);
}

/// Sets one shard's preferred leader and rebalances the others, so that the next rebalance does not undo it. It still
/// may if there are fewer shards than nodes. Returns false if `to` has no replica of the shard, may not lead, or is
/// outside a home region that can lead.
pub fn prefer_leader(map: &mut ShardMap, members: &[Member], shard: ShardId, to: NodeId) -> bool {
    let candidates: Vec<&Member> = members.iter().filter(|member| member.may_lead()).collect();
    let Some(index) = usize::try_from(shard.0).ok().filter(|index| *index < map.shards.len()) else {
        return false;
    };
    let placement = &mut map.shards[index];
    if !possible_leaders(placement, &candidates).iter().any(|&node| candidates[node].id == to) {
        return false;
    }
    placement.leader = Some(to);
    balance_preferred_leaders(map, &candidates, Some(shard));
    true
}

/// Indexes into `eligible`: the replicas in the shard's home region, or else all.
fn possible_leaders(placement: &Placement, eligible: &[&Member]) -> Vec<usize> {
    let (at_home, elsewhere): (Vec<_>, Vec<_>) = (0..eligible.len())
        .filter(|&node| placement.replicas.contains(&eligible[node].id))
        .partition(|&node| placement.home.as_ref() == Some(&eligible[node].region));
    if at_home.is_empty() { elsewhere } else { at_home }
}

/// Balances each home region separately, because its nodes can lead only its own shards. The leader of shard `pinned` is
/// not changed.
pub(crate) fn balance_preferred_leaders(map: &mut ShardMap, eligible: &[&Member], pinned: Option<ShardId>) {
    for shards in shards_by_home(map).into_values() {
        let pinned = shards.iter().position(|shard| Some(*shard) == pinned);
        balance_shards(map, &shards, eligible, pinned);
    }
}

/// `pinned` is an index into `shards`.
fn balance_shards(map: &mut ShardMap, shards: &[ShardId], eligible: &[&Member], pinned: Option<usize>) {
    let order: Vec<Vec<usize>> = shards
        .iter()
        .map(|&shard| {
            let mut order = possible_leaders(&map.shards[index(shard)], eligible);
            order.sort_by_key(|&node| std::cmp::Reverse(rendezvous_score(shard, eligible[node].id)));
            order
        })
        .collect();
    let current_leaders: Vec<BTreeSet<usize>> = shards
        .iter()
        .zip(&order)
        .map(|(&shard, order)| {
            let leader = map.shards[index(shard)].leader;
            order.iter().copied().filter(|&node| Some(eligible[node].id) == leader).collect()
        })
        .collect();
    let replica_count = |node: usize| order.iter().filter(|order| order.contains(&node)).count();
    let recipients: Vec<Recipient> = (0..eligible.len())
        .map(|node| Recipient {
            weight: u64::from(eligible[node].weight),
            max: replica_count(node),
            current_count: current_leaders.iter().filter(|assigned| assigned.contains(&node)).count(),
            tie_breaker: rendezvous_score(ShardId(u32::MAX), eligible[node].id),
        })
        .collect();
    let caps = apportion(order.iter().filter(|order| !order.is_empty()).count(), &recipients);
    // A bipartite matching of shards to nodes, with one leader per shard.
    let mut matching = Matching::new(current_leaders, caps, vec![0; eligible.len()], 1);
    matching.pinned = pinned
        .iter()
        .flat_map(|&shard| matching.assigned[shard].iter().map(move |&node| (shard, node)))
        .collect();
    for node in 0..eligible.len() {
        // Start from the last shard, because operators who move leaders start from the first.
        for shard in (0..order.len()).rev().filter(|shard| Some(*shard) != pinned) {
            if matching.load(node) > matching.cap[node] {
                matching.remove_pair(shard, node);
            }
        }
    }
    // If the replica placement makes the quotas infeasible, raise them until every shard has a leader.
    while !assign_leaders(&mut matching, &order) {
        matching.cap.iter_mut().for_each(|cap| *cap += 1);
    }
    for (&shard, assigned) in shards.iter().zip(&matching.assigned) {
        map.shards[index(shard)].leader = assigned.first().map(|&node| eligible[node].id);
    }
}

/// Assigns a leader to every shard that has a candidate. Returns whether that succeeded.
fn assign_leaders(matching: &mut Matching, order: &[Vec<usize>]) -> bool {
    (0..order.len()).fold(true, |all, shard| {
        all & (order[shard].is_empty()
            || !matching.assigned[shard].is_empty()
            || matching.assign(shard, order))
    })
}

#[cfg(test)]
mod tests;
