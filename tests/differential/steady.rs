//! Leases do not cost a steady caller its rate, whatever its costs and the bucket's burst.

use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::join_all;
use leasehold_limit::check::Source;

use crate::world::{Call, World, pause, rules};
use crate::{ALGORITHMS, expect, sweep, sweep_with};

fn bucket(rate: u64, burst: u64) -> String {
    rules(&[&format!("limit: {rate}/s, burst: {burst}")])
}

#[test]
fn a_caller_that_leaves_a_third_of_the_burst_is_never_refused() {
    sweep_with(60, &[211, 354, 355, 357, 402, 593, 705, 714, 830, 1_013, 1_548], async |mut rng| {
        let (rate, burst, costs) = rng.pick(&[
            (50, 6, &[1][..]),
            (50, 12, &[1]),
            (100, 9, &[1]),
            (100, 30, &[1]),
            (100, 100, &[1]),
            (300, 15, &[1]),
            (300, 60, &[1]),
            (1_000, 100, &[1, 5, 9]),
            (1_000, 1_000, &[10, 20, 80]),
            (1_000, 1_000, &[5, 5, 5, 5, 5, 5, 5, 5, 5, 400]),
        ]);
        let (regions, is_hurried, percent) = (rng.pick(&[1, 1, 3]), rng.one_in(2), rng.pick(&[60, 95]));
        let (world, smaller) = (
            World::new(regions, rng.below(u64::MAX), &bucket(rate, burst)),
            World::new(1, 0, &bucket(rate, burst * 2 / 3)),
        );
        let processes = rng.pick(&[&[0][..], &[3], &[0, 3]]);
        let gap_us = 100_000_000 * costs.iter().sum::<u64>() / costs.len() as u64 / rate / percent;
        let calls: Vec<_> = (0..4_000_000 / gap_us)
            .map(|_| (rng.below(4_000), rng.pick(processes), rng.pick(costs)))
            .collect();
        if rng.one_in(4) {
            world.cluster.commit_ms.store(7, Relaxed);
        }
        let is_refused = async |(at_ms, process, cost)| {
            pause(at_ms).await;
            let call = if is_hurried { Call::check("a", cost).hurried() } else { Call::check("a", cost) };
            call.send(&smaller.oracle).await.expect("an answer").is_allowed()
                && !world.send(process, &call).await.is_allowed()
        };

        let answers = join_all(calls.into_iter().map(is_refused)).await;

        let refused = answers.iter().filter(|&&is_refused| is_refused).count();
        expect(
            refused == 0,
            (rate, burst, costs.last(), regions, is_hurried, percent, processes, refused, answers.len()),
        )
    });
}

#[test]
fn a_flood_gets_the_rate_of_a_bucket_with_a_small_burst() {
    sweep(24, async |mut rng| {
        let (rate, burst, is_hurried) = (rng.pick(&[50, 100, 400]), rng.pick(&[5, 10, 30]), rng.one_in(2));
        let world = World::new(1, rng.below(u64::MAX), &bucket(rate, burst));
        let processes = rng.pick(&[&[0][..], &[3], &[0, 1, 2]]);
        let commit_ms = rng.pick(&[1, 7]);
        world.cluster.commit_ms.store(commit_ms, Relaxed);
        let call = if is_hurried { Call::check("a", 1).hurried() } else { Call::check("a", 1) };
        let send = async |(nth, &process): (u64, &usize)| {
            pause(nth * 500 / rate).await;
            u64::from(world.send(process, &call).await.is_allowed())
        };

        let admitted: u64 =
            join_all((0..6 * rate).zip(processes.iter().cycle()).map(send)).await.iter().sum();

        expect(
            (27 * rate / 10..=3 * rate + burst + 2).contains(&admitted),
            (rate, burst, is_hurried, commit_ms, processes, admitted),
        )
    });
}

#[test]
fn a_flood_on_a_small_burst_leaves_a_quiet_sidecar_most_of_its_requests() {
    sweep(24, async |mut rng| {
        let (rate, burst) = rng.pick(&[(100, 10), (100, 15), (200, 20), (400, 20), (400, 60)]);
        let (world, is_hurried) = (World::new(1, rng.below(u64::MAX), &bucket(rate, burst)), rng.one_in(2));
        let call = if is_hurried { Call::check("a", 1).hurried() } else { Call::check("a", 1) };
        let send = async |at_ms, process| {
            pause(at_ms).await;
            u64::from(world.send(process, &call).await.is_allowed())
        };

        let flood = join_all((0..4_000).map(|at_ms| send(at_ms, 3)));
        let (flood, quiet) = tokio::join!(flood, join_all((0..75).map(|nth| send(nth * 53, 5))));

        let (flood, quiet) = (flood.iter().sum::<u64>(), quiet.iter().sum::<u64>());
        expect(quiet >= 60 && flood + quiet >= 36 * rate / 10, (rate, burst, is_hurried, flood, quiet))
    });
}

