//! What is judged healthy, and what not.

use super::*;
use crate::commands::cluster::tests::three_nodes;

fn told(change: impl FnOnce(&mut Told)) -> Told {
    let overview = Overview { ready: true, role: "node".to_owned(), ..Default::default() };
    let mut cluster = three_nodes();
    cluster.members.iter_mut().for_each(|member| member.warnings.clear());
    let mut told = Told { overview, cluster: Some(cluster), metrics: Page::default() };
    change(&mut told);
    told
}

/// What is said after a change to a healthy cluster, as lines of `LEVEL check says`.
#[track_caller]
fn check(change: impl FnOnce(&mut pb::ClusterResponse), expected: &[&str]) {
    let told = told(|told| change(told.cluster.as_mut().unwrap()));
    let reasons = judge(&told);
    let lines: Vec<_> = reasons
        .iter()
        .map(|reason| format!("{:?} {}: {}", reason.level, reason.check, reason.says))
        .collect();
    assert_eq!(lines, expected);
    let ill = expected.iter().any(|line| line.starts_with("Ill"));
    assert_eq!(is_healthy(&reasons), !ill);
    assert_eq!(to_json(&told, &reasons)["healthy"], !ill);
    for line in to_text(&told, &reasons).lines() {
        assert!(line.chars().count() <= 80, "{line}");
    }
}

fn away(cluster: &mut pb::ClusterResponse, nodes: &[usize]) {
    for node in nodes {
        cluster.members[*node].answers = false;
        let id = cluster.members[*node].id;
        for shard in &mut cluster.shards {
            for replica in shard.replicas.iter_mut().filter(|replica| replica.node == id) {
                replica.set_role(pb::Role::Unspecified);
            }
            if shard.leader == id {
                shard.leader = 0;
            }
        }
    }
}

#[test]
fn a_cluster_that_is_as_it_should_be_is_healthy() {
    check(|_| {}, &[]);
    let text = to_text(&told(|_| {}), &[]);
    assert_eq!(text, "healthy: example, as node-1 sees it\n3 of 3 nodes answer, 2 of 2 shards led\n");
}

#[test]
fn a_node_that_does_not_answer_is_named_and_so_is_what_it_leaves_without_a_spare() {
    check(
        |cluster| away(cluster, &[2]),
        &[
            "Ill nodes: node-3 does not answer",
            "Warning shards: 2 shards would lose the quorum with one more node: 0, 1",
        ],
    );
}

#[test]
fn a_shard_without_a_leader_and_one_without_a_quorum_are_told_apart() {
    check(|cluster| cluster.shards[1].leader = 0, &["Ill shards: 1 shard without a leader that answers: 1"]);
    check(
        |cluster| away(cluster, &[1, 2]),
        &[
            "Ill nodes: node-2, node-3 do not answer",
            "Ill shards: 2 shards without a quorum, nothing is granted there: 0, 1",
        ],
    );
}

#[test]
fn a_cluster_without_a_control_leader_is_ill() {
    check(
        |cluster| cluster.control = None,
        &["Ill control: the control group has no reachable leader: rules and members cannot be changed"],
    );
}

#[test]
fn rules_that_are_apart_name_who_has_which() {
    check(
        |cluster| cluster.members[1].rules_version = Some(3),
        &["Ill rules: version 4 is in force, node-2 has 3"],
    );
    check(|cluster| cluster.members[1].rules_version = None, &[]);
}

#[test]
fn nodes_that_were_given_up_or_are_drained_are_no_reason() {
    check(
        |cluster| {
            cluster.members[2].set_standing(pb::Standing::Dead);
            away(cluster, &[2]);
            for shard in &mut cluster.shards {
                shard.replicas.truncate(2);
            }
        },
        &["Warning shards: 2 shards would lose the quorum with one more node: 0, 1"],
    );
    check(
        |cluster| cluster.members[2].set_standing(pb::Standing::Leaving),
        &["Warning leaving: node-3 can't become empty: that takes 3 active nodes, there are 2"],
    );
}

#[test]
fn what_nodes_warn_of_is_told_by_their_names() {
    check(
        |cluster| cluster.members[1].warnings = vec!["little room".to_owned()],
        &["Warning warning: node-2: little room"],
    );
}

#[test]
fn a_refill_rate_other_than_the_usual_one_is_a_warning() {
    for (percent, why) in [(20, Some("cut off")), (100, None), (140, Some("another region is lost"))] {
        let told = told(|told| {
            told.metrics =
                Page::read(&format!("leasehold_cluster_refill_ratio {}\n", f64::from(percent) / 100.0))
        });
        let text: String = judge(&told).into_iter().map(|reason| reason.says).collect();
        assert_eq!(text.contains("refill"), why.is_some(), "{text}");
        assert!(
            why.is_none_or(|why| text.contains(why) && text.contains(&format!("at {percent} %"))),
            "{text}"
        );
    }
}

#[test]
fn a_node_that_is_not_ready_or_whose_disk_is_full_is_ill() {
    let ill = told(|told| {
        told.overview.ready = false;
        told.overview.reason = Some("waiting for b".to_owned());
        told.cluster = None;
        told.metrics = Page::read("leasehold_cluster_log_full 1\n");
    });
    let text = to_text(&ill, &judge(&ill));
    assert!(text.starts_with("unhealthy, 2 reasons\n"), "{text}");
    assert!(text.contains("FAIL  ready    it is not ready: waiting for b\n"), "{text}");
    assert!(text.contains("FAIL  disk     the disk of this node's log is full"), "{text}");
}

