//! Concurrent callers that use up to half of short limits are all admitted within Envoy's timeout, and a partition costs
//! legal callers nothing.

use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::join_all;
use leasehold_decide::Usage;

use crate::spaced::describe;
use crate::world::{Call, World, pause, rules};
use crate::{ALGORITHMS, Rng, expect, sweep, sweep_with};

#[test]
fn bursts_within_half_of_the_limits_are_admitted_in_20_ms() {
    sweep_with(60, &[1_082, 2_582], async |mut rng| {
        let (regions, commit_ms) = (rng.pick(&[1, 1, 3]), rng.pick(&[1, 2, 3, 4]));
        let limits: Vec<_> = (0..=rng.below(3)).map(|index| rule(index, regions, &mut rng)).collect();
        let file = |factor: u64| {
            let rules = limits.iter().map(|(n, rest)| format!("  - {{ limit: {}/{rest} }}\n", n * factor));
            format!("domain: api\nlimits:\n{}", rules.collect::<String>())
        };
        let (world, halved) =
            (World::new(regions, rng.below(u64::MAX), &file(2)), World::new(1, 0, &file(1)));
        world.cluster.commit_ms.store(commit_ms, Relaxed);
        let (mut calls, mut at_ms, cost_max) = (Vec::new(), 0, rng.pick(&[1, 1, 5]));
        for _ in 0..10 {
            let (user, gap_ms) = (rng.pick(&["a", "a", "b"]), rng.pick(&[1, 10, 100]));
            let places = [0; 2].map(|_| rng.index(world.processes.len()));
            for _ in 0..rng.below(40) {
                at_ms += rng.below(gap_ms);
                calls.push((at_ms, rng.pick(&places), Call::check(user, 1 + rng.below(cost_max)).hurried()));
            }
        }
        let send = async |(at_ms, place, call): (u64, usize, Call)| {
            pause(at_ms).await;
            call.send(&halved.oracle).await.expect("an answer").is_allowed().then_some(())?;
            let answer = world.send(place, &call).await;
            // So that a sidecar does not fail closed, the rules that fail open have 3 ms less there: too little for two such commits.
            let may_degrade =
                place < 3 && commit_ms == 4 && limits.iter().any(|(_, rest)| rest.contains("deny"));
            (!answer.is_allowed() || (answer.degraded && !may_degrade)).then(|| {
                format!(
                    "{place} at {at_ms} ms, cost {}: {}, degraded: {}",
                    call.cost,
                    describe(&answer),
                    answer.degraded
                )
            })
        };
        let wrong: Vec<_> = join_all(calls.into_iter().map(send)).await.into_iter().flatten().collect();
        wrong.first().map_or(Ok(()), |first| {
            Err(format!(
                "{regions} regions, {commit_ms} ms commits\n{}{} wrong, first {first}",
                file(2),
                wrong.len()
            ))
        })
    });
}

#[test]
fn overlapping_calls_with_and_without_ids_get_the_whole_limit() {
    sweep(150, async |mut rng| {
        let algorithm = rng.pick(&ALGORITHMS);
        let (n, count) = (rng.pick(&[100, 100, 300]), rng.pick(&[1, 1, 2]));
        let rule = format!("limit: {n}/day, algorithm: {algorithm}");
        let world = World::new(1, rng.below(u64::MAX), &rules(&[&rule, "limit: 5000/day"][..count]));
        let (commit_ms, gap_ms, cost_max) =
            (rng.pick(&[1, 4, 10]), rng.pick(&[2, 5, 12]), rng.pick(&[1, 1, 4]));
        world.cluster.commit_ms.store(commit_ms, Relaxed);
        let (places, reserves) =
            (rng.pick(&[&[0, 1, 2][..], &[3, 4, 5], &[0, 1, 2, 3, 4, 5]]), rng.one_in(3));
        let (mut calls, mut at_ms, mut left) = (Vec::new(), 0, n);
        while left > 0 {
            let cost = left.min(1 + rng.below(cost_max));
            calls.push((
                at_ms,
                rng.pick(places),
                Call { id: rng.one_in(3).then_some(left), ..Call::check("a", cost) },
            ));
            (at_ms, left) = (at_ms + rng.below(gap_ms), left - cost);
        }
        let send = async |(at_ms, place, call): (u64, usize, Call)| {
            pause(at_ms).await;
            let answer = match call.id {
                Some(_) if reserves => call.reserve(&world.processes[place]).await.expect("an answer").answer,
                _ => world.send(place, &call).await,
            };
            (!answer.is_allowed() || answer.degraded)
                .then(|| (at_ms, place, call.id, call.cost, describe(&answer)))
        };

        let wrong: Vec<_> = join_all(calls.into_iter().map(send)).await.into_iter().flatten().collect();

        expect(wrong.is_empty(), (rule, count, commit_ms, gap_ms, reserves, wrong))
    });
}

#[test]
fn after_a_partition_every_region_has_what_a_standalone_bucket_has() {
    sweep(60, async |mut rng| {
        let world = World::new(
            3,
            rng.below(u64::MAX),
            &rules(&[rng.pick(&["limit: 100/min", "limit: 5/s, burst: 100"])]),
        );
        world.cluster.isolate(0);
        let mut story = Vec::new();
        for _ in 0..4 {
            let (count, gap_ms, cost) = (rng.below(30), rng.pick(&[50, 700]), rng.pick(&[1, 1, 4, 20]));
            story.push((count, gap_ms, cost));
            for call in (0..count).map(|_| Call::check("a", cost)) {
                if call.send(&world.oracle).await.expect("an answer").is_allowed() {
                    world.send(0, &call.recording(Usage::Report)).await;
                }
                pause(gap_ms).await;
            }
        }
        pause(2_000).await;
        world.cluster.cut.lock().clear();
        let (got, expected) =
            (world.remaining("a").await, Call::check("a", 0).used(&world.oracle).await[0].1);
        got.iter()
            .all(|left| left.abs_diff(expected) <= 1)
            .then_some(())
            .ok_or_else(|| format!("{got:?}, not {expected}: {story:?}"))
    });
}

/// A rule's number of tokens, and its text from the period on.
fn rule(index: u64, regions: usize, rng: &mut Rng) -> (u64, String) {
    let (period, per) = (rng.pick(&["s", "s", "min", "day"]), rng.pick(&["[user]", "[user]", "[]"]));
    let algorithm = rng.pick(&ALGORITHMS);
    let option = rng.pick(&["", "", "", ", block_for: 1m", ", post_paid: true"]);
    // Across regions, a burst under `deny` may have to be retried.
    let mode = if regions == 1 && rng.one_in(2) { "deny" } else { "allow" };
    (
        rng.pick(&[5, 10, 50, 500]),
        format!(
            "{period}, name: r{index}, per: {per}, algorithm: {algorithm}, on_unavailable: {mode}{option}"
        ),
    )
}
