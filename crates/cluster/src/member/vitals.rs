//! What this node has heard of the others, and whether that is enough to be ready.
//!
//! Invariant: nothing is asked here; whoever asks notes what came of it.

use leasehold_model::{BootTime, Nanos, RulesVersion};
use parking_lot::Mutex;

/// Without word of the control group's leader for so long, a node says that it isn't ready. Elections take under a second.
const SILENT_MAX: Nanos = Nanos::from_secs(4);
/// Gossip that is down for so long makes a line in the log.
const GOSSIP_DOWN_MAX: Nanos = Nanos::from_secs(10);
/// How long gossip may take to report that every node has applied a rule change.
const RULES_SETTLE_WITHIN: Nanos = Nanos::from_secs(10);

/// When this node last had word of the control group's leader.
#[derive(Debug, Default)]
pub(super) struct Vitals(Mutex<Heard>);

#[derive(Clone, Debug, Default)]
struct Heard {
    leader_at: Option<BootTime>,
    /// What the leader said first that is committed.
    committed: Option<u64>,
    /// The leader says that this node has no part in the group.
    outside: bool,
    gossip_at: Option<BootTime>,
    gossip_told: bool,
    /// Why the data directory doesn't belong here.
    misplaced: Option<String>,
    /// Why this node, which was declared dead, has not been reinstated yet.
    dead: Option<String>,
    /// Whether the replicas have caught up since the start or the reinstatement; `None` before the first check.
    caught_up: Option<Result<(), String>>,
    /// The newest rules version, and when it arrived.
    rules: Option<(RulesVersion, BootTime)>,
}

/// What the control group's leader said.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Word {
    /// It leads, and this node has a part in the group.
    Inside,
    /// It leads, and this node has none.
    Outside,
    /// Nothing.
    Silence,
}

impl Vitals {
    /// `region_serves`: whether the node's region decides from its shares without the others.
    ///
    /// # Errors
    /// Why this node isn't ready, in words.
    pub(super) fn check(&self, now: BootTime, region_serves: impl FnOnce() -> bool) -> Result<(), String> {
        let heard = self.0.lock().clone();
        if let Some(why) = heard.misplaced.or(heard.dead) {
            return Err(why);
        }
        let silent = heard.leader_at.map_or(Nanos::MAX, |at| now.since(at));
        // A voter that becomes a learner is outside the group for a moment, which must not affect readiness.
        if silent > SILENT_MAX && heard.outside {
            return Err("the control group's leader says that this node has no part in the group".to_owned());
        }
        if silent > SILENT_MAX && !(heard.caught_up == Some(Ok(())) && region_serves()) {
            return Err(
                "no leader of the control group is reachable: this node is cut off from most others, \
                        or most of them are down"
                    .to_owned(),
            );
        }
        heard.caught_up.unwrap_or_else(|| Err("this node's replicas are catching up".to_owned()))
    }

    pub(super) fn is_caught_up(&self) -> bool {
        self.0.lock().caught_up == Some(Ok(()))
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
        let mut heard = self.0.lock();
        let changed = heard.dead != why;
        if changed {
            (heard.dead, heard.caught_up) = (why, None);
        }
        changed
    }

    pub(super) fn note_rules(&self, version: RulesVersion, now: BootTime) {
        let mut heard = self.0.lock();
        heard.rules = heard.rules.filter(|(known, _)| *known == version).or(Some((version, now)));
    }

    /// Whether `version` has been in force long enough for gossip to report it from every node.
    pub(super) fn rules_settled(&self, version: RulesVersion, now: BootTime) -> bool {
        let rules = self.0.lock().rules;
        rules.is_some_and(|(known, since)| known == version && now.since(since) > RULES_SETTLE_WITHIN)
    }

    /// Why the data directory doesn't belong here, if that is so.
    pub(super) fn misplaced(&self) -> Option<String> {
        self.0.lock().misplaced.clone()
    }

    pub(super) fn set_misplaced(&self, why: Option<String>) {
        self.0.lock().misplaced = why;
    }

    /// What the control group's leader had committed when it was first heard; none before that.
    pub(super) fn committed(&self) -> Option<u64> {
        self.0.lock().committed
    }

    /// The leader says that so much is committed.
    pub(super) fn note_committed(&self, committed: Option<u64>) {
        let mut heard = self.0.lock();
        heard.committed = heard.committed.or(committed);
    }

    pub(super) fn silent(&self, now: BootTime) -> Nanos {
        self.0.lock().leader_at.map_or(Nanos::MAX, |at| now.since(at))
    }

    pub(super) fn take(&self, word: Word, now: BootTime) {
        let mut heard = self.0.lock();
        match word {
            Word::Inside => (heard.leader_at, heard.outside) = (Some(now), false),
            Word::Outside => heard.outside = true,
            Word::Silence => {}
        }
    }

    /// Whether it is time to say that gossip is down.
    pub(super) fn gossip(&self, runs: bool, now: BootTime) -> bool {
        let mut heard = self.0.lock();
        if runs {
            (heard.gossip_at, heard.gossip_told) = (Some(now), false);
            return false;
        }
        let since = *heard.gossip_at.get_or_insert(now);
        let due = now.since(since) > GOSSIP_DOWN_MAX && !heard.gossip_told;
        heard.gossip_told |= due;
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
        let vitals = Vitals::default();
        vitals.take(Word::Inside, second(1));
        assert!(vitals.check(second(1), || false).unwrap_err().contains("catching up"));
        vitals.set_caught_up(Ok(()));
        vitals.take(Word::Outside, second(2));
        assert_eq!(vitals.check(second(2), || false), Ok(()));
        assert!(vitals.check(second(6), || false).unwrap_err().contains("no part in the group"));
    }

    #[test]
    fn without_a_control_leader_a_node_stays_ready_only_if_its_region_serves() {
        let vitals = Vitals::default();
        vitals.take(Word::Inside, second(1));
        assert!(vitals.check(second(9), || true).unwrap_err().contains("no leader"));
        vitals.set_caught_up(Ok(()));
        assert_eq!(vitals.check(second(9), || true), Ok(()));
        assert!(vitals.check(second(9), || false).unwrap_err().contains("no leader"));
    }

    #[test]
    fn rules_settle_some_time_after_their_version_changes() {
        let vitals = Vitals::default();
        vitals.note_rules(RulesVersion(2), second(1));
        vitals.note_rules(RulesVersion(2), second(9));
        assert!(!vitals.rules_settled(RulesVersion(2), second(9)));
        assert!(vitals.rules_settled(RulesVersion(2), second(12)));
        assert!(!vitals.rules_settled(RulesVersion(3), second(12)));
    }
}
