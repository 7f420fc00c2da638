//! A cluster that leases to sidecars, under faults: the owner of the hot counter is killed every five seconds, and
//! sidecars are killed, stopped for longer than a lease, and cut off, what they hand back meanwhile being lost.
//!
//! Nothing is taken for granted of the machine: whatever the test is about is waited for, or gone on with until it was.

use std::env;
use std::time::Duration;

use leasehold_tests::bound::{Bound, charged_within};
use leasehold_tests::cluster::{Plan, TestCluster};
use leasehold_tests::load::{Running, Source};
use leasehold_tests::machine::{Permit, speed_goal};
use leasehold_tests::{Deadline, Timeline};
use tokio::task::JoinSet;

use super::LEASE_IS_OVER;
use super::fleet::Fleet;
use super::traffic::{ask, load, walk};
use crate::cluster::busy_shard;

const RULES: &str = "
domain: shop
limits:
  - { name: hot, per: [hot], limit: 100/second, burst: 50, on_unavailable: deny }
  - { name: some, per: [some], limit: 10/5s, on_unavailable: deny }
  - { name: idle, per: [idle], limit: 100000/8760h, algorithm: fixed_window, on_unavailable: deny }
";

/// The servers' line leans toward wall time by 0.1 % at most. The less may be had at once, the less can be granted twice
/// without being seen.
const HOT: Bound =
    Bound { burst: 50, units: 100, period: Duration::from_secs(1), fast_ppm: 1_000, over_ppm: 0 };
const SOME: Bound =
    Bound { burst: 10, units: 10, period: Duration::from_secs(5), fast_ppm: 1_000, over_ppm: 0 };

/// Counters of `some`. A few are at their limits, and most are asked for once in a while.
const COUNTERS: usize = 10_000;

const SIDECARS: usize = 4;

/// How long the trouble lasts unless minutes are asked for.
const TROUBLE: Duration = Duration::from_secs(22);

const BETWEEN_KILLS: Duration = Duration::from_secs(5);
const KILLS_MIN: u64 = 3;
const DOWN_FOR: Duration = Duration::from_secs(1);

/// Longer than a lease lasts.
const STOPPED_FOR: Duration = Duration::from_secs(6);
const CUT_OFF_FOR: Duration = Duration::from_secs(4);

/// Checks in a row of a counter that is asked for no more after that: some are held of it then, and go back in two seconds.
const BEFORE_IDLING: usize = 20;

/// How long the exact limit is measured once it is calm.
const CALM: Duration = Duration::from_secs(10);

/// What leasing may cost a counter that is asked for all the time, in hundredths of what comes back: the goal of leases in
/// calm. That is 30 units here. What sidecars hold when the while ends, or began, is as much: up to 37 may be out at a time.
const UNDERSHOOT_MAX_PERCENT: u64 = 3;

/// Four sidecars hold some of the hot counter's units, and its owner is replaced within this: of unoptimised nodes that
/// share two cores with other tests.
const WITHOUT_GRANT_MAX: Duration = Duration::from_secs(5);

/// Nothing on this machine takes longer to settle.
const SETTLES_WITHIN: Duration = Duration::from_secs(60);

fn trouble_lasts() -> Duration {
    let minutes = env::var("LEASEHOLD_LEASES_MINUTES").ok();
    minutes.map_or(TROUBLE, |text| {
        Duration::from_secs(
            60 * text.parse::<u64>().expect("LEASEHOLD_LEASES_MINUTES is a number of minutes"),
        )
    })
}

/// Kills the leader of a shard again and again. Returns how often.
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

/// What became of the sidecars.
#[derive(Debug, Default)]
struct Troubled {
    /// How often one was killed, one stopped and one cut off.
    rounds: u64,
    /// Units that were handed back while nobody heard of it.
    lost_returns: u64,
}

/// Troubles one sidecar after the other: kills it, stops it, cuts it off, until one has handed something back in vain.
async fn trouble_sidecars(fleet: &mut Fleet, ends: Deadline) -> Troubled {
    let mut troubled = Troubled::default();
    let mut places = (0..SIDECARS).cycle();
    let mut next = || places.next().expect("a cycle has no end");
    let last = Deadline::after(ends.left() + 3 * SETTLES_WITHIN);
    while !ends.passed() || troubled.lost_returns == 0 {
        assert!(!last.passed(), "a sidecar that is cut off never hands anything back: {troubled:?}");
        fleet.replace(next()).await;
        let stopped = next();
        fleet.pause(stopped);
        tokio::time::sleep(STOPPED_FOR).await;
        fleet.resume(stopped);
        let alone = next();
        let http = fleet.http(alone);
        for _ in 0..BEFORE_IDLING {
            ask(&http, "idle", 0).await;
        }
        fleet.cut_off(alone);
        let before = fleet.handed_back(alone).await;
        tokio::time::sleep(CUT_OFF_FOR).await;
        assert!(fleet.degraded(alone).await.is_some(), "the cut cut nothing off");
        troubled.lost_returns += fleet.handed_back(alone).await - before;
        fleet.heal();
        troubled.rounds += 1;
    }
    troubled
}