#[test]
fn a_busy_key_is_served_from_leases_at_any_cost() {
    sweep(24, async |mut rng| {
        let limits = ["limit: 10000000/day, algorithm: fixed_window", "limit: 6000000/min"];
        let limits = rng.pick(&[&limits[..], &limits[..1], &limits[1..]]);
        let world = World::new(1, rng.below(u64::MAX), &rules(limits));
        world.cluster.commit_ms.store(3, Relaxed);
        let (costs, gap_ms) = (rng.pick(&[&[1][..], &[10], &[100], &[20, 50, 100]]), rng.pick(&[12, 40]));
        let mut misses = 0;
        for nth in 0..250 {
            let answer = world.send(0, &Call::check("a", rng.pick(costs)).hurried()).await;
            misses += u32::from(nth >= 50 && answer.matched().any(|rule| rule.source != Source::Lease));
            pause(gap_ms).await;
        }
        expect(misses <= 10, (limits, costs, gap_ms, misses))
    });
}

#[test]
fn windows_admit_nearly_as_much_as_at_one_node() {
    sweep_with(24, &[29, 64, 167, 231], async |mut rng| {
        let algorithm = rng.pick(&["sliding_log", "sliding_counter", "fixed_window", "token_bucket"]);
        let (rate, cost) = rng.pick(&[(60, 1), (150, 1), (400, 1), (2_000, 10)]);
        let rules = rules(&[&format!("limit: {rate}/s, algorithm: {algorithm}")]);
        let world = World::new(1, rng.below(u64::MAX), &rules);
        let (percent, is_hurried) = (rng.pick(&[70, 90, 130, 250]), rng.one_in(2));
        let processes = rng.pick(&[&[3][..], &[0, 3], &[0, 1, 2, 3, 4, 5]]);
        let call = if is_hurried { Call::check("a", cost).hurried() } else { Call::check("a", cost) };
        let calls = (0..6 * rate / cost * percent / 100).map(|_| (rng.below(6_000), rng.pick(processes)));
        let send = async |(at_ms, process)| {
            pause(at_ms).await;
            let expected = call.send(&world.oracle).await.expect("an answer").is_allowed();
            [expected, world.send(process, &call).await.is_allowed()]
        };

        let answers = join_all(calls.map(send)).await;

        let [expected, admitted] = [0, 1].map(|side| answers.iter().filter(|both| both[side]).count());
        let percent_min = if expected == answers.len() { 98 } else { 93 };
        expect(
            100 * admitted >= percent_min * expected,
            (algorithm, percent, rate, is_hurried, processes.len(), admitted, expected),
        )
    });
}

/// Under a sliding log, usage that is reported late in the first window, while much is left, still counts in the second.
#[test]
fn a_steady_caller_near_its_limit_is_never_refused() {
    sweep_with(24, &[186], async |mut rng| {
        let (n, (commit_ms, percent)) = (rng.pick(&[100, 400, 1_200]), rng.pick(&[(1, 93), (5, 90)]));
        let algorithm = if rng.one_in(3) { "sliding_log" } else { rng.pick(&ALGORITHMS) };
        let rules = rules(&[&format!("limit: {n}/s, algorithm: {algorithm}")]);
        let world = World::new(1, rng.below(u64::MAX), &rules);
        world.cluster.commit_ms.store(commit_ms, Relaxed);
        let processes = rng.pick(&[&[0][..], &[0, 1, 2], &[0, 1, 2, 3, 4, 5]]);
        let call = if rng.one_in(2) { Call::check("a", 1).hurried() } else { Call::check("a", 1) };
        let rate = n * percent / 100;
        let is_refused = async |(nth, process): (u64, usize)| {
            pause(nth * 1_000 / rate).await;
            u64::from(!world.send(process, &call).await.is_allowed())
        };

        let calls = (0..3 * rate).map(|nth| (nth, rng.pick(processes)));
        let refused: u64 = join_all(calls.map(is_refused)).await.iter().sum();

        expect(refused == 0, (algorithm, n, commit_ms, percent, processes, refused))
    });
}
