//! Whether the node at the other end reaches any owner, judged by its answers. Time is an argument.
//!
//! A node that is cut off from its cluster goes on answering, though only that it reaches nobody. Another may do better.

use std::time::Duration;

use tokio::time::Instant;

/// How long a node may reach nobody: longer than an election, and shorter than it tries one ask.
const PATIENCE: Duration = Duration::from_millis(1_500);
/// How often that doubles while node after node reaches nobody. Each new connection is handed all rules.
const DOUBLINGS_MAX: u32 = 4;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Reach {
    /// When an ask was last carried out.
    reached: Option<Instant>,
    /// Since when all asks of this connection were in vain.
    in_vain: Option<Instant>,
    doublings: u32,
}

impl Reach {
    /// An ask was carried out.
    pub(super) fn reached(&mut self, now: Instant) {
        *self = Self { reached: Some(now), ..Self::default() };
    }

    /// An ask that was sent at `sent` reached no owner. Returns whether to leave the node.
    pub(super) fn missed(&mut self, sent: Instant, now: Instant) -> bool {
        let since = *self.in_vain.get_or_insert(self.reached.map_or(sent, |reached| reached.max(sent)));
        let leaves = now - since >= PATIENCE * (1 << self.doublings);
        self.doublings = (self.doublings + u32::from(leaves)).min(DOUBLINGS_MAX);
        leaves
    }

    /// Whether its last answer was that it reached no owner.
    pub(super) const fn is_in_doubt(&self) -> bool {
        self.in_vain.is_some()
    }

    /// The next node isn't blamed for the last one.
    pub(super) fn lost(&mut self) {
        self.in_vain = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn nodes_that_reach_nobody_are_left_ever_later() {
        let (mut reach, begun) = (Reach::default(), Instant::now());
        let leaves = |second: &u32| {
            let now = begun + SECOND * *second;
            let leaves = reach.missed(now - SECOND, now);
            if leaves {
                reach.lost();
            }
            leaves
        };
        assert_eq!((1..80).filter(leaves).collect::<Vec<_>>(), [2, 5, 11, 23, 47, 71]);
    }

    #[test]
    fn a_node_that_reaches_some_owners_is_kept() {
        let (mut reach, begun) = (Reach::default(), Instant::now());
        for now in (1..60).map(|second| begun + SECOND * second) {
            reach.reached(now - SECOND);
            assert!(!reach.missed(begun, now));
        }
    }
}
