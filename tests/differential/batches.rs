//! The checks of a batch run concurrently, and get the verdicts of a standalone node, which decides them in order.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_decide::{BatchOrder, CallerLimit, Decider};
use leasehold_limit::check::Answer;
use tokio::time::Instant;

use crate::world::{Call, World, pause, rules};
use crate::{ALGORITHMS, expect, simulate, sweep};

/// A `+` for each admitted call, and a `-` for each refused one.
async fn verdicts(calls: &[Call], process: &impl Decider) -> String {
    let order = BatchOrder::default();
    let answers = join_all(calls.iter().map(|call| call.send_in(&order, process))).await;
    answers
        .into_iter()
        .map(|answer| if answer.expect("an answer").is_allowed() { '+' } else { '-' })
        .collect()
}

#[test]
fn the_earlier_checks_of_a_client_get_its_last_tokens() {
    sweep(200, async |mut rng| {
        let rule = format!(
            "limit: 10/day, algorithm: {}, {}",
            rng.pick(&ALGORITHMS),
            rng.pick(&["lease: auto", "lease: never", "block_for: 1h", "on_unavailable: best_effort"]),
        );
        let beside = rng.pick(&[None, Some("limit: 1000/day"), Some("limit: 1000/day, shard_with: r0")]);
        let fields: Vec<_> = [&*rule].into_iter().chain(beside).collect();
        let world = World::new(rng.pick(&[1, 1, 3]), rng.below(u64::MAX), &rules(&fields));
        world.cluster.commit_ms.store(rng.pick(&[1, 5]), Relaxed);
        let (has_ids, cost_max) = (!rng.one_in(3), rng.pick(&[1, 4]));
        let calls: Vec<_> = (0..40)
            .map(|nth| Call {
                id: has_ids.then_some(nth),
                ..Call::check(rng.pick(&["a", "b"]), 1 + rng.below(cost_max))
            })
            .collect();
        pause(2_000).await;

        let seen = verdicts(&calls, &world.processes[rng.index(6)]).await;

        let expected = verdicts(&calls, &world.oracle).await;
        expect(seen == expected, (has_ids, cost_max, world.cluster.regions, &fields, seen, expected))
    });
}

#[test]
fn checks_that_match_different_rules_or_differ_in_having_an_id_keep_their_order() {
    sweep(200, async |mut rng| {
        let regions = rng.pick(&[1, 1, 3]);
        // Beside a single-owner rule, a check with an id uses the copies of another region, which lag.
        let exact = if regions == 1 { "lease: never" } else { "on_unavailable: deny" };
        let mut rule = |when: &str| {
            format!(
                "limit: {}/day, algorithm: {}, {}{when}",
                rng.pick(&[3, 10, 25, 1_000]),
                rng.pick(&ALGORITHMS),
                rng.pick(&["lease: auto", exact, "block_for: 1h", "post_paid: true", "shadow: true"]),
            )
        };
        let fields = [rule(""), rule(", when: { path: /a }"), rule(", when: { path: /b }")];
        let shared =
            rng.pick(&["", "  - { name: shared, limit: 30/day }\n", "  - { name: shared, limit: 1M/s }\n"]);
        let text = rules(&fields.each_ref().map(String::as_str)) + shared;
        let world = World::new(regions, rng.below(u64::MAX), &text);
        world.cluster.commit_ms.store(rng.pick(&[1, 5]), Relaxed);
        let calls: Vec<_> = (0..40)
            .map(|nth| Call {
                id: rng.one_in(2).then_some(nth),
                path: Some(rng.pick(&["/", "/a", "/b"])),
                timeout: Some(Duration::from_secs(30)),
                ..Call::check(rng.pick(&["a", "b", "c"]), rng.pick(&[0, 1, 1, 1, 2, 4]))
            })
            .collect();
        pause(2_000).await;

        let seen = verdicts(&calls, &world.processes[rng.index(6)]).await;

        let expected = verdicts(&calls, &world.oracle).await;
        expect(seen == expected, (regions, text, seen, expected))
    });
}

#[test]
fn checks_that_send_different_limits_keep_their_order() {
    sweep(40, async |mut rng| {
        let text = rules(&[
            "limit: 5/day, algorithm: fixed_window, caller_limit: true",
            "limit: 1000/day, when: { path: /a }",
        ]);
        let world = World::new(1, rng.below(u64::MAX), &text);
        let calls: Vec<_> = (0..30)
            .map(|nth| Call {
                id: rng.one_in(3).then_some(nth),
                path: Some(rng.pick(&["/", "/a"])),
                limits: vec![CallerLimit::new(
                    "r0",
                    ["100/day", "5/day", "9/day"][usize::from(nth > 0) + usize::from(nth > 15)],
                    None,
                )],
                ..Call::check("a", 1)
            })
            .collect();

        let seen = verdicts(&calls, &world.processes[rng.index(6)]).await;

        expect(seen == verdicts(&calls, &world.oracle).await, seen)
    });
}

