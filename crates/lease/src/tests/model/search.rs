//! Depth-first search over all reachable states of the model, visiting each once.

use std::collections::HashSet;

use super::world::{Action, Setup, World};

/// What a search found.
#[derive(Debug)]
pub(super) struct Found {
    pub(super) worlds: usize,
    /// How to get to a world that is wrong, and what is wrong with it.
    pub(super) violation: Option<(Vec<Action>, String)>,
    /// Whether it ended before it had seen all: `worlds_max` was reached.
    pub(super) is_truncated: bool,
}

/// Looks at every world, until one is wrong or there are `worlds_max`.
pub(super) fn search(setup: &Setup, worlds_max: usize) -> Found {
    let mut search = Search { seen: HashSet::new(), path: Vec::new(), worlds_max };
    let violation = search.from(World::new(setup));
    let worlds = search.seen.len();
    Found {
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
    /// What is wrong with a world, or with one that it leads to; `path` then leads to that one.
    fn from(&mut self, world: World<'_>) -> Option<String> {
        if let Some(violation) = world.violation() {
            return Some(violation);
        }
        if self.seen.len() >= self.worlds_max || !self.seen.insert(world.fingerprint()) {
            return None;
        }
        for action in world.choices() {
            let mut next = world.clone();
            next.act(action);
            self.path.push(action);
            if let Some(violation) = self.from(next) {
                return Some(violation);
            }
            self.path.pop();
        }
        None
    }
}
