//! Recovery from a *rollback*: a disk has lost writes that it had synced.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::super::*;
use super::cluster::{Cluster, TIMEOUT, until};

const GROUP: GroupId = GroupId(0);
/// Longer than a starting replica's wait for its peers, plus an election.
const WOULD_HAVE_ELECTED: Duration = Duration::from_millis(2_500);

#[derive(Clone, Copy, Debug)]
enum Loss {
    Truncated,
    Zeroed,
    OlderCopy,
}

fn copy(from: &Path, to: &Path) {
    fs::remove_dir_all(to).unwrap();
    assert!(Command::new("cp").arg("-R").args([from, to]).status().unwrap().success());
}

/// Commits 40 entries, kills `victim` and takes many of them from its disk. Returns all that was committed.
async fn commit_and_lose(cluster: &mut Cluster, victim: u64, loss: Loss) -> Vec<Bytes> {
    let (dir, older) = (cluster.dirs[&victim].path().to_owned(), tempfile::tempdir().unwrap());
    let running: Vec<u64> = cluster.nodes.keys().copied().collect();
    cluster.await_same_state(GROUP, &running).await;
    copy(&dir, older.path());
    for entry in 0..40 {
        cluster.propose(GROUP, &entry.to_string()).await;
    }
    cluster.await_same_state(GROUP, &running).await;
    let committed = cluster.applied_entries(victim, GROUP);
    cluster.kill(victim).await;
    let segment = dir.join("log/0000000000000001.seg");
    let mut bytes = fs::read(&segment).unwrap();
    let half = bytes.iter().rposition(|byte| *byte != 0).unwrap() / 2;
    bytes[half..].fill(0);
    match loss {
        Loss::Truncated => fs::write(segment, &bytes[..half]).unwrap(),
        Loss::Zeroed => fs::write(segment, bytes).unwrap(),
        Loss::OlderCopy => copy(older.path(), &dir),
    }
    committed
}

async fn three_nodes_leader_first() -> (Cluster, [u64; 3]) {
    let cluster = Cluster::three_nodes_with_groups(1, |_| {}).await;
    let leader = cluster.leader(GROUP).await;
    (cluster, [leader, leader % 3 + 1, (leader + 1) % 3 + 1])
}

async fn assert_all_have(cluster: &Cluster, committed: &[Bytes]) {
    assert!(cluster.propose(GROUP, "after").await > committed.len());
    cluster.await_same_state(GROUP, &[1, 2, 3]).await;
    assert!(cluster.applied_entries(1, GROUP).starts_with(committed));
    until("all are rebuilt", || cluster.nodes.values().all(|node| node.runner.rebuilding() == 0)).await;
    assert_eq!(*cluster.fatal_errors.lock(), [""; 0]);
}

async fn assert_nobody_is_elected(cluster: &Cluster) {
    tokio::time::sleep(WOULD_HAVE_ELECTED).await;
    assert!(cluster.nodes.values().all(|node| !node.runner.is_leader(GROUP)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_or_follower_that_lost_entries_gets_them_back() {
    let mut cases = tokio::task::JoinSet::new();
    for loss in [Loss::Truncated, Loss::Zeroed, Loss::OlderCopy] {
        for (victim, third_was_down) in [(0, false), (0, true), (1, false), (1, true)] {
            cases.spawn(async move {
                let (mut cluster, nodes) = three_nodes_leader_first().await;
                if third_was_down {
                    cluster.kill(nodes[2]).await;
                }
                let committed = commit_and_lose(&mut cluster, nodes[victim], loss).await;
                cluster.start(nodes[victim]).await;
                if third_was_down {
                    cluster.start(nodes[2]).await;
                }
                assert_all_have(&cluster, &committed).await;
            });
        }
    }
    cases.join_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_noticed_loss_waits_for_the_only_intact_copy_across_restarts() {
    let check = async |loss| {
        let (mut cluster, [victim, intact, stale]) = three_nodes_leader_first().await;
        cluster.kill(stale).await;
        let committed = commit_and_lose(&mut cluster, victim, loss).await;
        if matches!(loss, Loss::OlderCopy) {
            // Only a peer can reveal this one.
            cluster.start(victim).await;
            until("the loss is noticed", || cluster.runner(victim).rebuilding() == 1).await;
            cluster.kill(intact).await;
        } else {
            cluster.kill(intact).await;
            cluster.start(victim).await;
        }
        cluster.kill(victim).await;
        cluster.start(victim).await;
        cluster.start(stale).await;
        assert_nobody_is_elected(&cluster).await;
        cluster.start(intact).await;
        assert_all_have(&cluster, &committed).await;
        until("the rollback is over", || !cluster.nodes[&victim].log.lost_writes().is_detected()).await;
    };
    tokio::join!(
        Box::pin(check(Loss::Truncated)),
        Box::pin(check(Loss::Zeroed)),
        Box::pin(check(Loss::OlderCopy))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_intact_nodes_start_without_the_third_in_a_new_term() {
    let (mut cluster, nodes) = three_nodes_leader_first().await;
    let before = cluster.runner(nodes[0]).term_led(GROUP);
    for node in nodes {
        cluster.kill(node).await;
    }
    cluster.start(nodes[0]).await;
    cluster.start(nodes[1]).await;
    assert!(cluster.runner(cluster.leader(GROUP).await).term_led(GROUP) > before);
    assert!(cluster.nodes.values().all(|node| !node.log.lost_writes().is_detected()));
}

/// A restarted node replays old shard maps, which name it as an initial voter of groups that it has left since.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_first_voters_do_not_create_their_group_a_second_time() {
    let (mut cluster, nodes) = three_nodes_leader_first().await;
    cluster.await_same_state(GROUP, &nodes).await;
    cluster.runner(nodes[0]).change_voters(GROUP, &[NodeId(nodes[0])].into(), TIMEOUT).await.unwrap();
    cluster.kill(nodes[0]).await;
    for node in cluster.nodes.values() {
        node.runner.remove_group(GROUP).await.unwrap();
        node.runner.create_group(GROUP, &nodes.map(NodeId).into()).await.unwrap();
    }
    assert_nobody_is_elected(&cluster).await;
}
