//! The tables and JSON of `status`, `members` and `shards`.

use super::health::Overview;
use super::*;

fn member(id: u64, name: &str, standing: pb::Standing, answers: bool) -> pb::Member {
    pb::Member {
        id,
        name: name.to_owned(),
        client_address: format!("10.0.0.{}:7600", id % 10),
        zone: "zone-1".to_owned(),
        standing: standing.into(),
        answers,
        weight: 100,
        replicas: 32,
        leads: 11,
        keys: answers.then_some(1_234_567),
        rules_version: answers.then_some(4),
        ..pb::Member::default()
    }
}

fn replica(node: u64, role: pb::Role, hash: u64) -> pb::ReplicaStatus {
    let hash = Some(pb::StateHash { applied: Some(9), hash });
    let log_entries_behind = Some(node % 10);
    pb::ReplicaStatus { node, role: role.into(), behind: log_entries_behind, hash, ..Default::default() }
}

/// Three nodes, one of them unreachable, plus a dead one. One shard is moving and one has no leader.
fn cluster() -> pb::ClusterResponse {
    use pb::{Role, Standing};
    let moving = pb::ReplicaMove { to: 104, from: 103, phase: "learning".to_owned() };
    let led = pb::ShardStatus {
        shard: 0,
        leader: 101,
        preferred: 102,
        keys: Some(12),
        replicas: vec![
            replica(101, Role::Leader, 7),
            replica(102, Role::Follower, 7),
            replica(103, Role::Unspecified, 7),
            replica(104, Role::Learner, 7),
        ],
        r#move: Some(moving),
        home: String::new(),
    };
    let leaderless = pb::ShardStatus {
        shard: 1,
        preferred: 101,
        replicas: vec![replica(101, Role::Follower, 7), replica(102, Role::Follower, 8)],
        ..Default::default()
    };
    pb::ClusterResponse {
        id: "00ff".repeat(8),
        name: "example".to_owned(),
        node: 101,
        epoch: 3,
        rules_version: 4,
        replicas: 3,
        feature_level: 1,
        feature_level_max: 2,
        control: Some(pb::ShardStatus { leader: 102, ..Default::default() }),
        members: vec![
            pb::Member {
                warnings: vec!["little room".to_owned()],
                ..member(101, "node-1", Standing::Active, true)
            },
            member(102, "node-2", Standing::Leaving, true),
            member(103, "node-3", Standing::Active, false),
            member(104, "node-3", Standing::Dead, false),
        ],
        shards: vec![led, leaderless],
    }
}

/// Three healthy nodes with two shards.
pub(in crate::commands) fn three_nodes() -> pb::ClusterResponse {
    let mut cluster = cluster();
    cluster.members.truncate(3);
    for member in &mut cluster.members {
        (member.answers, member.keys, member.rules_version) = (true, Some(12), Some(4));
        member.live = true;
        member.set_standing(pb::Standing::Active);
    }
    let shard = |shard| pb::ShardStatus {
        shard,
        leader: 101,
        preferred: 101,
        keys: Some(12),
        replicas: [(101, pb::Role::Leader), (102, pb::Role::Follower), (103, pb::Role::Follower)]
            .map(|(node, role)| replica(node, role, 7))
            .to_vec(),
        ..Default::default()
    };
    cluster.shards = vec![shard(0), shard(1)];
    cluster
}

#[test]
fn members_are_listed_with_name_and_state() {
    assert_eq!(
        show::members_text(&cluster()),
        "\
NODE          STATE    ZONE    REPLICAS  LEADS       KEYS  RULES  CLIENTS
node-1        active   zone-1        32     11  1,234,567      4  10.0.0.1:7600
node-2        leaving  zone-1        32     11  1,234,567      4  10.0.0.2:7600
node-3        away     zone-1        32     11          ?      ?  10.0.0.3:7600
node-3 (104)  dead     zone-1        32     11          ?      ?  10.0.0.4:7600
node-2 can't become empty: that takes 3 active nodes, there are 2
add nodes, or end it: leasehold members activate NODE
"
    );
}

/// `+` marks a learner, and `?` a replica whose node did not report its role.
#[test]
fn shards_are_listed_with_leader_replicas_and_moves() {
    assert_eq!(
        show::shards_text(&cluster(), false),
        "\
SHARD  LEADER  PREFERRED  KEYS  REPLICAS       BEHIND  MOVE
    0  node-1  node-2       12  node-1 node-2       4  node-3 to node-3 (104),
                                node-3 (104)+          learning
                                node-3?
    1  nobody  node-1        ?  node-1 node-2       2  -
1 shard without a leader that answers
"
    );
    let mut without_move = cluster();
    without_move.shards[0].r#move = None;
    without_move.shards[0].replicas.truncate(3);
    let compared = show::shards_text(&without_move, true);
    let states: Vec<_> = compared.lines().take(3).filter_map(|line| line.split_whitespace().last()).collect();
    assert_eq!(states, ["STATES", "agree", "DIFFER"]);
}

