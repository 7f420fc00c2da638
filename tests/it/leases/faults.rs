//! Leases under faults. The hot counter's owner is killed every five seconds. Sidecars are killed, paused for longer
//! than a lease, and partitioned so that their returns are lost.
//!
//! To be independent of machine speed, each phase continues until the event under test has occurred.

use std::env;
use std::time::Duration;

use leasehold_tests::bound::{Bound, charged_within};
use leasehold_tests::cluster::{Plan, TestCluster};
use leasehold_tests::load::{Answer, Running, Source};
use leasehold_tests::machine::{Permit, speed_goal};
use leasehold_tests::{Deadline, Http, Timeline};
use tokio::task::JoinSet;

use super::LEASE_EXPIRY;
use super::fleet::Fleet;
use super::traffic::{check_every_key, load, send_check};
use crate::cluster::busy_shard;

const RULES: &str = "
domain: shop
limits:
  - { name: hot, per: [hot], limit: 100/second, burst: 50, on_unavailable: deny }
  - { name: some, per: [some], limit: 10/5s, on_unavailable: deny }
  - { name: idle, per: [idle], limit: 100000/8760h, algorithm: fixed_window, on_unavailable: deny }
";

/// A shard clock slews toward wall time by at most 0.1 %. The burst is small, because a large one could hide tokens
/// that were granted twice.
const HOT: Bound =
    Bound { burst: 50, units: 100, period: Duration::from_secs(1), fast_ppm: 1_000, over_ppm: 0 };
const SOME: Bound =
    Bound { burst: 10, units: 10, period: Duration::from_secs(5), fast_ppm: 1_000, over_ppm: 0 };

/// The keys of the rule `some`. A few are at their limit, and most are rarely checked.
const COUNTERS: usize = 10_000;

const SIDECARS: usize = 4;

/// The default length of the fault phase.
const FAULT_PHASE: Duration = Duration::from_secs(22);

const BETWEEN_KILLS: Duration = Duration::from_secs(5);
const KILLS_MIN: u64 = 3;
const DOWN_FOR: Duration = Duration::from_secs(1);

/// Longer than a lease lasts.
const PAUSED_FOR: Duration = Duration::from_secs(6);
const CUT_OFF_FOR: Duration = Duration::from_secs(4);

/// Enough consecutive checks for a lease that outlasts them.
const BEFORE_IDLING: usize = 20;

/// The length of the measurement after recovery.
const STEADY_PHASE: Duration = Duration::from_secs(10);

/// The share of a saturated counter's refill that leasing may withhold without faults. That is 30 tokens here, similar
/// to the up to 37 that are outstanding at either end of the measurement.
const UNDERSHOOT_MAX_PERCENT: u64 = 3;

/// The goal for the longest gap between admissions. It allows for a failover of debug builds on two shared cores.
const WITHOUT_GRANT_MAX: Duration = Duration::from_secs(5);

/// The timeout for the cluster to converge.
const SETTLES_WITHIN: Duration = Duration::from_secs(60);

fn fault_phase() -> Duration {
    let minutes = env::var("LEASEHOLD_LEASES_MINUTES").ok();
    minutes.map_or(FAULT_PHASE, |text| {
        Duration::from_secs(
            60 * text.parse::<u64>().expect("LEASEHOLD_LEASES_MINUTES is a number of minutes"),
        )
    })
}

/// Repeatedly kills and restarts a shard's leader. Returns the number of kills.
async fn kill_owners(cluster: &mut TestCluster, shard: u32, ends: Deadline) -> u64 {
    let mut kills = 0;
    while !ends.passed() || kills < KILLS_MIN {
        let next = Deadline::after(BETWEEN_KILLS);
        cluster.wait_for_leaders(SETTLES_WITHIN).await;
        let owner = cluster.wait_for_leader_of(shard, SETTLES_WITHIN).await;
        cluster.kill(owner);
        kills += 1;
        tokio::time::sleep(DOWN_FOR).await;
        cluster.restart(owner);
        cluster.wait_until_ready(owner).await;
        tokio::time::sleep(BETWEEN_KILLS.saturating_sub(next.elapsed())).await;
    }
    kills
}

#[derive(Debug, Default)]
struct SidecarFaults {
    /// Each round has one kill, one pause and one partition.
    rounds: u64,
    /// Tokens returned during a partition.
    lost_returns: u64,
}

/// Makes a sidecar hold a lease, which it returns after two idle seconds. Under the other rules it may hold nothing, because their
/// counters are used up or have no owner.
async fn take_idle_lease(sidecar: &Http, value: usize) {
    let deadline = Deadline::after(SETTLES_WITHIN);
    loop {
        let mut last = Answer::Failed;
        for _ in 0..BEFORE_IDLING {
            last = send_check(sidecar, "idle", value).await;
        }
        if last == Answer::Admitted(Source::Lease) {
            return;
        }
        assert!(!deadline.passed(), "the sidecar took no lease: {last:?}");
        tokio::time::sleep(DOWN_FOR / 10).await;
    }
}

/// Kills, pauses and partitions sidecars in rotation, until `ends` has passed and at least one return was lost.
async fn inject_sidecar_faults(fleet: &mut Fleet, ends: Deadline) -> SidecarFaults {
    let mut faults = SidecarFaults::default();
    let mut indexes = (0..SIDECARS).cycle();
    let mut next = || indexes.next().expect("a cycle has no end");
    let last = Deadline::after(ends.left() + 3 * SETTLES_WITHIN);
    while !ends.passed() || faults.lost_returns == 0 {
        assert!(!last.passed(), "no partitioned sidecar returned tokens: {faults:?}");
        let killed = next();
        take_idle_lease(&fleet.http(killed), 1).await;
        fleet.replace(killed).await;
        let paused = next();
        fleet.pause(paused);
        tokio::time::sleep(PAUSED_FOR).await;
        fleet.resume(paused);
        let partitioned = next();
        take_idle_lease(&fleet.http(partitioned), 0).await;
        fleet.cut_off(partitioned);
        let before = fleet.returned_tokens(partitioned).await;
        tokio::time::sleep(CUT_OFF_FOR).await;
        assert!(fleet.degraded(partitioned).await.is_some(), "the partition had no effect");
        faults.lost_returns += fleet.returned_tokens(partitioned).await - before;
        fleet.heal();
        faults.rounds += 1;
    }
    faults
}

