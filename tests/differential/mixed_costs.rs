//! A caller whose costs vary widely, such as a language model's tokens, gets a standalone node's verdicts and retry times.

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
