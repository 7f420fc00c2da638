//! Depth-first search over all reachable states of the model, visiting each once.

use std::collections::HashSet;

use super::world::{Action, Setup, World};

#[derive(Debug)]
pub(super) struct SearchResult {
    pub(super) worlds: usize,
    /// The actions that lead to a violated invariant, and its description.
    pub(super) violation: Option<(Vec<Action>, String)>,
    /// Whether the search stopped at `worlds_max`.
    pub(super) is_truncated: bool,
}

/// Visits every world, which here is one state of the model. Stops at a violation, or after `worlds_max`.
pub(super) fn search(setup: &Setup, worlds_max: usize) -> SearchResult {
    let mut search = Search { seen: HashSet::new(), path: Vec::new(), worlds_max };
    let violation = search.visit(World::new(setup));
    let worlds = search.seen.len();
    SearchResult {
        worlds,
        is_truncated: violation.is_none() && worlds >= worlds_max,
        violation: violation.map(|violation| (search.path, violation)),
    }
}

struct Search {
    seen: HashSet<u64>,
    path: Vec<Action>,
    worlds_max: usize,
}

impl Search {
    /// The first violation that is reachable from `world`. `path` then leads to it.
    fn visit(&mut self, world: World<'_>) -> Option<String> {
        if let Some(violation) = world.violation() {
            return Some(violation);
        }
        if self.seen.len() >= self.worlds_max || !self.seen.insert(world.fingerprint()) {
            return None;
        }
        for action in world.possible_actions() {
            let mut next = world.clone();
            next.act(action);
            self.path.push(action);
            if let Some(violation) = self.visit(next) {
                return Some(violation);
            }
            self.path.pop();
        }
        None
    }
}
