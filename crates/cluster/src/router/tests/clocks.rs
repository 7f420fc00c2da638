//! Nodes whose clocks are off lead one after the other.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use leasehold_limit::Algorithm;
use leasehold_model::Nanos;
use leasehold_shard::{Acquire, Bounds, Command, LimitSpec};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::super::*;
use super::nodes::*;

/// More than any test refills, so the bucket never fills up and discards no tokens.
const BURST: u64 = 10_000;
const PER_SECOND: u64 = 100;
const HOUR: i64 = 3_600_000_000_000;
const HALF_MINUTE: i64 = 30_000_000_000;

fn limit() -> LimitSpec {
    spec(Algorithm::TokenBucket { burst: BURST }, PER_SECOND, Nanos::from_secs(1))
}

/// Takes whatever refills in a bucket that was emptied, from any node, until it is stopped.
struct Load {
    stop: Arc<AtomicBool>,
    admitted: Arc<AtomicU64>,
    callers: Vec<JoinHandle<()>>,
    /// The times just before and just after the bucket was emptied.
    emptied: (Instant, Instant),
}

impl Load {
    async fn on(nodes: &TestCluster) -> Self {
        let before = Instant::now();
        let mut everything = one_token_per_key(None, &limit(), &[]);
        let demands = vec![demand(key_on_shard(0, 1), 0, BURST)];
        everything.commands = vec![Command::Acquire(Acquire { demands, ..Acquire::default() })];
        assert!(acquire(&nodes.router(1), everything).await.admitted);
        let emptied = (before, Instant::now());
        let stop = Arc::new(AtomicBool::new(false));
        let admitted = Arc::new(AtomicU64::new(0));
        let callers = nodes.routers().into_iter().cycle().take(12).map(|router| {
            let (stop, admitted) = (Arc::clone(&stop), Arc::clone(&admitted));
            tokio::spawn(async move {
                while !stop.load(Ordering::SeqCst) {
                    let one = one_token_per_key(None, &limit(), &[key_on_shard(0, 1)]);
                    match acquire_within(&router, one, TEST_TIMEOUT).await {
                        Ok(acquired) if acquired.admitted => {
                            admitted.fetch_add(1, Ordering::SeqCst);
                        }
                        _ => sleep(Duration::from_millis(5)).await,
                    }
                }
            })
        });
        let callers = callers.collect();
        Self { stop, admitted, callers, emptied }
    }

    fn admitted(&self) -> u64 {
        self.admitted.load(Ordering::SeqCst)
    }

    /// Stops the load, and checks that the tokens admitted or left match the limit's rate since the bucket was
    /// emptied. The refill of the `leaderless` time may be missing.
    async fn end(self, nodes: &TestCluster, leaderless: Duration) {
        self.stop.store(true, Ordering::SeqCst);
        for caller in self.callers {
            caller.await.unwrap();
        }
        let least_time = self.emptied.1.elapsed().saturating_sub(leaderless);
        let left = remaining(&nodes.router(2), &limit(), key_on_shard(0, 1)).await;
        let most_time = self.emptied.0.elapsed();
        let units = |time: Duration| u64::try_from(time.as_millis()).unwrap() * PER_SECOND / 1000;
        // Clocks are fast or slow by 2 %, and slew toward wall time by 0.1 %.
        let (least, most) = (units(least_time) * 978 / 1000, units(most_time) * 1022 / 1000 + 1);
        let refilled = self.admitted.load(Ordering::SeqCst) + left;
        assert!(refilled <= most, "{refilled} came back, at most {most} may have in {most_time:?}");
        assert!(refilled + 1 >= least, "only {refilled} of {least} came back in {least_time:?}");
    }
}

