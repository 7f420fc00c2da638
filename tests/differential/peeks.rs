//! Requests that charge nothing: peeks, and those of blocked callers.

use leasehold_decide::CallerLimit;
use leasehold_router::Count;
use tokio::time::Instant;

use crate::spaced::describe;
use crate::world::{Call, World, pause, rules};
use crate::{ALGORITHMS, expect, ratelimit, simulate, sweep};

#[test]
fn a_peek_of_an_unused_key_takes_one_round_trip() {
    for text in [rules(&["limit: 20000/day, post_paid: true"]), ratelimit::file(100, "minute")] {
        simulate(async {
            let world = World::new(1, 1, &text);
            let other_node = (world.cluster.node_of(world.shard("a")) + 1) % 3;

            assert!(world.send(other_node, &Call::check("a", 0)).await.is_allowed());

            assert_eq!(world.cluster.meters.read().of(Count::Forwards), 1, "{text}");
        });
    }
}

#[test]
fn a_request_that_charges_nothing_claims_nothing() {
    sweep(36, async |mut rng| {
        let (size, algorithm) = (rng.pick(&[1, 2]), rng.pick(&ALGORITHMS));
        let shared =
            format!("  - {{ name: all, limit: {size}/day, algorithm: {algorithm}, on_unavailable: deny }}");
        let own = rules(&["limit: 5/day, post_paid: true"]);
        let world = World::new(3, rng.below(u64::MAX), &own);
        let (first_place, caller) = (rng.pick(&[0, 3]), rng.pick(&["new", "used up", "blocked"]));
        if caller == "used up" {
            world.send(0, &Call::check("b", 5)).await;
        }
        world.set_rules(&format!("{own}{shared}\n"));
        if caller == "blocked" {
            world.set_override("b", "blocked");
        }
        pause(2_000).await;

        let (call, start) = (Call::check("b", if caller == "blocked" { size } else { 0 }), Instant::now());
        let first = world.send(first_place, &call).await;
        let took = start.elapsed();
        pause(300).await;
        let start = Instant::now();
        let second = world.send(first_place + 1, &Call::check("a", size)).await;

        expect(
            first.is_allowed() == (caller == "new")
                && took.as_millis() < 20
                && second.is_allowed()
                && start.elapsed().as_millis() < 500,
            (shared, caller, took, describe(&first), start.elapsed(), describe(&second)),
        )
    });
}

#[test]
fn a_read_under_other_numbers_sees_the_check_before_it() {
    for algorithm in ALGORITHMS {
        simulate(async {
            let world = World::new(
                1,
                1,
                &rules(&[&format!("limit: 100/min, algorithm: {algorithm}, caller_limit: true")]),
            );
            for nth in 0..200 {
                let (user, process) = (nth.to_string(), nth % world.processes.len());
                let limits = vec![CallerLimit::new("r0", "120/min", None)];
                assert!(world.send(process, &Call { limits, ..Call::check(&user, 3) }).await.is_allowed());

                let read = Call::check(&user, 0);
                let peeked = world.send(process, &read).await.binding().map(|rule| rule.remaining());
                let used = read.used(&world.processes[process]).await[0].0;

                assert_eq!((peeked, used), (Some(97), 3), "{algorithm}, call {nth}");
            }
        });
    }
}

#[test]
fn a_blocked_caller_is_shown_that_a_strict_limit_refuses_too() {
    for lockout in ["", ", block_for: 1h"] {
        simulate(async {
            let strict = format!("limit: 3/min, on_unavailable: deny{lockout}");
            let world = World::new(3, 1, &rules(&["limit: 100/day", &strict]));
            for _ in 0..4 {
                world.send(0, &Call::check("a", 1)).await;
            }
            world.set_override("a", "blocked");
            pause(if lockout.is_empty() { 2_000 } else { 30_000 }).await;

            let answer = world.send(0, &Call::check("a", 1)).await;

            assert_eq!(answer.matched().filter(|rule| rule.violated()).count(), 2, "{}", describe(&answer));
        });
    }
}