#[test]
fn checks_of_one_shard_get_the_turns_of_a_shaper_in_their_order() {
    sweep(30, async |mut rng| {
        let beside = rng.pick(&[None, Some("limit: 1000/day, shard_with: r0")]);
        let fields: Vec<_> =
            ["limit: 1/s, algorithm: shaper, queue: 500"].into_iter().chain(beside).collect();
        let (world, has_ids) = (World::new(1, rng.below(u64::MAX), &rules(&fields)), rng.one_in(2));
        let calls: Vec<_> =
            (0..200).map(|nth| Call { id: has_ids.then_some(nth), ..Call::check("a", 1) }).collect();
        let (order, process) = (BatchOrder::default(), &world.processes[rng.index(6)]);

        let answers = join_all(calls.iter().map(|call| call.send_in(&order, process))).await;

        let wait = |answer: Result<Answer, _>| answer.ok()?.matched().find_map(|one| one.decision()?.wait);
        let seconds: Vec<_> =
            answers.into_iter().map(|answer| wait(answer).map(|wait| wait.0 / 1_000_000_000)).collect();
        expect(seconds.is_sorted() && seconds[199] > Some(190), (has_ids, beside, seconds))
    });
}

#[test]
fn checks_that_start_late_do_not_wait_for_half_of_what_is_left() {
    simulate(async {
        let world = World::new(1, 1, &rules(&["limit: 1000/day, lease: never"]));
        world.cluster.commit_ms.store(20, Relaxed);
        let (order, started, timeout) = (BatchOrder::default(), Instant::now(), Duration::from_secs(2));
        for _ in 0..4 {
            let call =
                |nth: u64| Call { timeout: Some(timeout - started.elapsed()), ..Call::check("a", nth % 2) };
            let calls: Vec<_> = (0..200).map(call).collect();
            join_all(calls.iter().map(|call| call.send_in(&order, &world.processes[3]))).await;
        }
        assert!(started.elapsed() < timeout * 2 / 3, "{:?}", started.elapsed());
    });
}

#[test]
fn checks_whose_order_cannot_matter_share_their_commits() {
    sweep(20, async |mut rng| {
        let text =
            rules(&["limit: 50/day, lease: never"]) + "  - { name: shared, limit: 120/day, lease: never }\n";
        let (world, users) = (World::new(1, rng.below(u64::MAX), &text), rng.pick(&[1, 4, 100]));
        world.cluster.commit_ms.store(5, Relaxed);
        let calls: Vec<_> = (0..200).map(|nth| Call::check(&format!("u{}", nth * users / 200), 1)).collect();
        let started = Instant::now();

        let seen = verdicts(&calls, &world.processes[rng.index(6)]).await;

        // One after the other, they would take two seconds.
        let is_quick = started.elapsed() < Duration::from_millis(200);
        expect(is_quick && seen == verdicts(&calls, &world.oracle).await, (users, started.elapsed(), seen))
    });
}

#[test]
fn the_earlier_clients_get_the_last_tokens_of_a_shared_limit() {
    sweep(20, async |mut rng| {
        let text = rules(&["limit: 100/day"]) + "  - { name: shared, limit: 5/day }\n";
        let world = World::new(1, rng.below(u64::MAX), &text);
        let calls: Vec<_> =
            (0..40).map(|id| Call { id: Some(id), ..Call::check(&format!("u{id}"), 1) }).collect();

        let seen = verdicts(&calls, &world.processes[rng.index(6)]).await;

        expect(seen.trim_end_matches('-') == "+++++", seen)
    });
}

#[test]
fn a_cost_that_never_fits_one_limit_takes_no_tokens_of_another() {
    sweep(100, async |mut rng| {
        let small =
            rng.pick(&["10/s", "10/min, algorithm: sliding_log", "10/s, algorithm: shaper, queue: 10"]);
        let large = rng.pick(&["token_bucket", "fixed_window", "fixed_window, block_for: 1h"]);
        let cap = rng.pick(&[20, 1_000]);
        let (small, large) = (format!("limit: {small}"), format!("limit: {cap}/day, algorithm: {large}"));
        let world = World::new(1, rng.below(u64::MAX), &rules(&[&small, &large]));
        world.cluster.commit_ms.store(rng.pick(&[1, 5]), Relaxed);
        let (has_ids, delay_ms, places) = (rng.one_in(2), rng.below(8), [0; 2].map(|_| rng.index(6)));
        let call = |nth: u64, cost| Call { id: has_ids.then_some(nth), ..Call::check("a", cost) };
        let (oversized, legal) = (call(1, cap), call(2, 1));

        let answers = tokio::join!(world.send(places[0], &oversized), async {
            pause(delay_ms).await;
            world.send(places[1], &legal).await
        });

        let verdicts = [answers.0.is_allowed(), answers.1.is_allowed()];
        expect(verdicts == [false, true], (small, large, has_ids, delay_ms, places, verdicts))
    });
}
