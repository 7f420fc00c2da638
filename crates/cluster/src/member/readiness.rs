//! The state that decides whether this node is ready.
//!
//! Invariant: this module does no I/O. Background tasks record their results here.

use leasehold_model::{BootTime, Nanos, RulesVersion};
use parking_lot::Mutex;

/// A node is not ready after this long without contact with the control group's leader. Elections take under a second.
const LEADER_TIMEOUT: Nanos = Nanos::from_secs(4);
/// A warning is logged when gossip has been down for this long.
const GOSSIP_DOWN_MAX: Nanos = Nanos::from_secs(10);
/// How long gossip may take to report that every node has applied a rule change.
const RULES_GOSSIP_DELAY_MAX: Nanos = Nanos::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Readiness(Mutex<State>);

#[derive(Clone, Debug, Default)]
struct State {
    membership_confirmed_at: Option<BootTime>,
    /// The control leader's commit index at first contact.
    committed: Option<u64>,
    /// The leader reports that this node is not in the control group.
    outside_control_group: bool,
    gossip_running_at: Option<BootTime>,
    gossip_warned: bool,
    /// The error message, if the data directory belongs to another cluster.
    misplaced: Option<String>,
    /// Why this node, which was declared dead, has not been reinstated yet.
    dead: Option<String>,
    /// Whether the replicas have caught up since the start or the reinstatement; `None` before the first check.
    caught_up: Option<Result<(), String>>,
    /// Whether the control group's replica has caught up since the start.
    control_caught_up: bool,
    /// Whether it is known that no drain from before the start is left.
    earlier_drain_ended: bool,
    /// The newest rules version, and when it arrived.
    rules: Option<(RulesVersion, BootTime)>,
}

/// The result of polling the control group's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaderContact {
    /// This node is a voter or learner of the group.
    Member,
    /// This node is not in the group.
    NotMember,
    /// No leader replied.
    Unreachable,
}

impl Readiness {
    /// `region_serves`: whether the node's region can decide checks without the other regions.
    ///
    /// # Errors
    /// The reason why this node is not ready.
    pub(super) fn check(&self, now: BootTime, region_serves: impl FnOnce() -> bool) -> Result<(), String> {
        let current = self.0.lock().clone();
        if let Some(why) = current.misplaced.or(current.dead) {
            return Err(why);
        }
        let membership_unconfirmed_for =
            current.membership_confirmed_at.map_or(Nanos::MAX, |at| now.since(at));
        if self.has_left_control_group(now) {
            return Err("the control group's leader says that this node is not in the group".to_owned());
        }
        if membership_unconfirmed_for > LEADER_TIMEOUT
            && !(current.caught_up == Some(Ok(())) && region_serves())
        {
            return Err(
                "no leader of the control group is reachable: this node is cut off from most others, \
                        or most of them are down"
                    .to_owned(),
            );
        }
        current.caught_up.unwrap_or_else(|| Err("this node's replicas are catching up".to_owned()))
    }

    /// A voter that becomes a learner is outside the group for a moment, which does not count.
    pub(super) fn has_left_control_group(&self, now: BootTime) -> bool {
        self.membership_unconfirmed_for(now) > LEADER_TIMEOUT && self.0.lock().outside_control_group
    }

    pub(super) fn is_caught_up(&self) -> bool {
        self.0.lock().caught_up == Some(Ok(()))
    }

    pub(super) fn is_control_caught_up(&self) -> bool {
        self.0.lock().control_caught_up
    }

    pub(super) fn set_control_caught_up(&self) {
        self.0.lock().control_caught_up = true;
    }

    pub(super) fn has_earlier_drain_ended(&self) -> bool {
        self.0.lock().earlier_drain_ended
    }

    pub(super) fn set_earlier_drain_ended(&self) {
        self.0.lock().earlier_drain_ended = true;
    }

    pub(super) fn set_caught_up(&self, state: Result<(), String>) {
        self.0.lock().caught_up = Some(state);
    }

    pub(super) fn is_dead(&self) -> bool {
        self.0.lock().dead.is_some()
    }

    /// Records why this node is still dead, or that it no longer is. Returns whether that is a change, after which it has
    /// to catch up again.
    pub(super) fn set_dead(&self, why: Option<String>) -> bool {
        let mut current = self.0.lock();
        let changed = current.dead != why;
        if changed {
            (current.dead, current.caught_up) = (why, None);
        }
        changed
    }

