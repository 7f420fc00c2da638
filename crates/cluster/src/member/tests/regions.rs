//! Three regions in one process, with 40 ms of one-way latency between them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::time::Duration;

use leasehold_limit::{Algorithm, Limit, Operation, TokenRequest, Window};
use leasehold_model::{Key, Nanos, NodeId, RulesVersion, ShardId, Stamp, TenantId};
use leasehold_placement::Shards;
use leasehold_shard::{Acquire, Batch, Command, Demand, LimitSpec, Reply};
use tokio::time::{Instant, sleep};

use super::returning::{restore, save};
use super::support::{
    NodeSetup, TEST_TIMEOUT, WITHOUT_STATE_HASHES, await_control_state, await_healthy,
    limit_concurrent_clusters, seed_and_joiner_setups, seed_setups, start_all, stop_all, until,
};
use crate::{Cluster, Report, RetireError};

const REGIONS: [&str; 3] = ["ap", "eu", "us"];
const ONE_WAY: Duration = Duration::from_millis(40);
/// A window that does not end during a test.
const A_CENTURY: Nanos = Nanos::from_secs(86_400 * 36_500);

/// A cluster with the given number of initial members per region.
fn cross_region(nodes: usize) -> Vec<NodeSetup> {
    let mut setups = seed_setups(REGIONS.len() * nodes);
    for (index, setup) in setups.iter_mut().enumerate() {
        let region = REGIONS[index % REGIONS.len()];
        setup.config.region = region.to_owned();
        let others = REGIONS.into_iter().filter(|other| *other != region);
        setup.config.delays = others.map(|other| (other.to_owned(), ONE_WAY)).collect();
    }
    setups
}

fn one_token(shard: ShardId, operation: Operation) -> Batch {
    let key = Shards::new(4).unwrap().place(Key::from_u128(77 << 64), shard);
    let limit = Limit::new(Algorithm::FixedWindow(Window::Epoch), 1_000, A_CENTURY).unwrap();
    let limit = limit.with_operation(operation);
    let limit = LimitSpec { tenant: TenantId(1), version: RulesVersion(1), since: Stamp::ZERO, limit };
    let demand = Demand { key, limit: 0, ask: TokenRequest::exactly(1), shadow: false };
    let acquire = Acquire { demands: vec![demand], ..Acquire::default() };
    Batch { limits: vec![limit], commands: vec![Command::Acquire(acquire)], ..Batch::default() }
}

/// Measures the latency of acquiring one token on this shard.
async fn acquire_latency(node: &Cluster, shard: ShardId) -> Duration {
    let started = Instant::now();
    let replies = node.propose(one_token(shard, Operation::Check), started + TEST_TIMEOUT).await.unwrap();
    let took = started.elapsed();
    assert!(matches!(replies.as_slice(), [Reply::Acquired(acquired)] if acquired.admitted), "{replies:?}");
    took
}

/// The minimum of several measurements, since machine load only adds latency.
async fn min_latency(node: &Cluster, shard: ShardId) -> Duration {
    let mut min_latency = Duration::MAX;
    for _ in 0..20 {
        min_latency = min_latency.min(acquire_latency(node, shard).await);
    }
    min_latency
}

