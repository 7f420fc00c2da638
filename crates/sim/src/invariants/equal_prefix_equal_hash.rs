//! P4, determinism: replicas that applied the same entries have the same replies and state, also after
//! restoring a snapshot.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use super::Findings;
use crate::clocks::Time;
use crate::machine::{Machine, Replies};

/// The number of entries between state comparisons, because hashing reads the whole state.
const EVERY: u64 = 64;

/// The hashes that replicas are compared against.
#[derive(Debug, Default)]
pub(crate) struct EqualPrefixEqualHash {
    answers: BTreeMap<(usize, u64), u64>,
    states: BTreeMap<(usize, u64), (u128, usize)>,
}

impl EqualPrefixEqualHash {
    /// Compares a replica's result for an entry with that of the other replicas.
    pub(crate) fn applied(
        &mut self,
        (group, index, node): (usize, u64, usize),
        replies: &Replies,
        machine: &Machine,
        now: Time,
        findings: &mut Findings,
    ) {
        let answer = digest(replies);
        if *self.answers.entry((group, index)).or_insert(answer) != answer {
            findings.add("equal_prefix_equal_hash", now, || {
                format!("node {node} answers entry {index} of group {group} otherwise: {replies:?}")
            });
        }
        if index.is_multiple_of(EVERY) {
            self.state((group, index, node), machine, now, findings);
        }
    }

    /// Compares a replica's state hash with that of the others at the same index.
    pub(crate) fn state(
        &mut self,
        (group, index, node): (usize, u64, usize),
        machine: &Machine,
        now: Time,
        findings: &mut Findings,
    ) {
        let hash = machine.state_hash();
        let (known, other) = *self.states.entry((group, index)).or_insert((hash, node));
        if known != hash {
            findings.add("equal_prefix_equal_hash", now, || {
                format!("nodes {other} and {node} differ after entry {index} of group {group}")
            });
        }
    }
}

/// A cheap hash of an entry's replies.
fn digest(replies: &Replies) -> u64 {
    use leasehold_shard::Reply;
    let mut hasher = DefaultHasher::new();
    match replies {
        Replies::None => 0.hash(&mut hasher),
        Replies::Control(reply) => format!("{reply:?}").hash(&mut hasher),
        Replies::Shard(replies) => {
            for reply in replies {
                match reply {
                    Reply::Acquired(acquired) => {
                        (acquired.admitted, acquired.at).hash(&mut hasher);
                        for decision in &acquired.decisions {
                            (decision.allowed, decision.granted, decision.remaining).hash(&mut hasher);
                            (decision.reset_after, decision.next_unit_after).hash(&mut hasher);
                        }
                    }
                    Reply::Refunded(units) => units.hash(&mut hasher),
                    Reply::Leased(leased) => leased.hash(&mut hasher),
                    Reply::Reset(counters_cleared) => counters_cleared.hash(&mut hasher),
                    Reply::Refused(refusal) => format!("{refusal:?}").hash(&mut hasher),
                }
            }
        }
    }
    hasher.finish()
}
