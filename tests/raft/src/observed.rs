//! Checks invariants over the state that nodes report, and counts coverage.
//!
//! A violation is recorded with its time and does not stop the run, so the full history is available.

use std::collections::BTreeMap;

use leasehold_consensus::runner::Leadership;
use leasehold_consensus::types::GroupId;
use leasehold_model::{Key, RulesVersion};

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The invariant's name, as in all harnesses.
    pub invariant: &'static str,
    /// Simulated nanoseconds.
    pub at: u64,
    /// A description of the violation.
    pub what: String,
}

/// How often each target state was reached. A sweep proves nothing about a state with a count of zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reached {
    /// A leader was killed with a request in flight.
    pub killed_while_asked: u64,
    /// A retry found that its unanswered first attempt had been committed.
    pub unknown_committed: u64,
    /// A retry was decided as a new request, because its first attempt had been lost.
    pub unknown_absent: u64,
    /// A deposed leader refused a request.
    pub deposed_asked: u64,
    /// A running replica installed a snapshot.
    pub snapshots_installed: u64,
    /// A disk lost or tore what wasn't synced, and the node came back.
    pub crashed_disks: u64,
    /// A full disk.
    pub full_disks: u64,
    /// An edge spent from a lease while its owner was dead.
    pub spent_without_leader: u64,
    /// An edge retried a request id and received the grant that had been lost.
    pub granted_again: u64,
    /// A leader answered a check before committing it.
    pub answered_from_memory: u64,
    /// A leader resigned, and its successor took over.
    pub resignations: u64,
    /// A node started on an older copy of its log.
    pub rollbacks: u64,
    /// A read or write waited for a slow link.
    pub queued_transfers: u64,
    /// A read or write waited for a stalled node.
    pub stalled_transfers: u64,
}

impl Reached {
    /// Adds another run's counts.
    pub fn add(&mut self, other: &Self) {
        self.killed_while_asked += other.killed_while_asked;
        self.unknown_committed += other.unknown_committed;
        self.unknown_absent += other.unknown_absent;
        self.deposed_asked += other.deposed_asked;
        self.snapshots_installed += other.snapshots_installed;
        self.crashed_disks += other.crashed_disks;
        self.full_disks += other.full_disks;
        self.spent_without_leader += other.spent_without_leader;
        self.granted_again += other.granted_again;
        self.answered_from_memory += other.answered_from_memory;
        self.resignations += other.resignations;
        self.rollbacks += other.rollbacks;
        self.queued_transfers += other.queued_transfers;
        self.stalled_transfers += other.stalled_transfers;
    }

    /// The name and count of each state.
    pub fn rows(&self) -> [(&'static str, u64); 14] {
        [
            ("a leader killed while it was asked", self.killed_while_asked),
            ("a lost answer, later found committed", self.unknown_committed),
            ("a lost answer, later found absent", self.unknown_absent),
            ("a deposed leader asked", self.deposed_asked),
            ("a snapshot installed on a running replica", self.snapshots_installed),
            ("a disk that lost what wasn't synced", self.crashed_disks),
            ("a full disk", self.full_disks),
            ("a lease spent while its owner was dead", self.spent_without_leader),
            ("a grant repeated under its id", self.granted_again),
            ("a check answered from memory", self.answered_from_memory),
            ("a handover by resignation", self.resignations),
            ("a log that went back in time", self.rollbacks),
            ("a wait for a slow link", self.queued_transfers),
            ("a wait for a stalled node", self.stalled_transfers),
        ]
    }
}

/// The invariant checker of one run.
#[derive(Debug, Default)]
pub struct Observed {
    /// The violations found so far.
    pub violations: Vec<Violation>,
    /// The coverage counts.
    pub reached: Reached,
    /// A hash of all observed events. It is equal for equal seeds.
    pub hash: u64,
    serving: BTreeMap<(GroupId, u64), u64>,
    terms: BTreeMap<(GroupId, u64), u64>,
    leaders: BTreeMap<(GroupId, u64), u64>,
    hashes: BTreeMap<(GroupId, u64), u64>,
    snapshots: BTreeMap<(GroupId, u64), u64>,
    versions: BTreeMap<(Key, u64), RulesVersion>,
}

impl Observed {
    /// Adds an event to the run's hash.
    pub fn fold(&mut self, parts: &[u64]) {
        for part in parts {
            self.hash = (self.hash.rotate_left(5) ^ part).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        }
    }