    pub(super) fn record_rules_version(&self, version: RulesVersion, now: BootTime) {
        let mut current = self.0.lock();
        current.rules = current.rules.filter(|(known, _)| *known == version).or(Some((version, now)));
    }

    /// Whether `version` has been in force long enough for gossip to report it from every node.
    pub(super) fn gossip_had_time_to_report(&self, version: RulesVersion, now: BootTime) -> bool {
        let rules = self.0.lock().rules;
        rules.is_some_and(|(known, since)| known == version && now.since(since) > RULES_GOSSIP_DELAY_MAX)
    }

    /// The error message, if the data directory belongs to another cluster.
    pub(super) fn misplaced(&self) -> Option<String> {
        self.0.lock().misplaced.clone()
    }

    pub(super) fn set_misplaced(&self, why: Option<String>) {
        self.0.lock().misplaced = why;
    }

    /// The control leader's commit index at first contact.
    pub(super) fn first_commit_index(&self) -> Option<u64> {
        self.0.lock().committed
    }

    /// Records the leader's commit index. Only the first value is kept.
    pub(super) fn record_first_commit_index(&self, committed: Option<u64>) {
        let mut current = self.0.lock();
        current.committed = current.committed.or(committed);
    }

    /// The time since the control leader last confirmed this node's membership.
    pub(super) fn membership_unconfirmed_for(&self, now: BootTime) -> Nanos {
        self.0.lock().membership_confirmed_at.map_or(Nanos::MAX, |at| now.since(at))
    }

    pub(super) fn record_contact(&self, contact: LeaderContact, now: BootTime) {
        let mut current = self.0.lock();
        match contact {
            LeaderContact::Member => {
                (current.membership_confirmed_at, current.outside_control_group) = (Some(now), false)
            }
            LeaderContact::NotMember => current.outside_control_group = true,
            LeaderContact::Unreachable => {}
        }
    }

    /// Records whether gossip is running. Returns true once per outage, when a warning is due.
    pub(super) fn gossip_warning_due(&self, is_running: bool, now: BootTime) -> bool {
        let mut current = self.0.lock();
        if is_running {
            (current.gossip_running_at, current.gossip_warned) = (Some(now), false);
            return false;
        }
        let since = *current.gossip_running_at.get_or_insert(now);
        let due = now.since(since) > GOSSIP_DOWN_MAX && !current.gossip_warned;
        current.gossip_warned |= due;
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(number: u64) -> BootTime {
        BootTime(Nanos::from_secs(number).0)
    }

    #[test]
    fn a_moment_outside_the_control_group_does_not_affect_readiness() {
        let readiness = Readiness::default();
        readiness.record_contact(LeaderContact::Member, second(1));
        assert!(readiness.check(second(1), || false).unwrap_err().contains("catching up"));
        readiness.set_caught_up(Ok(()));
        readiness.record_contact(LeaderContact::NotMember, second(2));
        assert_eq!(readiness.check(second(2), || false), Ok(()));
        assert!(readiness.check(second(6), || false).unwrap_err().contains("not in the group"));
    }

    #[test]
    fn without_a_control_leader_a_node_stays_ready_only_if_its_region_serves() {
        let readiness = Readiness::default();
        readiness.record_contact(LeaderContact::Member, second(1));
        assert!(readiness.check(second(9), || true).unwrap_err().contains("no leader"));
        readiness.set_caught_up(Ok(()));
        assert_eq!(readiness.check(second(9), || true), Ok(()));
        assert!(readiness.check(second(9), || false).unwrap_err().contains("no leader"));
    }

    #[test]
    fn gossip_gets_time_to_report_a_new_rules_version() {
        let readiness = Readiness::default();
        readiness.record_rules_version(RulesVersion(2), second(1));
        readiness.record_rules_version(RulesVersion(2), second(9));
        assert!(!readiness.gossip_had_time_to_report(RulesVersion(2), second(9)));
        assert!(readiness.gossip_had_time_to_report(RulesVersion(2), second(12)));
        assert!(!readiness.gossip_had_time_to_report(RulesVersion(3), second(12)));
    }
}
