//! How the member table changes with the gossip library's reports of which nodes are live. A node's *profile*
//! is the state that it advertises.

use super::*;

struct TimedTable {
    table: MemberTable,
    start: Instant,
}

impl TimedTable {
    fn new() -> Self {
        let start = tokio::time::Instant::now().into_std();
        Self { table: MemberTable::default(), start }
    }

    fn at(&self, second: u64) -> Instant {
        self.start + Duration::from_secs(second)
    }

    /// Reports `(id, incarnation, live)` tuples and returns the resulting changes.
    fn report(&mut self, second: u64, node_reports: &[(u64, u64, bool)]) -> Vec<Change> {
        let before = self.table.members().clone();
        let node_reports = node_reports
            .iter()
            .map(|(id, incarnation, live)| node_report(*id, *incarnation, *live))
            .collect();
        self.table.report(self.at(second), node_reports);
        self.table.members().changes_since(&before)
    }

    fn liveness(&self, id: u64) -> Liveness {
        self.table.members().get(NodeId(id)).unwrap().liveness
    }
}

fn node_report(id: u64, incarnation: u64, live: bool) -> NodeReport {
    let gossip_address = ([127, 0, 0, 1], 7_000).into();
    NodeReport {
        id: NodeId(id),
        boot: Incarnation(incarnation),
        gossip_address,
        profile: Profile::default(),
        live,
    }
}

#[test]
fn since_is_the_time_of_the_last_liveness_change() {
    let mut timed = TimedTable::new();
    assert_eq!(timed.report(0, &[(1, 1, true)]), [Change::Joined(NodeId(1))]);
    assert_eq!(timed.report(1, &[(1, 1, true)]), []);
    assert_eq!(timed.liveness(1), Liveness::Live { since: timed.at(0) });
    assert_eq!(timed.report(2, &[(1, 1, false)]), [Change::Died(NodeId(1))]);
    assert_eq!(timed.report(9, &[(1, 1, false)]), []);
    assert_eq!(timed.liveness(1), Liveness::Dead { since: timed.at(2) });
    assert_eq!(timed.report(10, &[(1, 1, true)]), [Change::Returned(NodeId(1))]);
}

#[test]
fn a_restart_that_was_never_seen_as_death_is_a_return() {
    let mut timed = TimedTable::new();
    timed.report(0, &[(1, 1, true)]);
    assert_eq!(timed.report(1, &[(1, 2, true)]), [Change::Returned(NodeId(1))]);
    assert_eq!(timed.liveness(1), Liveness::Live { since: timed.at(1) });
}

#[test]
fn what_is_no_longer_reported_dies_after_a_while_and_stays() {
    let mut timed = TimedTable::new();
    timed.report(0, &[(1, 1, true)]);
    assert_eq!(timed.report(3, &[]), []);
    assert_eq!(timed.report(4, &[]), [Change::Died(NodeId(1))]);
    assert_eq!(timed.report(9_999, &[]), []);
}

#[test]
fn a_forgotten_node_stays_away_until_it_is_heard_again() {
    let mut timed = TimedTable::new();
    timed.report(0, &[(1, 1, true)]);
    assert!(!timed.table.forget(NodeId(1)), "it is live");
    timed.report(1, &[(1, 1, false)]);
    assert!(timed.table.forget(NodeId(1)));
    assert_eq!(timed.report(2, &[(1, 1, false)]), []);
    assert_eq!(timed.report(3, &[(1, 1, true)]), [Change::Joined(NodeId(1))]);
}

#[test]
fn a_full_table_evicts_the_longest_dead_member() {
    let mut timed = TimedTable::new();
    let all: Vec<(u64, u64, bool)> = (0..256).map(|id| (id, 1, true)).collect();
    timed.report(0, &all);
    let nodes_without_room = timed.table.report(timed.at(0), vec![node_report(900, 1, true)]);
    assert_eq!(nodes_without_room, 1);
    timed.report(1, &[(7, 1, false)]);
    timed.report(2, &[(3, 1, false)]);
    assert_eq!(timed.report(2, &[(900, 1, true)]), [Change::Joined(NodeId(900)), Change::Gone(NodeId(7))]);
    assert_eq!(timed.table.members().len(), MEMBERS_MAX);
}

#[test]
fn the_latest_leader_hint_of_a_live_node_wins() {
    let mut timed = TimedTable::new();
    let mut reported = Vec::new();
    for (id, term, live) in [(1, 5, true), (2, 6, true), (3, 9, false)] {
        let mut node_report = node_report(id, 1, live);
        node_report.profile.hints = [(0, LeaderHint { leader: NodeId(id), term })].into();
        reported.push(node_report);
    }
    timed.table.report(timed.at(0), reported);
    let members = timed.table.members();
    assert_eq!(members.leader_hint(0), Some(LeaderHint { leader: NodeId(2), term: 6 }));
    assert_eq!(members.leader_hint(1), None);
}