/// The tokens of leases that expired without a report from their holder, over all shards.
async fn expired(cluster: &TestCluster) -> u64 {
    let deadline = Deadline::after(SETTLES_WITHIN);
    loop {
        let reported = cluster.admin_http(0).get("/v1/leases").await.json();
        if reported["shards_unanswered"] == 0 {
            return reported["totals"]["lapsed"]
                .as_u64()
                .unwrap_or_else(|| panic!("no totals in {reported}"));
        }
        assert!(!deadline.passed(), "{reported}");
    }
}

/// Returns an interval in which demand for the hot counter was well above its limit. A busy machine may need several
/// attempts.
async fn saturated_interval(hot: &Running, clock: Timeline) -> (u64, u64) {
    let deadline = Deadline::after(SETTLES_WITHIN);
    loop {
        let (from, answered) = (clock.now_ns(), hot.begun());
        tokio::time::sleep(STEADY_PHASE).await;
        let (to, answered) = (clock.now_ns(), hot.begun() - answered);
        let exact = refilled(from, to);
        if answered > exact + exact / 4 {
            return (from, to);
        }
        assert!(
            !deadline.passed(),
            "{answered} checks in {STEADY_PHASE:?} do not saturate a limit of {exact}"
        );
    }
}

/// The hot counter's refill between two timestamps in nanoseconds.
const fn refilled(from: u64, to: u64) -> u64 {
    HOT.units * (to - from) / 1_000_000_000
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn leased_limits_hold_under_faults_and_are_reached_after_recovery() {
    let _permit = Permit::busy();
    let mut cluster = TestCluster::start(Plan::of_three(RULES)).await;
    let mut fleet = Fleet::start(&cluster.all_clients(), SIDECARS).await;
    let clock = Timeline::start();
    // Enough load to saturate the counter, even on a busy machine.
    let hot = load("hot", 1, 6 * SIDECARS, 20).start(fleet.servers(), clock);
    let shard = cluster.wait_for("a shard has the hot counter", SETTLES_WITHIN, busy_shard).await;
    let some = load("some", COUNTERS, 4 * SIDECARS, 20).start(fleet.servers(), clock);
    let mut key_scan = JoinSet::new();
    key_scan.spawn(check_every_key(fleet.servers(), clock, ("some", COUNTERS), SETTLES_WITHIN));

    let (ends, faults_began) = (Deadline::after(fault_phase()), clock.now_ns());
    let (kills, faults) =
        tokio::join!(kill_owners(&mut cluster, shard, ends), inject_sidecar_faults(&mut fleet, ends));
    let (faults_ended, answered) = (clock.now_ns(), hot.begun() + some.begun());
    let hops_during_faults = fleet.hops().await;
    let recovered = fleet.wait_until_none_is_degraded().await;
    for traffic in [&hot, &some] {
        traffic.wait_until_denied(SETTLES_WITHIN).await;
    }
    let mut some = some.stop().await;
    some.checks.extend(key_scan.join_all().await.concat());
    // Wait for the leases of killed sidecars to expire.
    tokio::time::sleep(LEASE_EXPIRY).await;
    let (expired, hops_before, checks_before) = (expired(&cluster).await, fleet.hops().await, hot.begun());
    let (steady_from, steady_to) = saturated_interval(&hot, clock).await;
    let (hops_after, checks_after) = (fleet.hops().await, hot.begun());
    let hot = hot.stop().await;
    fleet.wait_until_none_is_degraded().await;

    let operations = hot.operations(0);
    let between = |from, to| (charged_within(&operations, from, to), refilled(from, to));
    println!("{kills} owners killed; sidecars: {faults:?}; {expired} tokens expired");
    println!("hot, 100/s: {hot}");
    println!("10,000 others, 10/5s each: {some}");
    let leased = hot.admitted_by(Source::Lease, 0..u64::MAX);
    let ((admitted, exact), hops) =
        (between(faults_began, faults_ended), per_mille(hops_during_faults, answered));
    println!(
        "fault phase: hot {admitted} of {exact}, {leased} in all by leases; {hops} hops of 1000 decisions"
    );
    hot.assert_within(HOT);
    some.assert_within(SOME);
    assert!(leased > 0 && expired > 0, "{leased} checks decided by leases, {expired} tokens expired");
    let longest = hot.longest_without_grant();
    speed_goal(longest < WITHOUT_GRANT_MAX, &format!("{longest:?} without a grant"));

    let (admitted, exact) = between(steady_from, steady_to);
    let hops = per_mille(hops_after - hops_before, checks_after - checks_before);
    println!("steady phase: hot {admitted} of {exact} in {STEADY_PHASE:?}; {hops} hops of 1000 decisions");
    println!("no sidecar degraded {recovered:?} after the faults");
    assert!(
        admitted * 100 >= exact * (100 - UNDERSHOOT_MAX_PERCENT),
        "{admitted} of {exact} after recovery: more than {UNDERSHOOT_MAX_PERCENT} % were withheld"
    );
}

fn per_mille(part: u64, of: u64) -> u64 {
    part * 1_000 / of.max(1)
}