#[test]
fn region_columns_appear_only_with_regions() {
    let mut cluster = cluster();
    cluster.members.truncate(2);
    for (member, round_trip) in cluster.members.iter_mut().zip([None, Some(80_350)]) {
        (member.region, member.round_trip_micros) = ("eu".to_owned(), round_trip);
    }
    cluster.shards[1].home = "eu".to_owned();
    cluster.shards.remove(0);
    let report = show::members_text(&cluster);
    let report: Vec<_> = report
        .lines()
        .take(3)
        .map(|line| line.split("  ").filter(|word| !word.is_empty()).map(str::trim).nth(4).unwrap())
        .collect();
    assert_eq!(report, ["ROUND TRIP", "-", "80.3 ms"]);
    let shards = show::shards_text(&cluster, false);
    assert!(shards.starts_with("SHARD  HOME  LEADER") && shards.contains("1  eu    nobody"), "{shards}");
}

#[test]
fn a_terminal_of_80_columns_has_room_for_the_widest_names_and_numbers() {
    let mut cluster = cluster();
    for member in &mut cluster.members {
        member.name = format!("leasehold-{}", member.id);
        member.client_address = format!("{}.leasehold.leasehold.svc.cluster.local:7600", member.name);
        (member.zone, member.region) = ("northamerica-northeast1-b".into(), "northamerica-northeast1".into());
        (member.replicas, member.leads, member.keys) = (16_384, 16_384, Some(1_234_567_890));
        member.round_trip_micros = Some(280_350);
    }
    for shard in &mut cluster.shards {
        (shard.shard, shard.home, shard.keys) =
            (16_383, "northamerica-northeast1".into(), Some(1_234_567_890));
        shard.replicas[0].behind = Some(1_234_567_890);
    }
    for report in [show::members_text(&cluster), show::shards_text(&cluster, true)] {
        assert!(report.lines().all(|line| line.chars().count() <= 80), "{report}");
        for word in ["leasehold-101", "northamerica-northeast1", "1,234,567,890"] {
            assert!(report.split_whitespace().any(|shown| shown == word), "{word} is broken:\n{report}");
        }
    }
}

#[test]
fn status_shows_the_cluster_or_that_there_is_none() {
    let status = Overview { version: "0.1.0".to_owned(), ready: true, keys: 7, ..Default::default() };
    let report = show::status_text(&status, Some(&cluster()), "healthy");
    for line in [
        "traffic    ready\n",
        "health     healthy\n",
        "cluster    example, id 00ff",
        "node       node-1\n",
        "members    1 active, 1 away, 1 dead, 1 leaving\n",
        "leaving    node-2 can't become empty: that takes 3 active nodes, there are 2\n",
        "shards     1 of 2 led, 3 replicas each, 1 moving, map 3\n",
        "control    led by node-2\n",
        "level      feature level 1, every node supports 2\n",
        "warning    node-1: little room\n",
    ] {
        assert!(report.contains(line), "{line} in\n{report}");
    }
    assert!(
        show::status_text(&status, None, "healthy").ends_with("cluster    none: this node is standalone\n")
    );
    let waiting = Overview { ready: false, reason: Some("waiting for node-2".to_owned()), ..status };
    let report = show::status_text(&waiting, None, "healthy");
    assert!(report.contains("not ready: waiting for node-2") && !report.contains("alone"), "{report}");
}

/// Asserts whether the decommission of node-2 is reported as stalled.
fn check_decommission(replicas: u32, active: usize, replicas_on_leaving_node: u32, stalled: bool) {
    let mut cluster = pb::ClusterResponse { replicas, ..cluster() };
    cluster.members = vec![pb::Member { replicas: replicas_on_leaving_node, ..cluster.members[1].clone() }];
    let more =
        (0..active).map(|id| member(200 + u64::try_from(id).unwrap(), "x", pb::Standing::Active, true));
    cluster.members.extend(more);
    for report in
        [show::status_text(&Overview::default(), Some(&cluster), "healthy"), show::members_text(&cluster)]
    {
        assert_eq!(report.contains("node-2 can't become empty"), stalled, "{report}");
    }
}

