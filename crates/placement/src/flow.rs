//! Bipartite matching of shards to nodes with capacities, by augmenting paths.

use std::collections::BTreeSet;

/// A partial assignment of shards to nodes, both by index.
#[derive(Debug)]
pub(crate) struct Matching {
    /// Nodes of each shard.
    pub assigned: Vec<BTreeSet<usize>>,
    /// The maximum number of shards on each node.
    pub cap: Vec<usize>,
    /// The zone of each node.
    pub zone: Vec<usize>,
    /// The maximum number of one shard's replicas in a zone.
    pub zone_cap: usize,
    /// The `(shard, node)` pairs that must not move.
    pub pinned: BTreeSet<(usize, usize)>,
    load: Vec<usize>,
}

impl Matching {
    pub(crate) fn new(
        assigned: Vec<BTreeSet<usize>>,
        cap: Vec<usize>,
        zone: Vec<usize>,
        zone_cap: usize,
    ) -> Self {
        let mut load = vec![0; cap.len()];
        for &node in assigned.iter().flatten() {
            load[node] += 1;
        }
        Self { assigned, cap, zone, zone_cap, pinned: BTreeSet::new(), load }
    }

    /// Assigns `shard` to one more of its `candidates` (best first), moving unpinned shards if necessary. Returns false
    /// and changes nothing if that is impossible.
    pub(crate) fn assign(&mut self, shard: usize, candidates: &[Vec<usize>]) -> bool {
        let mut tried = vec![false; self.cap.len()];
        self.augment(shard, candidates, &mut tried)
    }

    fn augment(&mut self, shard: usize, candidates: &[Vec<usize>], tried: &mut [bool]) -> bool {
        let fits: Vec<usize> = candidates[shard]
            .iter()
            .copied()
            .filter(|&node| !tried[node] && self.admits(shard, node))
            .collect();
        if let Some(&node) = fits.iter().find(|&&node| self.load[node] < self.cap[node]) {
            self.add_pair(shard, node);
            return true;
        }
        for node in fits {
            tried[node] = true;
            for other in self.movable(node) {
                // Assign before recursing, so that the zone counts as occupied if the path returns to this shard.
                self.remove_pair(other, node);
                self.add_pair(shard, node);
                if self.augment(other, candidates, tried) {
                    return true;
                }
                self.remove_pair(shard, node);
                self.add_pair(other, node);
            }
        }
        false
    }

    /// Whether the shard's own constraints allow this node, regardless of the node's capacity.
    fn admits(&self, shard: usize, node: usize) -> bool {
        let same_zone =
            self.assigned[shard].iter().filter(|&&holder| self.zone[holder] == self.zone[node]).count();
        !self.assigned[shard].contains(&node) && same_zone < self.zone_cap
    }

    fn movable(&self, node: usize) -> Vec<usize> {
        (0..self.assigned.len())
            .filter(|&shard| self.assigned[shard].contains(&node) && !self.pinned.contains(&(shard, node)))
            .collect()
    }

    pub(crate) fn load(&self, node: usize) -> usize {
        self.load[node]
    }

    pub(crate) fn add_pair(&mut self, shard: usize, node: usize) {
        if self.assigned[shard].insert(node) {
            self.load[node] += 1;
        }
    }

    pub(crate) fn remove_pair(&mut self, shard: usize, node: usize) {
        if self.assigned[shard].remove(&node) {
            self.load[node] -= 1;
        }
    }
}
