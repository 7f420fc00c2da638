//! What ordinary traffic costs: log entries, and checks that wait for a commit or another region.

use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::join_all;
use leasehold_limit::check::{Answer, Source};
use oorandom::Rand64;
use tokio::time::Instant;

use crate::world::{Call, World, pause, rules};
use crate::{Rng, expect, simulate, sweep};

const COMMIT_MS: u64 = 5;
const CHECKS: u64 = 6_000;

/// Sends 3,000 checks a second, for users whose frequency is about inverse to their rank. Returns the log entries of the
/// second half, and how many of its checks waited for one.
fn skewed(fields: &[&str], processes: &[usize]) -> (u64, usize) {
    simulate(async {
        let (world, mut rng) = (World::new(1, 1, &rules(fields)), Rng(Rand64::new(1)));
        world.cluster.commit_ms.store(COMMIT_MS, Relaxed);
        let waits = async |(nth, user, process): (u64, u64, usize)| {
            pause(nth / 3).await;
            if nth == CHECKS / 2 {
                world.cluster.entries.store(0, Relaxed);
            }
            let sent = Instant::now();
            world.send(process, &Call::check(&user.to_string(), 1)).await;
            nth >= CHECKS / 2 && sent.elapsed().as_millis() >= u128::from(COMMIT_MS)
        };
        let checks = (0..CHECKS).map(|nth| {
            let rank = 1 << rng.below(17);
            (nth, rank + rng.below(rank), rng.pick(processes))
        });
        let waited = join_all(checks.map(waits)).await.into_iter().filter(|&waited| waited).count();
        (world.cluster.entries.load(Relaxed), waited)
    })
}

/// Write-behind alone takes 160 entries in that second.
#[test]
fn keys_that_fit_the_allowance_take_few_leases_and_commits() {
    for (limit, entries_max, waited_max) in [
        ("limit: 100/min", 260, 20),
        ("limit: 100000/month, algorithm: fixed_window", 260, 20),
        ("limit: 20/s", 290, 30),
        ("limit: 1000/s", 260, 15),
    ] {
        for processes in [&[0][..], &[3, 4, 5]] {
            let (entries, waited) = skewed(&[limit], processes);

            assert!(
                entries <= entries_max && waited <= waited_max,
                "{limit} at {processes:?}: {entries} entries, {waited} waited"
            );
        }
    }
}

/// The allowance is one token. Where commits are fast or CPU is scarce, its checks wait for them instead, which takes fewer entries.
#[test]
fn on_a_slow_disk_a_busy_counter_is_flushed_before_its_next_check() {
    for (commit_ms, is_cpu_scarce, waited_max, entries_max) in
        [(1, false, 75, 120), (COMMIT_MS, true, 75, 120), (COMMIT_MS, false, 5, 180)]
    {
        let (waited, entries) = simulate(async {
            let world = World::new(1, 1, &rules(&["limit: 1000/hour"]));
            world.cluster.commit_ms.store(commit_ms, Relaxed);
            world.cluster.is_cpu_scarce.store(is_cpu_scarce, Relaxed);
            // 25 a second, which is too few for a lease at any of the processes.
            let waits = async |nth: usize| {
                pause(40 * nth as u64).await;
                let sent = Instant::now();
                world.send(nth % world.processes.len(), &Call::check("a", 1)).await;
                sent.elapsed().as_millis() >= u128::from(commit_ms)
            };
            let waited = join_all((0..150).map(waits)).await.into_iter().filter(|&waited| waited).count();
            assert_eq!(Call::check("a", 0).used(&world.processes[0]).await[0].1, 851);
            (waited, world.cluster.entries.load(Relaxed))
        });
        assert!(
            waited <= waited_max && entries <= entries_max,
            "{commit_ms} ms: {waited} waited, {entries} entries"
        );
    }
}

/// While every entry names the shared counter, each of its checks waits for the next entry, and times out.
#[test]
fn a_shared_limit_is_leased_even_if_all_its_checks_time_out() {
    let per_user =
        "{ name: burst, per: [user], limit: 20/s }, { name: daily, per: [user], limit: 10000/day }";
    for (overall, others) in
        [("1000000/s", per_user), ("10000000/day", per_user), ("1000000/s", ""), ("10000000/day", "")]
    {
        let undecided = simulate(async {
            let world = World::new(
                1,
                1,
                &format!("domain: api\nlimits: [{{ name: all, limit: {overall} }}, {others}]"),
            );
            world.cluster.commit_ms.store(12, Relaxed);
            let send = async |nth: usize| {
                pause(nth as u64 / 2).await;
                world
                    .send(nth % world.processes.len(), &Call::check(&nth.to_string(), 1).hurried())
                    .await
                    .degraded
            };
            join_all((0..4_000).map(send)).await[2_000..].iter().filter(|&&degraded| degraded).count()
        });
        assert_eq!(undecided, 0, "{overall} beside [{others}]");
    }
}

