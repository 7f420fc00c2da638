//! Nodes that return after they were declared dead, or without their disk.

use std::time::Duration;

use leasehold_consensus::types::GroupId;
use leasehold_control::{Command, Control, Refusal, Reply};
use leasehold_model::NodeId;
use leasehold_placement::NodeState;
use tempfile::NamedTempFile;
use tokio::time::Instant;

use super::support::{
    NodeSetup, TEST_TIMEOUT, WITHOUT_STATE_HASHES, await_control_state, await_healthy, await_waiting_message,
    limit_concurrent_clusters, seed_and_joiner_setups, seed_setups, start_all, stop_all, until,
};
use crate::archive::{self, ElapsedTime, RestoreInto, Restored};
use crate::{Alarm, Cluster};

fn replica_count(control: &Control, node: NodeId) -> usize {
    control.map().loads().get(&node).copied().unwrap_or_default()
}

async fn run(node: &Cluster, command: Command) {
    until("the command is applied", async || {
        node.command(command.clone(), Instant::now() + TEST_TIMEOUT).await == Ok(Reply::Done)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_new_disk_and_address_rejoins_and_is_ready_only_when_the_next_may_stop() {
    let _permit = limit_concurrent_clusters().await;
    let mut setups = seed_and_joiner_setups(3, 1);
    setups.iter_mut().for_each(|setup| setup.config.replace_after = Duration::from_secs(1));
    let nodes = start_all(&setups[..3]).await;
    await_healthy(&nodes).await;
    nodes[2].0.kill().await;
    setups[3].config.node = "n2".to_owned();
    let rest = [nodes[0].clone(), setups[3].start().await];
    await_healthy(&rest).await;
    nodes[1].0.kill().await;
    until("every group has a leader", async || {
        let report = rest[0].report(WITHOUT_STATE_HASHES).await.unwrap();
        report.shards.iter().chain([&report.control]).all(|group| group.leader.is_some())
    })
    .await;
    stop_all(&rest).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_replaced_rejoins_but_one_that_was_removed_while_running_ends() {
    let _permit = limit_concurrent_clusters().await;
    let setups = seed_setups(4);
    let mut nodes = start_all(&setups).await;
    await_healthy(&nodes).await;
    let id = nodes[3].node();
    nodes[3].0.kill().await;
    run(&nodes[0], Command::SetStanding { node: id, standing: NodeState::Dead, by: "the planner".into() })
        .await;
    await_control_state(&nodes[0], "its replicas are rebuilt", |control| replica_count(control, id) == 0)
        .await;
    nodes[3] = setups[3].start().await;
    await_control_state(&nodes[0], "it has its share", |control| {
        replica_count(control, id) == 3 && control.moves().is_empty()
    })
    .await;
    await_healthy(&nodes).await;
    assert_eq!(setups[3].fatal_error(), None);

    let mut report = nodes[0].report(WITHOUT_STATE_HASHES).await.unwrap();
    report.members.iter_mut().for_each(|member| member.answered = true);
    run(&nodes[0], report.declare_dead(id, "alice")).await;
    until("it ends", async || {
        setups[3].fatal_error().is_some_and(|why| why.contains("while it was running"))
    })
    .await;
    stop_all(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_node_rejoins_while_a_node_that_it_has_never_met_leads_the_control_group() {
    let _permit = limit_concurrent_clusters().await;
    let setups = seed_and_joiner_setups(3, 1);
    let mut nodes = start_all(&setups[..3]).await;
    await_healthy(&nodes).await;
    let id = nodes[2].node();
    nodes[2].0.kill().await;
    nodes[2] = setups[3].start().await;
    await_healthy(&nodes).await;
    run(&nodes[0], Command::SetStanding { node: id, standing: NodeState::Dead, by: "the planner".into() })
        .await;
    await_control_state(&nodes[0], "its replicas are rebuilt", |control| replica_count(control, id) == 0)
        .await;
    until("the new node leads", async || {
        for node in &nodes[..2] {
            let runner = &node.0.services().unwrap().runner;
            // Only the leader can, and only once the new node votes.
            let _ = runner.transfer(GroupId::CONTROL, nodes[2].node(), Duration::from_secs(2)).await;
        }
        nodes[2].0.services().unwrap().runner.is_leader(GroupId::CONTROL)
    })
    .await;
    nodes.push(setups[2].start().await);
    await_healthy(&nodes).await;
    stop_all(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_copy_of_a_shard_is_not_replaced_and_is_taken_back_after_a_forced_removal() {
    let _permit = limit_concurrent_clusters().await;
    let mut setups = seed_setups(2);
    setups.iter_mut().for_each(|setup| setup.config.replicas = 1);
    let mut nodes = start_all(&setups).await;
    await_healthy(&nodes).await;
    let is_only_voter = async |node: &Cluster| {
        let status = node.0.services().unwrap().runner.status(GroupId::CONTROL).await.unwrap();
        status.serving && status.voters == [[node.node()].into()]
    };
    until("one node votes", async || is_only_voter(&nodes[0]).await || is_only_voter(&nodes[1]).await).await;
    let status = nodes[0].0.services().unwrap().runner.status(GroupId::CONTROL).await.unwrap();
    let lost = usize::from(status.voters == [[nodes[0].node()].into()]);
    let (id, survivor) = (nodes[lost].node(), nodes[1 - lost].clone());
    nodes[lost].0.kill().await;

    let original = setups[lost].config.clone();
    setups[lost].wipe_data();
    let successor = setups[lost].start().await;
    await_waiting_message(&successor, "no quorum for 2 of 4 shards").await;
    successor.shutdown().await;

    run(&survivor, survivor.report(WITHOUT_STATE_HASHES).await.unwrap().declare_dead(id, "alice")).await;
    setups[lost].config = original;
    nodes[lost] = setups[lost].start().await;
    await_healthy(&nodes).await;
    until("every shard has a leader", async || {
        survivor.report(WITHOUT_STATE_HASHES).await.unwrap().shards.iter().all(|shard| shard.leader.is_some())
    })
    .await;
    assert_eq!(setups[lost].fatal_error(), None);
    stop_all(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_above_the_feature_level_never_reaches_the_log_of_an_older_node() {
    let _permit = limit_concurrent_clusters().await;
    let mut setups = seed_setups(1);
    setups[0].config.levels.max = 3;
    let nodes = start_all(&setups).await;
    await_healthy(&nodes).await;
    let reinstate = Command::Reinstate(nodes[0].0.bootstrap_state.discovery_request().record.clone());
    let reply = nodes[0].command(reinstate, Instant::now() + TEST_TIMEOUT).await;
    assert_eq!((reply, setups[0].fatal_error()), (Ok(Reply::Refused(Refusal::NeedsLevel(4))), None));
    stop_all(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_fails_if_counters_may_have_moved_while_it_was_saved() {
    let _permit = limit_concurrent_clusters().await;
    let mut setups = seed_setups(1);
    let supported = std::mem::replace(&mut setups[0].config.levels.max, 3);
    let nodes = start_all(&setups).await;
    await_healthy(&nodes).await;
    stop_all(&nodes).await;
    setups[0].config.levels.max = supported;
    let nodes = start_all(&setups).await;
    await_healthy(&nodes).await;

    let mut archive = nodes[0].archive().unwrap();
    let mut last = archive.recv().await.unwrap();
    until("the level is raised", async || {
        nodes[0].raise_level(supported, "alice".into()).await.is_ok_and(|reply| reply == Reply::Done)
    })
    .await;
    while let Some(next) = archive.recv().await {
        last = next;
    }
    assert!(last.unwrap_err().to_string().contains("changed meanwhile; save again"));
    stop_all(&nodes).await;
}

/// Gives the only seed of three nodes an empty directory. The survivors no longer dial a node that `is_declared_dead`.
async fn check_sole_seed_is_replaced(is_declared_dead: bool) {
    let _permit = limit_concurrent_clusters().await;
    let mut setups = seed_and_joiner_setups(1, 2);
    let mut nodes = start_all(&setups).await;
    await_healthy(&nodes).await;
    let id = nodes[0].node();
    let before = await_control_state(&nodes[0], "every shard has three replicas", |control| {
        control.moves().is_empty() && control.map().shards.iter().all(|shard| shard.replicas.len() == 3)
    })
    .await;
    until("the others have every quorum", async || {
        let report = nodes[0].report(WITHOUT_STATE_HASHES).await.unwrap();
        report.members.iter().all(|member| member.votes) && report.check_removal(id).is_ok()
    })
    .await;
    nodes[0].0.kill().await;
    if is_declared_dead {
        run(&nodes[1], Command::SetStanding { node: id, standing: NodeState::Dead, by: "a test".into() })
            .await;
    }
    setups[0].wipe_data();
    nodes[0] = setups[0].start().await;
    let after = await_control_state(&nodes[0], "it has a cluster", |_| true).await;
    assert_eq!(after.cluster().unwrap().id, before.cluster().unwrap().id);
    await_healthy(&nodes).await;
    assert!(!nodes.iter().any(|node| node.has_alarm(Alarm::Split)));
    stop_all(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sole_seed_with_an_empty_directory_joins_the_survivors() {
    check_sole_seed_is_replaced(false).await;
    check_sole_seed_is_replaced(true).await;
}

/// A backup of a cluster that has stopped since.
async fn save_backup() -> NamedTempFile {
    let setups = seed_setups(1);
    let old = start_all(&setups).await;
    await_healthy(&old).await;
    let backup = save(&old[0]).await;
    stop_all(&old).await;
    backup
}

pub(super) async fn save(node: &Cluster) -> NamedTempFile {
    let (backup, mut stream, mut bytes) =
        (NamedTempFile::new().unwrap(), node.archive().unwrap(), Vec::new());
    while let Some(piece) = stream.recv().await {
        bytes.extend(piece.unwrap());
    }
    std::fs::write(backup.path(), bytes).unwrap();
    backup
}

pub(super) fn restore(backup: &NamedTempFile, setup: &NodeSetup) -> Restored {
    let config = setup.config.clone();
    let into = RestoreInto {
        data: config.data,
        name: config.name,
        node: config.node,
        zone: config.zone,
        region: config.region,
        weight: config.weight,
        levels: config.levels,
    };
    archive::restore(backup.path(), &into, ElapsedTime::Nothing).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_seeds_join_a_restored_node_that_is_not_a_seed() {
    let _permit = limit_concurrent_clusters().await;
    let backup = save_backup().await;
    for seed_count in [3, 1] {
        let setups = seed_and_joiner_setups(seed_count, 1);
        let restored = restore(&backup, &setups[seed_count]);
        let mut nodes = start_all(&setups[seed_count..]).await;
        await_healthy(&nodes).await;
        nodes.extend(start_all(&setups[..seed_count]).await);
        for node in &nodes {
            let control = await_control_state(node, "it has a cluster", |_| true).await;
            assert_eq!(control.cluster().unwrap().id, restored.cluster, "{seed_count} seeds");
        }
        stop_all(&nodes).await;
    }
}

/// How the advice to the side with the right data begins.
const KEEP_THIS_CLUSTER: &str = "as after `snapshot restore` here, stop the other cluster's nodes";

async fn await_split_alarm(node: &Cluster) {
    until("it raises the alarm", async || node.has_alarm(Alarm::Split)).await;
    let texts = node.0.alarms.texts();
    assert!(texts.iter().any(|text| text.contains(KEEP_THIS_CLUSTER)), "{texts:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_node_that_starts_after_its_seed_raises_an_alarm_whose_advice_keeps_its_data() {
    let _permit = limit_concurrent_clusters().await;
    let mut setups = seed_and_joiner_setups(1, 1);
    let restored = restore(&save_backup().await, &setups[1]);
    let seed = start_all(&setups[..1]).await;
    await_healthy(&seed).await;

    let mut nodes = start_all(&setups[1..]).await;
    await_split_alarm(&nodes[0]).await;
    await_waiting_message(&nodes[0], KEEP_THIS_CLUSTER).await;

    stop_all(&seed).await;
    setups[0].wipe_data();
    await_healthy(&nodes).await;
    let restored_address = setups[1].peer_address();
    setups[0].config.seeds.push(restored_address);
    nodes.push(setups[0].start().await);
    let control = await_control_state(&nodes[1], "it has a cluster", |_| true).await;
    assert_eq!(control.cluster().unwrap().id, restored.cluster);
    stop_all(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_that_misses_no_member_raises_an_alarm_when_its_seed_forms_another() {
    let _permit = limit_concurrent_clusters().await;
    let mut setups = seed_and_joiner_setups(1, 2);
    restore(&save_backup().await, &setups[1]);
    setups[2].config.seeds = vec![setups[1].peer_address()];
    let mut nodes = start_all(&setups[1..]).await;
    await_healthy(&nodes).await;

    // Under the same name it would accept the invitation.
    setups[0].config.name = "other".to_owned();
    nodes.push(setups[0].start().await);

    await_split_alarm(&nodes[0]).await;
    // The alarm lasts only if it is raised again.
    nodes[0].0.alarms.raise(Alarm::Split, String::new(), Duration::ZERO);
    await_split_alarm(&nodes[0]).await;
    stop_all(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_seed_forms_a_new_cluster_only_after_a_survivor_without_a_quorum_stops() {
    let _permit = limit_concurrent_clusters().await;
    let mut setups = seed_and_joiner_setups(1, 1);
    let nodes = start_all(&setups).await;
    await_healthy(&nodes).await;
    nodes[0].0.kill().await;
    setups[0].wipe_data();
    let seed = setups[0].start().await;
    await_waiting_message(&seed, &format!("waiting to join through {}", setups[1].peer_address())).await;
    nodes[1].shutdown().await;
    until("it serves alone", async || seed.health().is_ok()).await;
    seed.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_survivors_raise_an_alarm_when_their_only_seed_forms_a_second_cluster() {
    let _permit = limit_concurrent_clusters().await;
    let mut setups = seed_and_joiner_setups(1, 2);
    let mut nodes = start_all(&setups).await;
    await_healthy(&nodes).await;
    for node in &nodes {
        await_control_state(node, "three members", |control| control.nodes().len() == 3).await;
    }
    nodes[0].0.kill().await;
    setups[0].wipe_data();
    // Under the same name it would join the survivors.
    setups[0].config.name = "other".to_owned();
    nodes[0] = setups[0].start().await;
    let expected = format!("split: another cluster answers at the seed {},", setups[0].peer_address());
    for survivor in &nodes[1..] {
        until("it raises the alarm", async || survivor.has_alarm(Alarm::Split)).await;
        let texts = survivor.0.alarms.texts();
        assert!(texts.iter().any(|text| text.starts_with(&expected)), "{texts:?}");
    }
    // A restored cluster is in the same position while an old node still runs.
    await_healthy(&nodes[..1]).await;
    assert!(!nodes[0].has_alarm(Alarm::Split));
    stop_all(&nodes).await;
}
