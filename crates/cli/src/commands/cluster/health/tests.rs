//! The health checks over synthetic reports.

use super::*;
use crate::commands::cluster::tests::three_nodes;

fn report(change: impl FnOnce(&mut ServerReport)) -> ServerReport {
    let overview = Overview { ready: true, role: "node".to_owned(), ..Default::default() };
    let mut cluster = three_nodes();
    cluster.members.iter_mut().for_each(|member| member.warnings.clear());
    let mut report = ServerReport { overview, cluster: Some(cluster), metrics: MetricsPage::default() };
    change(&mut report);
    report
}

/// Applies `change` to a healthy cluster, and asserts the problems as lines of `Severity check message`.
#[track_caller]
fn check(change: impl FnOnce(&mut pb::ClusterResponse), expected: &[&str]) {
    let report = report(|report| change(report.cluster.as_mut().unwrap()));
    let problems = find_problems(&report);
    let lines: Vec<_> = problems
        .iter()
        .map(|problem| format!("{:?} {}: {}", problem.severity, problem.check, problem.message))
        .collect();
    assert_eq!(lines, expected);
    let unhealthy = expected.iter().any(|line| line.starts_with("Failure"));
    assert_eq!(is_healthy(&problems), !unhealthy);
    assert_eq!(to_json(&report, &problems)["healthy"], !unhealthy);
    for line in to_text(&report, &problems).lines() {
        assert!(line.chars().count() <= 80, "{line}");
    }
}