/// A long timeout permits waiting for other regions, but a flood must not queue up for them.
#[test]
fn an_overloaded_strict_limit_answers_without_waiting_for_other_regions() {
    let limits =
        [("120/min", 2), ("5/s", 5), ("15/s", 15), ("15/s, algorithm: fixed_window", 15), ("30/s", 30)];
    for ((limit, per_second), count) in limits.into_iter().flat_map(|limit| [(limit, 1), (limit, 2)]) {
        let (waited, admitted) = simulate(async {
            let world = World::new(
                3,
                1,
                &rules(&[&format!("limit: {limit}, on_unavailable: deny"), "limit: 100000/day"][..count]),
            );
            let send = async |nth: usize| {
                pause(4 * nth as u64).await;
                let sent = Instant::now();
                let is_allowed = world.send(nth % 3, &Call::check("a", 1)).await.is_allowed();
                (sent.elapsed().as_millis() > 20, is_allowed)
            };
            let steady = join_all((0..3_250).map(send)).await.split_off(750);
            (steady.iter().filter(|answer| answer.0).count(), steady.iter().filter(|answer| answer.1).count())
        });
        // Some 40 of the 2,500 wait if all regions claim at the start of one window, which a millisecond can decide.
        assert!(
            waited <= 60 && admitted.abs_diff(10 * per_second) <= 3,
            "{limit}, {count} rules: {waited} waited, {admitted} admitted"
        );
    }
}

#[test]
fn a_refused_flood_under_exact_limits_takes_no_log_entries() {
    for process in [0, 3] {
        let entries = simulate(async {
            let world =
                World::new(1, 1, &rules(&["limit: 5/day, lease: never", "limit: 50/day, lease: never"]));
            let call = Call::check("a", 1).hurried();
            for nth in 0..100 {
                if nth == 10 {
                    world.cluster.entries.store(0, Relaxed);
                }
                assert_eq!(world.send(process, &call).await.is_allowed(), nth < 5);
            }
            world.cluster.entries.load(Relaxed)
        });
        assert_eq!(entries, 0, "at process {process}");
    }
}

#[test]
fn a_hot_key_is_leased_again_after_a_window_a_crash_or_a_large_cost() {
    sweep(24, async |mut rng| {
        let algorithm = rng.pick(&["fixed_window", "sliding_counter", "token_bucket", "leaky_bucket"]);
        let (cost, count, is_hurried) = (rng.pick(&[1, 1, 7]), 1 + rng.index(2), !rng.one_in(3));
        let size = cost * rng.pick(&[1_500, 100_000]);
        let text =
            rules(&[&format!("limit: {size}/s, algorithm: {algorithm}"), "limit: 10000000/day"][..count]);
        let (world, commit_ms) = (World::new(1, rng.below(u64::MAX), &text), rng.pick(&[1, 4, 12]));
        world.cluster.commit_ms.store(commit_ms, Relaxed);
        let (processes, event) =
            (rng.pick(&[&[0][..], &[3], &[3, 4, 5]]), rng.pick(&["none", "crash", "cost"]));
        let send = async |(nth, &process): (u64, &usize)| {
            pause(2 * nth).await;
            if (nth, event) == (200, "crash") {
                world.cluster.crash(world.shard("a"));
            }
            let call = Call::check("a", if (nth, event) == (200, "cost") { size * 3 / 4 } else { cost });
            let answer = world.send(process, &if is_hurried { call.hurried() } else { call }).await;
            answer.matched().all(|rule| rule.source == Source::Lease)
        };

        let answers = join_all((0..2_500).zip(processes.iter().cycle()).map(send)).await;

        let leased = answers[1_500..].iter().filter(|&&is_leased| is_leased).count();
        expect(leased >= 850, (algorithm, size, cost, count, is_hurried, commit_ms, processes, event, leased))
    });
}