/// Units whose leases ended without a word from who held them, as all owners together say.
async fn lapsed(cluster: &TestCluster) -> u64 {
    let within = Deadline::after(SETTLES_WITHIN);
    loop {
        let reported = cluster.admin_http(0).get("/v1/leases").await.json();
        if reported["shards_unanswered"] == 0 {
            return reported["totals"]["lapsed"]
                .as_u64()
                .unwrap_or_else(|| panic!("no totals in {reported}"));
        }
        assert!(!within.passed(), "{reported}");
    }
}

/// A while in which the hot counter was asked for well above its limit: a busy machine may take several.
async fn calm(hot: &Running, clock: Timeline) -> (u64, u64) {
    let within = Deadline::after(SETTLES_WITHIN);
    loop {
        let (from, answered) = (clock.now_ns(), hot.begun());
        tokio::time::sleep(CALM).await;
        let (to, answered) = (clock.now_ns(), hot.begun() - answered);
        let exact = refilled(from, to);
        if answered > exact + exact / 4 {
            return (from, to);
        }
        assert!(!within.passed(), "{answered} checks in {CALM:?} don't try a limit of {exact}");
    }
}

/// What comes back of the hot counter between two moments.
const fn refilled(from: u64, to: u64) -> u64 {
    HOT.units * (to - from) / 1_000_000_000
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn limits_hold_while_owners_and_sidecars_die_stop_and_are_cut_off_and_are_reached_when_it_is_calm() {
    let _permit = Permit::busy();
    let mut cluster = TestCluster::start(Plan::of_three(RULES)).await;
    let mut fleet = Fleet::start(&cluster.all_clients(), SIDECARS).await;
    let clock = Timeline::start();
    // Well above its limit, on a busy machine as well: the counter is at it all the time.
    let hot = load("hot", 1, 3 * SIDECARS, 10).start(fleet.servers(), clock);
    let shard = cluster.wait_for("the hot counter is somewhere", SETTLES_WITHIN, busy_shard).await;
    let some = load("some", COUNTERS, 4 * SIDECARS, 20).start(fleet.servers(), clock);
    let mut walking = JoinSet::new();
    walking.spawn(walk(fleet.servers(), clock, ("some", COUNTERS), SETTLES_WITHIN));

    let (ends, trouble_began) = (Deadline::after(trouble_lasts()), clock.now_ns());
    let (kills, troubled) =
        tokio::join!(kill_owners(&mut cluster, shard, ends), trouble_sidecars(&mut fleet, ends));
    let (trouble_ended, answered) = (clock.now_ns(), hot.begun() + some.begun());
    let hops_in_trouble = fleet.hops().await;
    let recovered = fleet.wait_until_none_is_degraded().await;
    for traffic in [&hot, &some] {
        traffic.wait_until_denied(SETTLES_WITHIN).await;
    }
    let mut some = some.stop().await;
    some.checks.extend(walking.join_all().await.concat());
    // What dead sidecars held comes back no sooner.
    tokio::time::sleep(LEASE_IS_OVER).await;
    let (lapsed, hops_before, asked_before) = (lapsed(&cluster).await, fleet.hops().await, hot.begun());
    let (calm_from, calm_to) = calm(&hot, clock).await;
    let (hops_after, asked_after) = (fleet.hops().await, hot.begun());
    let hot = hot.stop().await;
    fleet.wait_until_none_is_degraded().await;

    let operations = hot.operations(0);
    let between = |from, to| (charged_within(&operations, from, to), refilled(from, to));
    println!("{kills} owners killed; sidecars: {troubled:?}; {lapsed} units lapsed");
    println!("hot, 100/s: {hot}");
    println!("10,000 others, 10/5s each: {some}");
    let leased = hot.admitted_by(Source::Lease, 0..u64::MAX);
    let ((admitted, exact), hops) =
        (between(trouble_began, trouble_ended), per_mille(hops_in_trouble, answered));
    println!(
        "in trouble: hot {admitted} of {exact}, {leased} in all by leases; {hops} hops of 1000 decisions"
    );
    hot.assert_within(HOT);
    some.assert_within(SOME);
    assert!(leased > 0 && lapsed > 0, "{leased} checks decided by leases, {lapsed} units lapsed");
    let longest = hot.longest_without_grant();
    speed_goal(longest < WITHOUT_GRANT_MAX, &format!("{longest:?} without a grant"));

    let (admitted, exact) = between(calm_from, calm_to);
    let hops = per_mille(hops_after - hops_before, asked_after - asked_before);
    println!("calm: hot {admitted} of {exact} in {CALM:?}; {hops} hops of 1000 decisions");
    println!("no sidecar degraded {recovered:?} after the trouble");
    assert!(
        admitted * 100 >= exact * (100 - UNDERSHOOT_MAX_PERCENT),
        "{admitted} of {exact} when it was calm again: more than {UNDERSHOOT_MAX_PERCENT} % were withheld"
    );
}

fn per_mille(part: u64, of: u64) -> u64 {
    part * 1_000 / of.max(1)
}