#[test]
fn clocks_that_are_surely_apart_and_a_disk_that_fills_up_are_warnings() {
    let glance = |name: &str, offset, error| Glance {
        name: name.to_owned(),
        clock_offset_us: Some(offset),
        clock_error_us: Some(error),
        ..Default::default()
    };
    let warned = told(|told| {
        told.overview.nodes =
            vec![glance("b", -2_000_000, 310), glance("c", 600_000, 200_000), glance("d", 120, 310)];
        told.metrics = Page::read("leasehold_disk_low 1\n");
    });
    let reasons = judge(&warned);
    assert!(is_healthy(&reasons));
    let text = to_text(&warned, &reasons);
    assert!(text.starts_with("healthy, 2 warnings: example"), "{text}");
    assert!(
        text.contains("warn  clocks   b is 2s behind\n") && text.contains("warn  disk     less is free"),
        "{text}"
    );
}

#[test]
fn an_edge_that_answers_for_counters_it_cannot_ask_is_ill() {
    let edge = told(|told| {
        told.cluster = None;
        told.overview.role = "edge".to_owned();
        told.overview.degraded = Some("no node is reached".to_owned());
    });
    assert!(to_text(&edge, &judge(&edge)).starts_with("unhealthy, 1 reason: a sidecar\n"));
}

/// What is said of the process that was asked alone, after a change to a node whose cluster lost the third one.
#[track_caller]
fn check_alone(change: impl FnOnce(&mut Told), expected: &[&str]) {
    let told = told(|told| {
        away(told.cluster.as_mut().unwrap(), &[2]);
        told.overview.nodes =
            [true, true, false].map(|answers| Glance { answers, ..Default::default() }).into();
        change(told);
    });
    assert!(!is_healthy(&judge(&told)), "the cluster isn't healthy in any case");
    let reasons = judge_alone(&told);
    let lines: Vec<_> = reasons.iter().map(|reason| format!("{:?} {}", reason.level, reason.check)).collect();
    assert_eq!(lines, expected);
}

#[test]
fn a_process_by_itself_is_ill_only_of_what_a_restart_may_mend() {
    let not_ready = |told: &mut Told| told.overview.ready = false;
    check_alone(|_| {}, &[]);
    check_alone(not_ready, &["Ill ready"]);
    check_alone(|told| told.metrics = Page::read("leasehold_cluster_log_full 1\n"), &["Ill disk"]);
    let left_alone = |told: &mut Told| {
        not_ready(told);
        told.overview.nodes[1].answers = false;
    };
    check_alone(left_alone, &["Warning ready"]);
    let drained = |told: &mut Told| {
        not_ready(told);
        told.cluster.as_mut().unwrap().members[0].set_standing(pb::Standing::Draining);
    };
    check_alone(drained, &["Warning ready"]);
    check_alone(|told| told.overview.degraded = Some("no node is reached".to_owned()), &["Warning counters"]);
}

#[test]
fn many_names_are_counted() {
    let names: Vec<_> = (0..6).map(|name| name.to_string()).collect();
    assert_eq!(summary(&[]), "healthy");
    assert!(
        judge(&told(|told| {
            let shard = told.cluster.as_ref().unwrap().shards[0].clone();
            told.cluster.as_mut().unwrap().shards =
                names.iter().map(|_| pb::ShardStatus { leader: 0, ..shard.clone() }).collect();
        }))[0]
            .says
            .ends_with("0, 0, 0, 0 and 2 more")
    );
}

/// Three voters in three zones, two of them in one region.
fn spread() -> pb::ClusterResponse {
    let mut cluster = three_nodes();
    for (member, (zone, region)) in cluster.members.iter_mut().zip([("a", "eu"), ("b", "eu"), ("c", "us")]) {
        (member.zone, member.region, member.votes) = (zone.to_owned(), region.to_owned(), true);
    }
    cluster
}

#[test]
fn health_lists_the_failures_that_the_placement_survives() {
    let mut cluster = spread();
    assert_eq!(
        Survival::of(&cluster).to_text(),
        "survives the loss of: any 1 node, or any 1 zone, or region us\n\
         can lose a quorum with the loss of: 2 nodes, or region eu\n"
    );
    away(&mut cluster, &[2]);
    let expected = json!({ "nodes": 0, "zones": { "a": false, "b": false }, "regions": { "eu": false } });
    assert_eq!(json!(Survival::of(&cluster)), expected);
}

#[test]
fn declaring_a_node_dead_is_advised_only_if_its_replicas_can_be_rebuilt() {
    let advised = |down: &[usize], spare_nodes: u64| {
        let mut cluster = spread();
        for id in 1..=spare_nodes {
            cluster.members.push(pb::Member { id, votes: false, ..cluster.members[0].clone() });
        }
        away(&mut cluster, down);
        judge(&told(|told| told.cluster = Some(cluster)))
            .iter()
            .any(|reason| reason.next.contains("members dead"))
    };
    assert!(advised(&[2], 1));
    assert!(!advised(&[2], 0));
    assert!(!advised(&[1, 2], 3));
}

#[test]
fn an_alarm_names_its_node_and_corruption_is_a_failure() {
    check(
        |cluster| {
            cluster.members[1].warnings = vec!["slow: stalls".to_owned(), "corrupt: shard 3".to_owned()]
        },
        &["Ill corrupt: node-2: shard 3", "Warning slow: node-2: stalls"],
    );
}