/// Returns the first report in which every shard has its preferred leader.
async fn await_shard_leaders(nodes: &[Cluster]) -> Report {
    let led = OnceLock::new();
    until("every shard has its preferred leader", async || {
        let Ok(report) = nodes[0].report(WITHOUT_STATE_HASHES).await else { return false };
        report.shards.len() == 4
            && report.shards.iter().all(|shard| shard.leader.is_some() && shard.leader == shard.preferred)
            && led.set(report).is_ok()
    })
    .await;
    led.into_inner().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_check_in_the_home_region_makes_no_cross_region_call() {
    let _permit = limit_concurrent_clusters().await;
    let setups = cross_region(3);
    let nodes = start_all(&setups).await;
    await_healthy(&nodes).await;
    let report = await_shard_leaders(&nodes).await;
    let control = await_control_state(&nodes[0], "a map", |control| control.epoch().0 > 0).await;
    let region: BTreeMap<NodeId, &str> =
        control.nodes().values().map(|record| (record.id, &*record.region)).collect();
    for (placement, shard) in control.map().shards.iter().zip(&report.shards) {
        let home = placement.home.as_deref().unwrap();
        assert!(placement.replicas.len() == 3 && placement.replicas.iter().all(|node| region[node] == home));
        assert_eq!((shard.leader.map(|node| region[&node]), shard.home.as_deref()), (Some(home), Some(home)));
    }
    for (index, node) in nodes.iter().enumerate().take(REGIONS.len()) {
        let at_home = |shard: &ShardId| {
            control.map().shards[usize::try_from(shard.0).unwrap()].home.as_deref() == Some(REGIONS[index])
        };
        let (near, far): (Vec<_>, Vec<_>) = (0..4).map(ShardId).partition(at_home);
        for shard in near {
            let took = min_latency(node, shard).await;
            // Even a one-way message to another region takes this long.
            assert!(took < ONE_WAY, "{shard} from {}: {took:?}", REGIONS[index]);
        }
        let took = acquire_latency(node, far[0]).await;
        assert!(took >= 2 * ONE_WAY, "{} from {}: {took:?}", far[0], REGIONS[index]);
    }
    round_trips_are_reported(&nodes).await;
    every_region_votes_in_the_control_group(&nodes).await;
    stop_all(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_statistics_show_a_lost_regions_shards_and_count_only_checks_that_it_answered() {
    let _permit = limit_concurrent_clusters().await;
    let mut setups = cross_region(1);
    setups.iter_mut().for_each(|setup| setup.config.replicas = 1);
    let nodes = start_all(&setups).await;
    await_healthy(&nodes).await;
    await_shard_leaders(&nodes).await;
    let control = await_control_state(&nodes[0], "a map", |control| control.epoch().0 > 0).await;
    let homes = (0..).map(ShardId).zip(&control.map().shards);
    let lost: Vec<_> = homes.filter(|(_, shard)| shard.home.as_deref() == Some(REGIONS[2])).collect();
    let (node, shard) = (&nodes[0], lost[0].0);
    let soon = || Instant::now() + Duration::from_millis(500);

    acquire_latency(node, shard).await;
    let report = one_token(shard, Operation::Report);
    let Command::Acquire(peek) = &report.commands[0] else { unreachable!() };
    node.preview(&one_token(shard, Operation::Check).limits, peek, soon() + TEST_TIMEOUT).await.unwrap();
    node.propose(report, soon() + TEST_TIMEOUT).await.unwrap();
    until("no shard lacks a leader", async || node.gauges().leaderless == 0).await;
    nodes[2].shutdown().await;
    node.propose(one_token(shard, Operation::Check), soon()).await.unwrap_err();

    until("the lost shards are counted", async || node.gauges().leaderless == lost.len() as u64).await;
    assert_eq!(node.cross_region_checks(), 1);
    stop_all(&nodes[..2]).await;
}

async fn round_trips_are_reported(nodes: &[Cluster]) {
    let own = nodes[0].node();
    let far = |took: &Duration| (2 * ONE_WAY..6 * ONE_WAY).contains(took);
    until("round trips are known", async || {
        let Ok(report) = nodes[0].report(WITHOUT_STATE_HASHES).await else { return false };
        let others = report.members.iter().filter(|member| member.record.id != own);
        others.clone().count() == 8
            && others.into_iter().all(|member| {
                member.round_trip.is_some_and(|took| far(&took) == (*member.record.region != *REGIONS[0]))
            })
    })
    .await;
}

async fn every_region_votes_in_the_control_group(nodes: &[Cluster]) {
    until("one node of each region votes in the control group", async || {
        let Ok(report) = nodes[0].report(WITHOUT_STATE_HASHES).await else { return false };
        let voters = report.members.iter().filter(|member| member.votes);
        let regions: BTreeSet<&str> = voters.clone().map(|member| &*member.record.region).collect();
        voters.count() == 3 && regions.len() == 3
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_that_span_regions_have_stable_leaders() {
    let _permit = limit_concurrent_clusters().await;
    let setups = cross_region(1);
    let nodes = start_all(&setups).await;
    await_healthy(&nodes).await;
    await_shard_leaders(&nodes).await;
    let control = await_control_state(&nodes[0], "a map", |control| control.epoch().0 > 0).await;
    assert!(control.map().shards.iter().all(|placement| placement.home.is_none()));
    for shard in (0..4).map(ShardId) {
        assert!(acquire_latency(&nodes[0], shard).await >= 2 * ONE_WAY, "a majority is in two regions");
    }
    let changes = || nodes.iter().map(|node| node.gauges().leader_changes).collect::<Vec<_>>();
    // Followers hear of the last handover a little later.
    sleep(Duration::from_secs(1)).await;
    let before = changes();
    sleep(Duration::from_secs(4)).await;
    assert_eq!(changes(), before, "leaders changed without a reason");
    stop_all(&nodes).await;
}

/// One node in each of the first two regions.
fn two_regions(mut setups: Vec<NodeSetup>) -> Vec<NodeSetup> {
    for (setup, region) in setups.iter_mut().zip(REGIONS) {
        (setup.config.region, setup.config.replicas) = (region.to_owned(), 1);
    }
    setups
}

/// Charges a token to a regional counter of the second region, and returns what remains.
async fn charge_regional(node: &Cluster) -> u64 {
    let control = await_control_state(node, "a map", |control| control.epoch().0 > 0).await;
    let shard = control.map().at_home(REGIONS[1]).first().copied().unwrap_or(ShardId(0));
    let replies = node.propose(one_token(shard, Operation::Check), Instant::now() + TEST_TIMEOUT).await;
    let Ok([Reply::Acquired(acquired)]) = replies.as_deref() else { panic!("{replies:?}") };
    acquired.decisions[0].remaining
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_region_keeps_its_counters_until_its_nodes_are_overdue() {
    let _permit = limit_concurrent_clusters().await;
    let old_setups = two_regions(seed_setups(2));
    let old = start_all(&old_setups).await;
    await_healthy(&old).await;
    assert_eq!(charge_regional(&old[0]).await, 999);
    let backup = save(&old[0]).await;
    stop_all(&old).await;

    let (setups, mut impatient) = (two_regions(seed_and_joiner_setups(1, 1)), two_regions(seed_setups(1)));
    impatient[0].config.replace_after = Duration::from_secs(3);
    let mut nodes = Vec::new();
    for setup in [&setups[0], &impatient[0]] {
        restore(&backup, setup);
        nodes.push(setup.start().await);
        await_healthy(&nodes).await;
    }
    await_control_state(&nodes[1], "one region is left", |now| now.map().at_home(REGIONS[1]).is_empty())
        .await;

    nodes.push(setups[1].start().await);
    await_healthy(&nodes).await;
    assert_eq!(charge_regional(&nodes[0]).await, 998);
    stop_all(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_that_answers_late_is_not_retired() {
    let _permit = limit_concurrent_clusters().await;
    let mut setups = two_regions(seed_and_joiner_setups(1, 1));
    for (setup, other) in setups.iter_mut().zip([REGIONS[1], REGIONS[0]]) {
        setup.config.delays = [(other.to_owned(), Duration::from_millis(280))].into();
    }
    let nodes = start_all(&setups).await;
    await_control_state(&nodes[1], "it has joined", |control| control.nodes().len() == 2).await;

    let outcome = nodes[0].retire(REGIONS[1].to_owned(), Some("a test".into())).await;

    assert!(matches!(outcome, Err(RetireError::Running(_))), "{outcome:?}");
    stop_all(&nodes).await;
}
