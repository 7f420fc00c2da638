//! A caller whose costs vary widely, such as a language model's tokens, gets a standalone node's verdicts and retry times.

use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::join_all;
use leasehold_limit::RetryAfter;
use leasehold_limit::check::Answer;

use crate::spaced::describe;
use crate::world::{Call, World, pause, rules};
use crate::{expect, sweep};

/// A sliding log cannot be this large.
const ALGORITHMS: [&str; 3] = ["token_bucket", "fixed_window", "sliding_counter"];

fn retry_ms(answer: &Answer) -> u64 {
    if let Some(RetryAfter::In(wait)) = answer.retry_after() { wait.millis_ceil() } else { 0 }
}

#[test]
fn refused_large_costs_leave_the_rest_to_smaller_ones() {
    sweep(120, async |mut rng| {
        let rule = format!(
            "limit: 60000/{}, algorithm: {}",
            rng.pick(&["min", "10min", "day"]),
            rng.pick(&ALGORITHMS)
        );
        let world = World::new(1, rng.below(u64::MAX), &rules(&[&rule]));
        let (places, gap_ms, is_hurried) =
            (rng.pick(&[&[0][..], &[3], &[0, 1, 3]]), rng.pick(&[3, 30, 100]), rng.one_in(3));
        for nth in 0..60 {
            let (cost, left): (u64, u64) = (
                rng.pick(&[50, 200, 500, 1_000, 2_000, 8_000]),
                Call::check("a", 0).used(&world.oracle).await[0].1,
            );
            // Leased tokens refill late, and a counter that is used up has fair shares.
            if cost.abs_diff(left) < 600 {
                continue;
            }
            let call = if is_hurried { Call::check("a", cost).hurried() } else { Call::check("a", cost) };
            let expected = call.send(&world.oracle).await.expect("an answer");
            let got = world.send(rng.pick(places), &call).await;
            expect(
                got.is_allowed() == expected.is_allowed(),
                (&rule, places, gap_ms, is_hurried, nth, cost, left, describe(&got)),
            )?;
            pause(gap_ms).await;
        }
        Ok(())
    });
}

#[test]
fn a_long_retry_time_does_not_count_leased_tokens_as_used() {
    sweep(120, async |mut rng| {
        let (limit, count, cost, last) = rng.pick(&[
            ("60000/min", 55, 1_000, 9_000),
            ("60000/min", 30, 500, 59_000),
            ("2000/day", 12, 20, 2_000),
        ]);
        let rule = format!("limit: {limit}, algorithm: {}", rng.pick(&ALGORITHMS));
        let world = World::new(1, rng.below(u64::MAX), &rules(&[&rule, "limit: 1M/day"][..=rng.index(2)]));
        let (place, call) = (rng.index(6), Call::check("a", cost));
        for _ in 0..count {
            call.send(&world.oracle).await.expect("an answer");
            world.send(place, &call).await;
            pause(10).await;
        }
        let call = Call { id: rng.one_in(3).then_some(1), ..Call::check("a", last) };

        let got = world.send(rng.pick(&[place, 0]), &call).await;

        let expected = retry_ms(&call.send(&world.oracle).await.expect("an answer"));
        expect(
            expected > 0 && retry_ms(&got).abs_diff(expected) <= 500,
            (rule, place, call.id, expected, describe(&got)),
        )
    });
}

#[test]
fn a_lone_caller_with_large_costs_passes_after_its_retry_time() {
    sweep(24, async |mut rng| {
        let (limit, unit) =
            rng.pick(&[("1000/s", 100), ("100/s", 10), ("5000/s", 300), ("60k/min, burst: 4000", 200)]);
        let world = World::new(1, rng.below(u64::MAX), &rules(&[&format!("limit: {limit}")]));
        let places = rng.pick(&[&[0][..], &[0, 1], &[3, 4, 5]]);
        for nth in 0..80 {
            let call = Call::check("a", unit * rng.pick(&[1, 1, 2, 4]));
            let first = world.send(rng.pick(places), &call).await;
            if !first.is_allowed() {
                pause(retry_ms(&first)).await;
                let retry = world.send(rng.pick(places), &call).await;
                expect(retry.is_allowed(), (limit, places, nth, describe(&first), describe(&retry)))?;
            }
            pause(60).await;
        }
        Ok(())
    });
}

#[test]
fn large_costs_that_time_out_on_a_slow_disk_get_leases() {
    sweep(6, async |mut rng| {
        let world = World::new(1, rng.below(u64::MAX), &rules(&["limit: 100k/s, on_unavailable: deny"]));
        world.cluster.commit_ms.store(15, Relaxed);
        let mut admitted = 0;
        for _ in 0..100 {
            admitted += u32::from(world.send(0, &Call::check("a", 2_500).hurried()).await.is_allowed());
            pause(50).await;
        }
        expect(admitted >= 85, admitted)
    });
}

#[test]
fn a_flood_leaves_a_share_to_a_sidecar_with_larger_costs() {
    sweep(12, async |mut rng| {
        let (world, cost) =
            (World::new(1, rng.below(u64::MAX), &rules(&["limit: 200/s"])), rng.pick(&[2, 5]));
        let send = async |at_ms, process, cost| {
            pause(at_ms).await;
            world.send(process, &Call::check("a", cost)).await.is_allowed()
        };
        let (_, quiet) = tokio::join!(
            join_all((0..4_000).map(|nth| send(2 * nth, 0, 1))),
            join_all((20..80).map(|nth| send(100 * nth, 1, cost)))
        );
        let admitted = quiet.into_iter().filter(|&is_allowed| is_allowed).count();
        expect(admitted >= 36, (cost, admitted))
    });
}
