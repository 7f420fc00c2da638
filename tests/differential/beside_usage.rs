//! Envoy's calls that have usage or a refund beside their checks. That part counts whatever the verdict is.

use leasehold_decide::Hits::{Negative, OfDescriptor};
use leasehold_limit::RetryAfter;

use crate::ratelimit::file;
use crate::world::{Call, World, pause, rules};
use crate::{ALGORITHMS, expect, simulate, sweep};

fn hits(first: u64, second: Option<(&'static str, u64)>) -> Call {
    Call { second, hits: &[OfDescriptor; 2], ..Call::check("a", first) }
}

/// Sends a call that is refused, waits its retry time, and returns whether it passes then.
async fn passes_after_retry_time(world: &World, process: usize, call: &Call) -> bool {
    let retry = world.send(process, call).await.retry_after();
    let Some(RetryAfter::In(wait)) = retry else { panic!("a retry time of {retry:?}") };
    pause(wait.0.div_ceil(1_000_000)).await;
    world.send(process, call).await.is_allowed()
}

#[test]
fn the_retry_time_includes_the_debt_that_the_refused_call_leaves() {
    for (seed, algorithm) in (0..).zip(ALGORITHMS) {
        simulate(async {
            let budget = format!("limit: 100/min, algorithm: {algorithm}, post_paid: true");
            let world = World::new(1, seed, &rules(&[&budget, "limit: 95/s"]));
            assert!(world.send(0, &hits(95, None)).await.is_allowed());

            assert!(passes_after_retry_time(&world, 0, &hits(20, None)).await, "{algorithm}");
        });
    }
}

#[test]
fn the_retry_time_includes_the_window_that_the_refused_hits_fill() {
    for (seed, cost) in [(0, 50), (1, 40), (2, 50), (3, 40)] {
        simulate(async {
            let world = World::new(1, seed, &file(100, "hour"));
            assert!(world.send(0, &hits(50, Some(("b", 10)))).await.is_allowed());

            assert!(passes_after_retry_time(&world, 0, &hits(cost, Some(("b", 1)))).await, "{cost}");
        });
    }
}

#[test]
fn a_refund_that_leaves_a_debt_adds_nothing_to_the_retry_time() {
    for seed in 0..4 {
        simulate(async {
            let world = World::new(1, seed, &rules(&["limit: 1/s, post_paid: true"]));
            world.send(0, &hits(2, Some(("b", 1_000)))).await;

            let call = Call { hits: &[OfDescriptor, Negative], ..hits(0, Some(("b", 1))) };
            let retry = world.send(0, &call).await.retry_after();

            assert!(matches!(retry, Some(RetryAfter::In(wait)) if wait.secs_ceil() <= 2), "{retry:?}");
        });
    }
}

#[test]
fn usage_on_one_counter_is_decided_as_its_sum() {
    let cases = [(0, 100, 1, [0, 0]), (0, 1, 100, [0, 0]), (10, 20, 30, [70, 40]), (100, 3, 2, [0, 0])];
    for (used, first, second, shown) in cases {
        simulate(async {
            let world = World::new(1, 0, &rules(&["limit: 100/day, post_paid: true"]));
            world.send(0, &hits(used, None)).await;

            let answer = world.send(0, &hits(first, Some(("a", second)))).await;

            assert_eq!(answer.is_allowed(), used < 100, "{first} and {second} after {used}");
            assert_eq!(answer.matched().map(|rule| rule.remaining()).collect::<Vec<_>>(), shown);
            assert_eq!(Call::check("a", 0).used(&world.processes[0]).await[0].0, used + first + second);
        });
    }
}

#[test]
fn a_check_beside_usage_waits_for_leased_tokens_and_its_usage_counts_once() {
    sweep(60, async |mut rng| {
        let (regions, mode) = (rng.pick(&[1, 1, 3]), rng.pick(&["allow", "deny", "best_effort"]));
        let quota = format!("limit: 500/day, algorithm: fixed_window, on_unavailable: {mode}");
        let text = rules(&[&quota, "limit: 9000/day, algorithm: fixed_window, post_paid: true"]);
        let world = World::new(regions, rng.below(u64::MAX), &text);
        let (process, checks) = (rng.index(world.processes.len()), 20 + rng.below(30));
        let last = rng.pick(&[process, 0]);
        let (second, kinds) =
            rng.pick(&[(None, &[OfDescriptor; 2]), (Some(("b", 1)), &[OfDescriptor, Negative])]);
        for _ in 0..checks {
            world.send(process, &Call::check("a", 2)).await;
            pause(5).await;
        }

        let answer = world.send(last, &Call { hits: kinds, ..hits(498 - 2 * checks, second) }).await;

        pause(3_000).await;
        let used: Vec<_> =
            Call::check("a", 0).used(&world.processes[0]).await.iter().map(|one| one.0).collect();
        expect(
            answer.is_allowed() && !answer.degraded && used == [498; 2],
            (mode, regions, answer.retry_after(), used),
        )
    });
}