#[test]
fn a_decommission_with_too_few_remaining_nodes_is_reported() {
    check_decommission(3, 2, 16, true);
    check_decommission(3, 3, 16, false);
    check_decommission(3, 2, 0, false);
    check_decommission(1, 0, 16, true);
}

#[test]
fn json_has_the_format_of_the_admin_api() {
    let status = Overview { ready: true, ..Default::default() };
    let json = show::status_json(&status, Some(&cluster()), true);
    let shard = &json["cluster"]["shards"][0];
    assert_eq!((&shard["leader"], &shard["move"]["phase"]), (&101.into(), &"learning".into()));
    assert_eq!(shard["replicas"][2]["role"], serde_json::Value::Null);
    assert_eq!(shard["replicas"][0]["hash"]["hash"], "0000000000000007");
    assert_eq!(json["cluster"]["members"][1]["standing"], "leaving");
    assert_eq!(json["cluster"]["shards"][1]["leader"], serde_json::Value::Null);
}

#[test]
fn the_last_node_that_can_lead_a_shard_is_not_drained() {
    let mut cluster = cluster();
    assert!(lifecycle::check_successors(&cluster, "node-1").is_ok());
    cluster.members[1].standing = pb::Standing::Draining.into();
    assert!(lifecycle::check_successors(&cluster, "node-1").is_err());
    assert!(lifecycle::check_successors(&cluster, "node-3").is_ok());
    (cluster.members[1].standing, cluster.members[1].answers) = (pb::Standing::Active.into(), false);
    assert!(lifecycle::check_successors(&cluster, "node-1").is_err());
}

#[test]
fn a_drain_lasts_until_other_nodes_lead() {
    let mut cluster = three_nodes();
    let still_led = |cluster: &pb::ClusterResponse| lifecycle::still_led(cluster, &cluster.members[0]);
    assert_eq!(still_led(&cluster), 2);
    // The second shard is in a handover, which can still fail.
    (cluster.shards[0].leader, cluster.shards[1].leader) = (102, 0);
    assert_eq!(still_led(&cluster), 1);
    cluster.shards[1].replicas[0].set_role(pb::Role::Follower);
    assert_eq!(still_led(&cluster), 0);
    cluster.members[0].answers = false;
    for (silent, led) in [(0, 1), (1, 0)] {
        cluster.shards[1].replicas[silent].set_role(pb::Role::Unspecified);
        assert_eq!(still_led(&cluster), led);
    }
}

#[test]
fn a_decommission_needs_enough_other_nodes_that_take_replicas() {
    let mut cluster = three_nodes();
    assert!(lifecycle::check_capacity(&cluster, "node-1").is_err());
    cluster.members.push(member(104, "node-4", pb::Standing::Draining, true));
    assert!(lifecycle::check_capacity(&cluster, "node-1").is_ok());
    cluster.members[3].weight = 0;
    assert!(lifecycle::check_capacity(&cluster, "node-1").is_err());
}

#[test]
fn a_waiting_decommission_gives_advice_only_if_it_cannot_finish() {
    let mut cluster = three_nodes();
    let still_held = |cluster: &pb::ClusterResponse| lifecycle::still_held(cluster, &cluster.members[0]);
    cluster.members[0].set_standing(pb::Standing::Leaving);
    assert!(still_held(&cluster).unwrap().contains("that takes 3 active nodes, there are 2; add nodes"));
    // A drained node takes replicas too.
    cluster.members.push(member(104, "node-4", pb::Standing::Draining, true));
    assert_eq!(still_held(&cluster).unwrap(), "holds 32 replicas");
    cluster.members[0].replicas = 0;
    assert_eq!(still_held(&cluster).unwrap(), "holds nothing any more");
    cluster.members[0].set_standing(pb::Standing::Dead);
    assert_eq!(still_held(&cluster), None);
}

#[test]
fn only_a_dead_node_with_replicas_is_said_to_be_rebuilt() {
    let mut cluster = three_nodes();
    cluster.members.iter_mut().for_each(|member| member.votes = true);
    assert_eq!(rebuild_outlook(&cluster, "node-3"), "its replicas are rebuilt when another node joins");
    cluster.members.push(pb::Member { replicas: 0, ..member(104, "node-4", pb::Standing::Active, true) });
    assert_eq!(rebuild_outlook(&cluster, "node-3"), "its replicas are being rebuilt on other nodes");
    assert_eq!(rebuild_outlook(&cluster, "node-4"), "it holds no replica");
}
