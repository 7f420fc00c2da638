//! Leases and cached denials refuse only what the owner would, and tell its times.

use leasehold_decide::Usage;
use leasehold_limit::RetryAfter;
use leasehold_model::Nanos;
use tokio::time::Instant;

use crate::spaced::describe;
use crate::world::{Call, World, pause, rules};
use crate::{expect, simulate, sweep};

#[test]
fn a_refused_cost_leaves_the_last_leased_tokens_to_cheaper_checks() {
    let small = Call::check("a", 1);
    let pair = Call { second: Some(("a", 50)), ..small.clone() };
    // One of these costs takes exactly what is not leased.
    for (cost, refused) in (160..188).flat_map(|cost| [(cost, Call::check("a", 50)), (cost, pair.clone())]) {
        simulate(async {
            let world = World::new(1, 1, &rules(&["limit: 200/year"]));
            for _ in 0..12 {
                assert!(world.send(0, &small).await.is_allowed());
                pause(10).await;
            }
            assert!(world.send(1, &Call::check("a", cost)).await.is_allowed());
            assert!(!world.send(1, &refused).await.is_allowed());
            assert!(world.send(1, &small).await.is_allowed(), "after {cost} and {refused:?}");
        });
    }
}

#[test]
fn a_lone_caller_passes_once_it_has_waited_its_retry_time() {
    sweep(80, async |mut rng| {
        let (limit, cost) = rng.pick(&[
            ("100/s", 1),
            ("100/s", 3),
            ("100/s", 10),
            ("100/s", 40),
            ("1000/s", 50),
            ("10000/min, burst: 1000", 200),
        ]);
        let first = format!("limit: {limit}");
        let fields = [&first, "limit: 1M/day"];
        // At cost 1 it gets a fair share, whose time is known only to a round trip, and only to a check that waits for a lease.
        let (limits, slack_ms) = if cost == 1 { (1, 3) } else { (1 + rng.index(2), rng.pick(&[0, 3, 20])) };
        let world = World::new(1, rng.below(u64::MAX), &rules(&fields[..limits]));
        let process = rng.index(world.processes.len());
        let (started, mut last_refusal) = (Instant::now(), None);
        while started.elapsed().as_secs() < 6 {
            let answer = world.send(process, &Call::check("a", cost)).await;
            let Some(RetryAfter::In(wait)) = answer.retry_after() else {
                last_refusal = None;
                pause(1).await;
                continue;
            };
            let refused_before = last_refusal.replace(describe(&answer));
            expect(refused_before.is_none(), (limit, cost, slack_ms, refused_before, &last_refusal))?;
            pause(wait.millis_ceil() + slack_ms).await;
        }
        Ok(())
    });
}

#[test]
fn the_time_until_a_counter_is_full_leaves_out_the_lifetime_of_its_leases() {
    for (algorithm, reset_max_ms) in
        [("token_bucket", 500), ("fixed_window", 1_000), ("sliding_log", 1_000), ("sliding_counter", 2_000)]
    {
        simulate(async {
            let world = World::new(1, 1, &rules(&[&format!("limit: 1000/s, algorithm: {algorithm}")]));
            for request in 0..300 {
                let answer = world.send(request % 2, &Call::check("a", 1)).await;
                let reset_after = answer.matched().find_map(|rule| Some(rule.decision()?.reset_after));
                assert!(reset_after.unwrap() <= Nanos::from_millis(reset_max_ms), "{algorithm}: {answer:?}");
                pause(5).await;
            }
        });
    }
}

#[test]
fn a_local_rule_tells_the_reset_time_of_its_owners_part() {
    // A reserve of less than a token for each process is not set aside.
    for (limit, token_secs) in [("20/hour", 180), ("100/hour", 36), ("400/hour", 10)] {
        for is_override in [false, true] {
            simulate(async {
                let own = if is_override { "4000/hour" } else { limit };
                let world = World::new(1, 1, &rules(&[&format!("limit: {own}, on_unavailable: local")]));
                if is_override {
                    world.set_override("a", limit);
                }
                for used in 1..=3 {
                    let answer = world.send(0, &Call::check("a", 1)).await;
                    let reset_after = answer.matched().find_map(|rule| Some(rule.decision()?.reset_after));
                    assert_eq!(reset_after.unwrap().secs_ceil(), used * token_secs, "{limit}");
                }
            });
        }
    }
}

#[test]
fn a_refused_peek_and_a_refused_check_give_the_longer_retry_time() {
    sweep(60, async |mut rng| {
        let text = "{ domain: api, limits: [
            { name: plain, when: { user: a }, per: [user], limit: 4/day },
            { name: tokens, when: { user: b }, per: [user], limit: 1000/min, algorithm: sliding_log, post_paid: true }] }";
        let (world, place) = (World::new(1, rng.below(u64::MAX), text), rng.index(6));
        let request = Call { second: Some(("b", 0)), ..Call::check("a", 1) };
        for _ in 0..4 {
            world.send(place, &request).await;
            world.send(place, &Call::check("b", 300).recording(Usage::Report)).await;
            pause(100).await;
        }

        let answer = world.send(place, &request).await;

        expect(answer.violated().count() == 2, (place, describe(&answer)))
    });
}

#[test]
fn a_caller_that_has_used_up_a_window_is_told_when_it_ends() {
    sweep(16, async |mut rng| {
        let limit = format!("limit: 300/5s, algorithm: {}", rng.pick(&["sliding_log", "fixed_window"]));
        let world = World::new(1, rng.below(u64::MAX), &rules(&[&limit]));
        let (process, gap_ms) = (rng.index(world.processes.len()), 1 + rng.below(8));
        let (started, mut refusals) = (Instant::now(), 0);
        while started.elapsed().as_secs() < 16 {
            let answer = world.send(process, &Call::check("a", 1)).await;
            let wait = if let Some(RetryAfter::In(wait)) = answer.retry_after() { Some(wait) } else { None };
            refusals = wait.map_or(0, |_| refusals + 1);
            let mut decisions = answer.matched().filter_map(|rule| rule.decision());
            let ends_in_time = decisions.all(|decision| decision.reset_after <= Nanos::from_millis(5_010));
            // It can also wait for a fair share, before and after the window.
            expect(refusals <= 3 && ends_in_time, (&limit, refusals, ends_in_time, describe(&answer)))?;
            pause(wait.map_or(gap_ms, |wait| wait.millis_ceil() + 3)).await;
        }
        Ok(())
    });
}
