//! A group's members and their progress, as its leader reports them.

use std::collections::{BTreeMap, BTreeSet};

use leasehold_model::NodeId;

/// A replica that lacks at most so many entries of what was committed when its leader was asked counts as caught up:
/// under load the last few are always on their way.
const LAG_MAX: u64 = 64;

/// What the leader of a group says of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupView {
    pub(crate) leader: NodeId,
    pub(crate) term: u64,
    pub(crate) committed: u64,
    /// As committed; two sets while they change.
    pub(crate) voters: Vec<BTreeSet<NodeId>>,
    pub(crate) learners: BTreeSet<NodeId>,
    /// What each other replica has for sure; those that have nothing yet are absent.
    pub(crate) matched: BTreeMap<NodeId, u64>,
}

impl GroupView {
    /// The voters, unless they are changing.
    pub(crate) fn settled(&self) -> Option<&BTreeSet<NodeId>> {
        match self.voters.as_slice() {
            [voters] => Some(voters),
            _ => None,
        }
    }

    /// Whether a replica has what was committed a moment ago.
    pub(crate) fn has_all(&self, node: NodeId) -> bool {
        node == self.leader
            || self
                .matched
                .get(&node)
                .is_some_and(|matched| matched.saturating_add(LAG_MAX) >= self.committed)
    }
}
