//! Aggregation of several nodes' statistics.
//!
//! A `Step` is one time bucket of a rule's decision counts. A `LeaseFlow` has a node's statistics as a lease
//! holder.

use leasehold_front::traffic::Step;
use leasehold_model::RulesVersion;

use super::*;
use crate::testing;

fn rule(name: &str, steps: &[(u32, u32)]) -> RuleTraffic {
    let sum = |pick: fn(&(u32, u32)) -> u32| steps.iter().map(|step| u64::from(pick(step))).sum();
    RuleTraffic {
        domain: "d".to_owned(),
        rule: name.to_owned(),
        allowed: sum(|step| step.0),
        denied: sum(|step| step.1),
        steps: steps.iter().map(|&(allowed, denied)| Step { allowed, denied }).collect(),
        ..RuleTraffic::default()
    }
}

fn stats(rules: Vec<RuleTraffic>) -> StatsReply {
    let flow = LeaseFlow { granted: 5, far_messages: 1, ..LeaseFlow::default() };
    StatsReply {
        rules_version: RulesVersion(1),
        flow,
        rules,
        more_rules: false,
        verdicts: Verdicts::default(),
        far_checks: 0,
    }
}

fn member_stats(node: u64, name: &str, stats: Option<StatsReply>) -> MemberStats {
    MemberStats { node: NodeId(node), name: name.to_owned(), stats }
}

#[test]
fn time_series_are_aligned_at_the_newest_step() {
    let own = stats(vec![rule("a", &[(1, 0), (2, 0), (3, 1)])]);
    let others =
        vec![member_stats(2, "b", Some(stats(vec![rule("a", &[(10, 5)])]))), member_stats(3, "c", None)];
    let response = merge_traffic(own, others, 10);
    let steps: Vec<_> = response.rules[0].steps.iter().map(|step| (step.allowed, step.denied)).collect();
    assert_eq!(steps, [(1, 0), (2, 0), (13, 6)]);
    assert_eq!((response.rules[0].allowed, response.rules[0].denied), (16, 6));
    assert_eq!((response.nodes, response.nodes_unanswered), (2, vec!["c".to_owned()]));
}

#[test]
fn the_busiest_rules_of_all_nodes_come_first() {
    let own = stats(vec![rule("a", &[(3, 0)]), rule("b", &[(2, 0)])]);
    let others = vec![member_stats(2, "b", Some(stats(vec![rule("b", &[(2, 0)])])))];
    let rules_max = 1;
    let response = merge_traffic(own, others, rules_max);
    assert_eq!((&*response.rules[0].rule, response.rules.len(), response.more), ("b", 1, true));
}

fn record(id: u64, region: &str, standing: NodeState) -> (NodeId, NodeRecord) {
    let record = testing::active_node(id, &format!("n{id}"));
    (record.id, NodeRecord { region: region.into(), standing, ..record })
}

#[test]
fn regions_sum_their_live_nodes_and_name_unresponsive_ones() {
    let records = BTreeMap::from([
        record(1, "eu", NodeState::Active),
        record(2, "eu", NodeState::Active),
        record(3, "us", NodeState::Draining),
        record(4, "us", NodeState::Dead),
        record(5, "us", NodeState::Active),
    ]);
    let all = [1, 2, 5].map(|node| member_stats(node, "", Some(stats(Vec::new()))));
    let round_trips = [(1, 9), (2, 1), (3, 80), (4, 2), (5, 90)]
        .map(|(node, millis)| (NodeId(node), Duration::from_millis(millis)));
    let response = by_region(NodeId(1), &records, &all, &BTreeMap::from(round_trips));
    let regions: Vec<_> = response
        .regions
        .iter()
        .map(|region| {
            let millis = region.round_trip.map(|took| took.as_millis());
            (&*region.name, region.nodes, region.answered, millis, region.flow.granted)
        })
        .collect();
    assert_eq!(regions, [("eu", 2, 2, Some(1), 10), ("us", 2, 1, Some(80), 5)]);
    let own_region = &*response.here;
    assert_eq!((own_region, response.nodes_unanswered), ("eu", vec!["n3".to_owned()]));
}
