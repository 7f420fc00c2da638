//! Requests that charge and credit nothing leave their counters as they are, and report them so.

use leasehold_decide::Usage;

use crate::spaced::describe;
use crate::world::{Call, World, pause, rules};
use crate::{ALGORITHMS, expect, simulate, sweep};

#[test]
fn a_request_without_a_required_attribute_reports_its_counters_uncharged() {
    for rule in ["limit: 5/day, algorithm: shaper, queue: 5", "limit: 2/day, post_paid: true"] {
        for seed in 0..8 {
            simulate(async {
                let world = World::new(1, seed, &rules(&[rule, "limit: 1/day, absent: deny"]));
                let call = Call { user: None, second: Some(("a", 3)), ..Call::check("", 1) };
                let expected = call.send(&world.oracle).await.expect("an answer");
                assert_eq!(describe(&world.send(0, &call).await), describe(&expected));
            });
        }
    }
}

#[test]
fn regions_agree_after_a_refund_that_finds_no_usage_under_a_new_limit() {
    simulate(async {
        let slow = rules(&["limit: 10/day"]);
        let world = World::new(3, 0, &slow);
        world.send(0, &Call::check("a", 4)).await;
        world.set_rules(&rules(&["limit: 10/s"]));
        pause(2_000).await;
        world.send(0, &Call::check("a", 1).recording(Usage::Refund)).await;
        world.set_rules(&slow);
        let remaining = world.remaining("a").await;
        assert_eq!(remaining.len(), 1, "{remaining:?}");
    });
}

#[test]
fn a_limit_that_is_rolled_back_reports_the_reset_time_that_it_had() {
    sweep(48, async |mut rng| {
        let algorithm = rng.pick(&ALGORITHMS);
        let used = if algorithm.starts_with("sliding") { 0 } else { rng.pick(&[0, 2]) };
        let first = format!("limit: 5/month, algorithm: {algorithm}");
        let world = World::new(1, rng.below(u64::MAX), &rules(&[&first, "limit: 100/day"]));
        for (rule, cost) in [("r0", used), ("r1", 100)].into_iter().filter(|&(_, cost)| cost > 0) {
            let report = Call { usage: Some((Usage::Report, Some(rule))), ..Call::check("a", cost) };
            world.send(3, &report).await;
            report.send(&world.oracle).await.expect("an answer");
        }

        let call = Call::check("a", 3);
        let answers = [world.send(4, &call).await, call.send(&world.oracle).await.expect("an answer")];

        let [seen, expected] = answers.map(|answer| {
            answer
                .matched()
                .next()
                .and_then(|rule| rule.decision())
                .expect("a decision")
                .reset_after
                .secs_ceil()
        });
        expect(seen.abs_diff(expected) <= 1, (first, used, seen, expected))
    });
}

#[test]
fn the_reset_time_of_a_usage_query_leaves_out_leased_tokens() {
    for algorithm in ALGORITHMS {
        simulate(async {
            let world = World::new(1, 1, &rules(&[&format!("limit: 9000/day, algorithm: {algorithm}")]));
            let call = Call::check("a", 1);
            for _ in 0..100 {
                tokio::join!(world.send(0, &call), pause(5));
            }

            let usage = &call.usage(&world.processes[0]).await[0];

            let longest = match algorithm {
                "token_bucket" => usage.used * 86_400 / 9_000 + 1,
                "sliding_counter" => 2 * 86_400,
                _ => 86_400,
            };
            assert!(
                (1..=longest).contains(&usage.reset_after.secs_ceil()),
                "{algorithm}: {:?}",
                usage.reset_after
            );
        });
    }
}
