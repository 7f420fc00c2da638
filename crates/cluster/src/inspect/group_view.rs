//! A group's members and their progress, as its leader reports them.

use std::collections::{BTreeMap, BTreeSet};

use leasehold_model::NodeId;

/// A replica within this many entries of the commit index counts as caught up. Under load, a few are always in flight.
const LAG_MAX: u64 = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupView {
    pub(crate) leader: NodeId,
    pub(crate) term: u64,
    pub(crate) committed: u64,
    /// The committed voters. There are two sets during joint consensus.
    pub(crate) voters: Vec<BTreeSet<NodeId>>,
    pub(crate) learners: BTreeSet<NodeId>,
    /// Each follower's match index. Followers without any entry are absent.
    pub(crate) matched: BTreeMap<NodeId, u64>,
}

impl GroupView {
    /// The voters, unless they are changing.
    pub(crate) fn stable_voters(&self) -> Option<&BTreeSet<NodeId>> {
        match self.voters.as_slice() {
            [voters] => Some(voters),
            _ => None,
        }
    }

    pub(crate) fn is_caught_up(&self, node: NodeId) -> bool {
        node == self.leader
            || self
                .matched
                .get(&node)
                .is_some_and(|matched| matched.saturating_add(LAG_MAX) >= self.committed)
    }
}