#[test]
fn a_flood_is_refused_locally_and_leaves_a_quiet_sidecar_its_share() {
    sweep(24, async |mut rng| {
        let (rate, commit_ms, is_hurried) = (rng.pick(&[50, 100, 300]), rng.pick(&[1, 7]), !rng.one_in(3));
        let world = World::new(1, rng.below(u64::MAX), &rules(&[&format!("limit: {rate}/s")]));
        world.cluster.commit_ms.store(commit_ms, Relaxed);
        world.send(0, &Call::check("a", rate)).await;
        let send = async |nth: usize| {
            pause(nth as u64).await;
            let (process, call) = (if nth.is_multiple_of(173) { 5 } else { nth % 5 }, Call::check("a", 1));
            (process, world.send(process, &if is_hurried { call.hurried() } else { call }).await)
        };

        let answers = join_all((0..6_000).map(send)).await.split_off(2_000);

        let count = |is_counted: &dyn Fn(usize, &Answer) -> bool| {
            answers.iter().filter(|(process, answer)| is_counted(*process, answer)).count() as u64
        };
        let admitted = count(&|_, answer| answer.is_allowed());
        let quiet_refused = count(&|process, answer| process == 5 && !answer.is_allowed());
        let by_owner = count(&|_, answer| answer.matched().any(|rule| rule.source == Source::Owner));
        expect(
            admitted.abs_diff(4 * rate) <= rate / 2 && quiet_refused <= 5 && by_owner <= 100,
            (rate, commit_ms, is_hurried, admitted, quiet_refused, by_owner),
        )
    });
}

#[test]
fn a_mild_overload_gets_the_rate_and_leaves_a_quiet_sidecar_its_share() {
    sweep(12, async |mut rng| {
        let (rate, percent) = (rng.pick(&[100, 300, 1_000]), rng.pick(&[125, 150, 190]));
        let (burst, commit_ms, is_hurried) = (rate / rng.pick(&[1, 5]), rng.pick(&[1, 7]), rng.one_in(2));
        let world =
            World::new(1, rng.below(u64::MAX), &rules(&[&format!("limit: {rate}/s, burst: {burst}")]));
        world.cluster.commit_ms.store(commit_ms, Relaxed);
        world.send(0, &Call::check("a", burst)).await;
        let call = if is_hurried { Call::check("a", 1).hurried() } else { Call::check("a", 1) };
        let send = async |at_ms: u64, process: usize| {
            pause(at_ms).await;
            Some(world.send(process, &call).await).filter(|_| at_ms >= 2_000)
        };

        let busy = join_all((0..6 * rate * percent / 100).map(|_| send(rng.below(6_000), 2 + rng.index(3))));
        let (busy, quiet) = tokio::join!(busy, join_all((0..60).map(|nth| send(nth * 100, 5))));

        let admitted =
            busy.iter().chain(&quiet).flatten().filter(|answer| answer.is_allowed()).count() as u64;
        let quiet_refused = quiet.iter().flatten().filter(|answer| !answer.is_allowed()).count();
        let by_owner = busy
            .iter()
            .flatten()
            .flat_map(Answer::matched)
            .filter(|rule| rule.source == Source::Owner)
            .count() as u64;
        expect(
            admitted.abs_diff(4 * rate) <= rate / 2 && quiet_refused <= 15 && by_owner <= rate,
            (rate, burst, percent, commit_ms, is_hurried, admitted, quiet_refused, by_owner),
        )
    });
}

#[test]
fn equal_floods_get_similar_shares() {
    sweep(12, async |mut rng| {
        let (rate, commit_ms, is_hurried) = (rng.pick(&[60, 150]), rng.pick(&[1, 7]), rng.one_in(2));
        let (world, sidecars) =
            (World::new(1, rng.below(u64::MAX), &rules(&[&format!("limit: {rate}/s")])), 2 + rng.index(2));
        world.cluster.commit_ms.store(commit_ms, Relaxed);
        let send = async |nth: usize| {
            pause(2 * nth as u64).await;
            let call = Call::check("a", 1);
            world.send(3 + nth % sidecars, &if is_hurried { call.hurried() } else { call }).await.is_allowed()
        };

        let answers = join_all((0..6_000).map(send)).await.split_off(1_000);

        let share =
            |first| answers.iter().skip(first).step_by(sidecars).filter(|&&is_allowed| is_allowed).count();
        let shares: Vec<_> = (0..sidecars).map(share).collect();
        expect(shares.iter().all(|share| share * sidecars >= 5 * rate), (rate, commit_ms, is_hurried, shares))
    });
}

#[test]
fn large_costs_of_a_large_quota_and_checks_beside_a_concurrency_rule_need_no_commit() {
    for (fields, cost) in [
        (&["limit: 10000000/day, algorithm: fixed_window"][..], 400),
        (&["concurrency: 3", "limit: 100/min, shard_with: r0"], 1),
    ] {
        simulate(async {
            let (world, mut waited) = (World::new(1, 1, &rules(fields)), 0);
            for nth in 0..600 {
                pause(2).await;
                let sent = Instant::now();
                world.send(nth % 6, &Call::check(&nth.to_string(), cost)).await;
                waited += u32::from(nth >= 300 && !sent.elapsed().is_zero());
            }
            assert_eq!(waited, 0, "{fields:?}");
        });
    }
}