/// The members at these indices stop responding. Their shards get leader 0, which means none.
fn make_unreachable(cluster: &mut pb::ClusterResponse, nodes: &[usize]) {
    for node in nodes {
        (cluster.members[*node].answers, cluster.members[*node].live) = (false, false);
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
fn a_cluster_without_problems_is_healthy() {
    check(|_| {}, &[]);
    let text = to_text(&report(|_| {}), &[]);
    assert_eq!(text, "healthy: example, as node-1 sees it\n3 of 3 nodes answer, 2 of 2 shards led\n");
}

#[test]
fn an_unreachable_node_and_the_shards_without_a_spare_voter_are_reported() {
    check(
        |cluster| make_unreachable(cluster, &[2]),
        &[
            "Failure nodes: node-3 does not answer",
            "Warning shards: 2 shards would lose the quorum with one more node: 0, 1",
        ],
    );
}

#[test]
fn a_missing_leader_and_a_lost_quorum_are_different_problems() {
    check(
        |cluster| cluster.shards[1].leader = 0,
        &["Failure shards: 1 shard without a leader that answers: 1"],
    );
    check(
        |cluster| make_unreachable(cluster, &[1, 2]),
        &[
            "Failure nodes: node-2, node-3 do not answer",
            "Failure shards: 2 shards without a quorum, nothing is granted there: 0, 1",
        ],
    );
}

#[test]
fn a_region_that_this_node_does_not_reach_may_still_be_deciding() {
    check(
        |cluster| {
            cluster.shards[1].home = "eu".into();
            make_unreachable(cluster, &[1, 2]);
        },
        &[
            "Failure nodes: node-2, node-3 do not answer",
            "Failure shards: 2 shards without a quorum that this node reaches: 0, 1",
        ],
    );
}

#[test]
fn a_cluster_without_a_control_leader_is_unhealthy() {
    check(
        |cluster| cluster.control = None,
        &["Failure control: the control group has no reachable leader: rules and members cannot be changed"],
    );
}

#[test]
fn nodes_with_outdated_rules_are_listed_with_their_version() {
    check(
        |cluster| cluster.members[1].rules_version = Some(3),
        &["Failure rules: version 4 is in force, node-2 has 3"],
    );
    check(|cluster| cluster.members[1].rules_version = None, &[]);
}

#[test]
fn rules_that_were_refused_are_a_warning() {
    for (page, expected) in
        [("leasehold_rules_errors 0", &[][..]), ("leasehold_rules_errors 2", &["Warning rules"])]
    {
        check_this_node(|report| report.metrics = MetricsPage::read(page), expected);
        let problems = find_problems(&report(|report| report.metrics = MetricsPage::read(page)));
        assert!(problems.len() == expected.len() && is_healthy(&problems), "{problems:?}");
    }
}

#[test]
fn a_node_that_answers_but_is_not_heard_by_gossip_is_a_warning() {
    check(|cluster| cluster.members[1].live = false, &["Warning gossip: gossip does not hear node-2"]);
}

#[test]
fn a_certificate_that_expires_soon_is_a_warning() {
    for (days_left, expected) in [(15, &[][..]), (13, &["Warning certs"])] {
        let expiry = (100 + days_left) * 86_400;
        let page = format!("leasehold_certificate_expiry_timestamp_seconds{{certificate=\"own\"}} {expiry}");
        let change = |report: &mut ServerReport| {
            (report.overview.now_unix_ms, report.metrics) = (100 * 86_400_000, MetricsPage::read(&page));
        };
        check_this_node(change, expected);
    }
}

#[test]
fn another_nodes_certificate_is_a_warning_too() {
    check(
        |cluster| {
            let warning = "certs: its certificate has expired";
            cluster.members[..2].iter_mut().for_each(|member| member.warnings.push(warning.to_owned()));
            cluster.node = cluster.members[0].id;
        },
        &["Warning certs: node-2: its certificate has expired"],
    );
}

#[test]
fn dead_and_drained_nodes_are_not_problems() {
    check(
        |cluster| {
            cluster.members[2].set_standing(pb::Standing::Dead);
            make_unreachable(cluster, &[2]);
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
fn replaced_nodes_are_not_counted() {
    let report = report(|report| {
        let members = &mut report.cluster.as_mut().unwrap().members;
        for (id, answers) in [(98, false), (99, true)] {
            members.push(pb::Member {
                id,
                answers,
                standing: pb::Standing::Dead.into(),
                ..Default::default()
            });
        }
    });
    let text = to_text(&report, &find_problems(&report));
    assert!(text.contains("3 of 3 nodes answer"), "{text}");
}

#[test]
fn warnings_are_reported_with_the_nodes_name() {
    check(
        |cluster| cluster.members[1].warnings = vec!["little room".to_owned()],
        &["Warning warning: node-2: little room"],
    );
}

#[test]
fn a_refill_rate_other_than_the_usual_one_is_a_warning() {
    // A region refills its share of a global limit more slowly while it is cut off, and faster while it makes
    // up for a lost region.
    for (percent, why) in [(20, Some("cut off")), (100, None), (140, Some("another region is lost"))] {
        let report = report(|report| {
            report.metrics =
                MetricsPage::read(&format!("leasehold_cluster_refill_ratio {}\n", f64::from(percent) / 100.0))
        });
        let text: String = find_problems(&report).into_iter().map(|problem| problem.message).collect();
        assert_eq!(text.contains("refill"), why.is_some(), "{text}");
        assert!(
            why.is_none_or(|why| text.contains(why) && text.contains(&format!("at {percent} %"))),
            "{text}"
        );
    }
}

#[test]
fn a_node_that_is_not_ready_or_has_a_full_disk_is_unhealthy() {
    let unhealthy = report(|report| {
        report.overview.ready = false;
        report.overview.reason = Some("waiting for node-2".to_owned());
        report.cluster = None;
        report.metrics = MetricsPage::read("leasehold_cluster_log_full 1\n");
    });
    let text = to_text(&unhealthy, &find_problems(&unhealthy));
    assert!(text.starts_with("unhealthy, 2 reasons\n"), "{text}");
    assert!(text.contains("FAIL  ready    it is not ready: waiting for node-2\n"), "{text}");
    assert!(text.contains("FAIL  disk     the disk of this node's log is full"), "{text}");
}

#[test]
fn clock_skew_and_low_disk_space_are_warnings() {
    let summary = |name: &str, offset, error| NodeSummary {
        name: name.to_owned(),
        clock_offset_us: Some(offset),
        clock_error_us: Some(error),
        ..Default::default()
    };
    let warned = report(|report| {
        report.overview.nodes =
            vec![summary("b", -2_000_000, 310), summary("c", 600_000, 200_000), summary("d", 120, 310)];
        report.metrics = MetricsPage::read("leasehold_disk_low 1\n");
    });
    let problems = find_problems(&warned);
    assert!(is_healthy(&problems));
    let text = to_text(&warned, &problems);
    assert!(text.starts_with("healthy, 2 warnings: example"), "{text}");
    assert!(
        text.contains("warn  clocks   b is 2s behind\n") && text.contains("warn  disk     free space"),
        "{text}"
    );
}

#[test]
fn a_degraded_sidecar_is_unhealthy() {
    let edge = report(|report| {
        report.cluster = None;
        report.overview.role = "edge".to_owned();
        report.overview.degraded = Some("no node is reached".to_owned());
    });
    assert!(to_text(&edge, &find_problems(&edge)).starts_with("unhealthy, 1 reason: a sidecar\n"));
}

/// Asserts the problems that `--this-node` reports after `change`, in a cluster that has lost its third node.
#[track_caller]
fn check_this_node(change: impl FnOnce(&mut ServerReport), expected: &[&str]) {
    let report = report(|report| {
        make_unreachable(report.cluster.as_mut().unwrap(), &[2]);
        report.overview.nodes =
            [true, true, false].map(|answers| NodeSummary { answers, ..Default::default() }).into();
        change(report);
    });
    assert!(!is_healthy(&find_problems(&report)), "the cluster isn't healthy in any case");
    let problems = find_own_problems(&report);
    let lines: Vec<_> =
        problems.iter().map(|problem| format!("{:?} {}", problem.severity, problem.check)).collect();
    assert_eq!(lines, expected);
}

#[test]
fn this_node_fails_only_for_problems_that_a_restart_may_fix() {
    let not_ready = |report: &mut ServerReport| report.overview.ready = false;
    check_this_node(|_| {}, &[]);
    check_this_node(not_ready, &["Failure ready"]);
    check_this_node(
        |report| report.metrics = MetricsPage::read("leasehold_cluster_log_full 1\n"),
        &["Failure disk"],
    );
    let in_minority = |report: &mut ServerReport| {
        not_ready(report);
        report.overview.nodes[1].answers = false;
    };
    check_this_node(in_minority, &["Warning ready"]);
    let drained = |report: &mut ServerReport| {
        not_ready(report);
        report.cluster.as_mut().unwrap().members[0].set_standing(pb::Standing::Draining);
    };
    check_this_node(drained, &["Warning ready"]);
    check_this_node(
        |report| report.overview.degraded = Some("no node is reached".to_owned()),
        &["Warning counters"],
    );
}

#[test]
fn many_names_are_counted() {
    let names: Vec<_> = (0..6).map(|name| name.to_string()).collect();
    assert_eq!(summary(&[]), "healthy");
    assert!(
        find_problems(&report(|report| {
            let shard = report.cluster.as_ref().unwrap().shards[0].clone();
            report.cluster.as_mut().unwrap().shards =
                names.iter().map(|_| pb::ShardStatus { leader: 0, ..shard.clone() }).collect();
        }))[0]
            .message
            .ends_with("0, 0, 0, 0 and 2 more")
    );
}

/// Three control group voters in three zones, two of them in one region.
fn three_zones() -> pb::ClusterResponse {
    let mut cluster = three_nodes();
    for (member, (zone, region)) in cluster.members.iter_mut().zip([("a", "eu"), ("b", "eu"), ("c", "us")]) {
        (member.zone, member.region, member.votes) = (zone.to_owned(), region.to_owned(), true);
    }
    cluster
}

#[test]
fn health_lists_the_failures_that_the_placement_survives() {
    let mut cluster = three_zones();
    assert_eq!(
        FaultTolerance::of(&cluster).to_text(),
        "survives the loss of: any 1 node, or any 1 zone, or region us\n\
         can lose a quorum with the loss of: 2 nodes, or region eu\n"
    );
    make_unreachable(&mut cluster, &[2]);
    let expected = json!({ "nodes": 0, "zones": { "a": false, "b": false }, "regions": { "eu": false } });
    assert_eq!(json!(FaultTolerance::of(&cluster)), expected);
}

#[test]
fn no_failure_is_survived_while_two_of_three_nodes_need_a_relay() {
    let mut cluster = three_zones();
    for member in &mut cluster.members[..2] {
        member.warnings.push("relayed: it reaches a peer only through another node".to_owned());
    }
    let text = FaultTolerance::of(&cluster).to_text();
    assert!(text.starts_with("can lose a quorum with the loss of: 1 node"), "{text}");
}

#[test]
fn declaring_a_node_dead_is_advised_only_if_its_replicas_can_be_rebuilt() {
    let advised = |down: &[usize], spare_nodes: u64| {
        let mut cluster = three_zones();
        for id in 1..=spare_nodes {
            cluster.members.push(pb::Member { id, votes: false, ..cluster.members[0].clone() });
        }
        make_unreachable(&mut cluster, down);
        find_problems(&report(|report| report.cluster = Some(cluster)))
            .iter()
            .any(|problem| problem.next_step.contains("members dead"))
    };
    assert!(advised(&[2], 1));
    assert!(!advised(&[2], 0));
    assert!(!advised(&[1, 2], 3));
}

#[test]
fn a_node_that_still_gossips_is_not_advised_a_restart() {
    let advice = |unreachable: &[usize], live| {
        let report = report(|report| {
            let cluster = report.cluster.as_mut().unwrap();
            make_unreachable(cluster, unreachable);
            cluster.members[2].live = live;
        });
        find_problems(&report).into_iter().find(|problem| problem.check == "nodes").unwrap().next_step
    };
    assert!(advice(&[2], false).starts_with("start it again"));
    assert!(advice(&[2], true).contains("the network"));
    assert!(advice(&[1, 2], true).starts_with("start node-2 again"));
}

#[test]
fn an_alarm_names_its_node_and_corruption_is_a_failure() {
    check(
        |cluster| {
            // An alarm is a fault that a node has detected. It is reported among the warnings, as `kind: text`.
            cluster.members[1].warnings = vec!["slow: stalls".to_owned(), "corrupt: shard 3".to_owned()]
        },
        &["Failure corrupt: node-2: shard 3", "Warning slow: node-2: stalls"],
    );
}