    /// Records a violation.
    pub fn violation(&mut self, invariant: &'static str, at: u64, what: String) {
        self.violations.push(Violation { invariant, at, what });
    }

    /// At most one replica of a group serves at a time (`one_granter`). `tick` counts the simulation's steps.
    pub fn serves(&mut self, node: u64, group: GroupId, serving: bool, tick: u64, at: u64) {
        if !serving {
            self.serving.remove(&(group, node));
            return;
        }
        self.serving.insert((group, node), tick);
        let others = self.serving.range((group, 0)..=(group, u64::MAX));
        let also = others
            .filter(|((_, other), seen)| *other != node && **seen == tick)
            .map(|((_, other), _)| *other);
        let also: Vec<u64> = also.collect();
        if !also.is_empty() {
            self.violation("one_granter", at, format!("group {group}: node {node} serves beside {also:?}"));
        }
    }

    /// A node's term never decreases, even across crashes (`epoch_monotonic`), and a term has one leader. A starting
    /// replica reports term 0 until it has read its vote. Returns whether the term increased.
    pub fn leads(&mut self, node: u64, group: GroupId, now: Leadership, at: u64) -> bool {
        if now.term == 0 {
            return false;
        }
        let known = self.terms.entry((group, node)).or_default();
        let before = std::mem::replace(known, now.term.max(*known));
        if now.term < before {
            self.violation(
                "epoch_monotonic",
                at,
                format!("group {group}: node {node} went from term {before} to {}", now.term),
            );
        }
        let term_increased = now.term > before;
        let Some(leader) = now.leader else { return term_increased };
        let named = *self.leaders.entry((group, now.term)).or_insert(leader.0);
        if named != leader.0 {
            self.violation(
                "one_granter",
                at,
                format!("group {group}: term {} has leaders {named} and {}", now.term, leader.0),
            );
        }
        self.fold(&[u64::from(group.0), node, now.term, leader.0, at]);
        term_increased
    }

    /// Equal prefixes of the log give equal states (`equal_prefix_equal_hash`).
    pub fn applied(&mut self, node: u64, group: GroupId, index: u64, hash: u64, at: u64) {
        let known = *self.hashes.entry((group, index)).or_insert(hash);
        if known != hash {
            self.violation(
                "equal_prefix_equal_hash",
                at,
                format!("group {group}: node {node} differs after entry {index}"),
            );
        }
        self.fold(&[u64::from(group.0), node, index, hash]);
    }

    /// A late request never moves a counter back to an older rules version (`rules_monotonic`). The overshoot bound
    /// depends on this.
    pub fn counts_under(&mut self, node: u64, key: Key, version: RulesVersion, at: u64) {
        if let Some(before) = self.versions.insert((key, node), version).filter(|before| *before > version) {
            self.violation(
                "rules_monotonic",
                at,
                format!("node {node}: {key:?} went from {before} to {version}"),
            );
        }
    }

    /// Counts snapshots that a running replica installed.
    pub fn restored(&mut self, node: u64, group: GroupId, count: u64) {
        let known = self.snapshots.entry((group, node)).or_default();
        self.reached.snapshots_installed += count.saturating_sub(*known);
        *known = count;
    }

    /// Records that the node lost its stored votes, so it may start in an older term.
    pub fn rolled_back(&mut self, node: u64) {
        self.reached.rollbacks += 1;
        self.terms.retain(|(_, other), _| *other != node);
    }

    /// Records that the node crashed and lost its memory.
    pub fn crashed(&mut self, node: u64) {
        self.serving.retain(|(_, other), _| *other != node);
        self.versions.retain(|(_, other), _| *other != node);
        self.snapshots.retain(|(_, other), _| *other != node);
    }
}

#[cfg(test)]
mod tests;