/// Leadership goes round twice under load.
async fn check_rotating_leaders(set_clock: fn(u64, &TestClock)) {
    let nodes = TestCluster::with_bounds_and_clocks(1, Bounds::default(), set_clock).await;
    let load = Load::on(&nodes).await;
    for leader in [2, 3, 1, 3, 2, 1] {
        sleep(Duration::from_millis(700)).await;
        nodes.move_leader(0, leader).await;
        let before = load.admitted();
        until("the new leader admits", || load.admitted() > before).await;
    }
    // Each of the six handovers may lose up to 300 ms: the new leader resumes the shard clock from the last
    // entry, which reached it with a delay.
    load.end(&nodes, Duration::from_millis(6 * 300)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wall_clocks_an_hour_off_cause_no_overshoot_or_false_denial() {
    check_rotating_leaders(|id, clock| {
        clock.set_offset_and_drift_ppm([0, HOUR, -HOUR][usize::try_from(id - 1).unwrap()], 0)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn skewed_and_drifting_clocks_cause_no_overshoot_or_false_denial() {
    check_rotating_leaders(|id, clock| {
        let id = usize::try_from(id - 1).unwrap();
        clock.set_offset_and_drift_ppm([-HALF_MINUTE, HALF_MINUTE, 0][id], [20_000, -20_000, 0][id]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_was_cut_off_and_leads_again_continues_the_shard_clock() {
    let nodes = TestCluster::with_bounds_and_clocks(1, Bounds::default(), |id, clock| {
        clock.set_offset_and_drift_ppm(if id == 1 { HOUR } else { 0 }, if id == 1 { 20_000 } else { 0 });
    })
    .await;
    let load = Load::on(&nodes).await;
    sleep(Duration::from_millis(300)).await;
    let before = load.admitted();
    nodes.nodes[&1].network_stall.set(true);
    nodes.leader_other_than(0, 1).await;
    until("another leader admits", || load.admitted() > before).await;
    sleep(Duration::from_millis(1_000)).await;
    nodes.nodes[&1].network_stall.set(false);
    until("the node is back", || !nodes.nodes[&1].runner.is_leader(GroupId(1))).await;
    sleep(Duration::from_millis(300)).await;
    nodes.move_leader(0, 1).await;
    sleep(Duration::from_millis(300)).await;
    load.end(&nodes, Duration::from_secs(1)).await;
    nodes.await_equal_replicas(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wall_clock_that_steps_under_the_leader_changes_nothing() {
    let nodes = TestCluster::with_shards(1).await;
    let load = Load::on(&nodes).await;
    for wall_offset_nanos in [HOUR, -HOUR, HALF_MINUTE, 0] {
        nodes.nodes[&1].clock.set_offset_and_drift_ppm(wall_offset_nanos, 0);
        sleep(Duration::from_millis(400)).await;
    }
    load.end(&nodes, Duration::ZERO).await;
}

/// Stops all nodes and restarts those that are listed, each with its wall clock so many hours ahead.
async fn restart_all(nodes: &mut TestCluster, hours_ahead: &[i64]) {
    for id in 1..=3 {
        nodes.kill(id).await;
    }
    for (id, hours) in (1..).zip(hours_ahead) {
        let clock = TestClock::default();
        clock.set_offset_and_drift_ppm(hours * HOUR, 0);
        nodes.start(id, Arc::new(clock)).await;
    }
    nodes.await_control_state().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_an_outage_every_shard_refills_by_the_majority_of_wall_clocks() {
    let mut nodes = TestCluster::with_bounds_and_clocks(4, Bounds::default(), |id, clock| {
        clock.set_offset_and_drift_ppm(if id == 1 { -20 * HOUR } else { 0 }, 0);
    })
    .await;
    // One unit every two hours, read at odd hours.
    let limit = spec(Algorithm::TokenBucket { burst: 50 }, 1, Nanos::from_secs(7_200));
    for shard in 0..3 {
        assert!(
            acquire(&nodes.router(1), one_token_per_key(None, &limit, &[key_on_shard(shard, 1); 50]))
                .await
                .admitted
        );
        nodes.await_equal_replicas(shard).await;
    }
    for (hours_ahead, refilled) in [(&[40, 0, 0][..], 0), (&[5, -20, 5], 2), (&[9, 9], 4)] {
        restart_all(&mut nodes, hours_ahead).await;
        for shard in 0..3 {
            assert_eq!(
                remaining(&nodes.router(2), &limit, key_on_shard(shard, 1)).await,
                refilled,
                "{hours_ahead:?}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_refills_nothing_even_if_every_wall_clock_has_stepped() {
    let nodes = TestCluster::with_shards(1).await;
    assert!(
        acquire(&nodes.router(1), one_token_per_key(None, &hourly_limit(1), &[key_on_shard(0, 1)]))
            .await
            .admitted
    );
    nodes.nodes.values().for_each(|node| node.clock.set_offset_and_drift_ppm(2 * HOUR, 0));
    // The next leader knows that a majority of wall clocks is ahead. Only after an outage may it jump to their time.
    for peer in [1, 2] {
        nodes
            .router(3)
            .clock_catch_up()
            .clock
            .record_peer_time(NodeId(peer), nodes.nodes[&peer].clock.wall());
    }
    nodes.move_leader(0, 3).await;
    assert_eq!(remaining(&nodes.router(3), &hourly_limit(1), key_on_shard(0, 1)).await, 0);
}
