//! Customers that an override blocks.

use leasehold_decide::{CallerLimit, Hits, Usage};
use leasehold_limit::RetryAfter;
use leasehold_limit::check::Verdict;

use crate::simulate;
use crate::world::{Call, World, pause, rules};

#[test]
fn usage_is_recorded_and_answered_as_blocked() {
    let with_hits = |cost, hits| Call { hits, ..Call::check("a", cost) };
    let calls = [
        (Call::check("a", 60).recording(Usage::Report), [60, 60]),
        (with_hits(30, &[Hits::OfDescriptor]), [90, 60]),
        (with_hits(5, &[Hits::OfRequest]), [95, 60]),
        (with_hits(1, &[Hits::OfRequest]), [95, 60]),
        (with_hits(20, &[Hits::Negative]), [75, 40]),
    ];
    simulate(async {
        let world = World::new(1, 1, &rules(&["limit: 100/day, post_paid: true", "limit: 100/day"]));
        world.set_override("a", "blocked");
        for (call, expected) in calls {
            let answer = world.send(0, &call).await;

            assert_eq!((answer.verdict, answer.retry_after()), (Verdict::OverLimit, Some(RetryAfter::Never)));
            let used = Call::check("a", 0).used(&world.processes[1]).await;
            assert_eq!([used[0].0, used[1].0], expected, "{call:?}");
        }
    });
}

#[test]
fn a_block_that_expires_into_another_has_no_retry_time() {
    let in_file = "overrides: [{ limit: r0, values: [a], set: blocked }]\n";
    for text in [rules(&["limit: blocked"]), rules(&["limit: 100/day"]) + in_file] {
        simulate(async {
            let world = World::new(1, 1, &text);
            world.set_override_for("a", "blocked", Some(60));
            let retry = world.send(0, &Call::check("a", 1)).await.retry_after();
            assert_eq!(retry, Some(RetryAfter::Never), "{text}");
        });
    }
}

#[test]
fn a_block_that_expires_has_a_retry_time() {
    simulate(async {
        let world = World::new(1, 1, &rules(&["limit: 100/day, caller_limit: true"]));
        for (user, ttl) in [("a", Some(60)), ("b", Some(90)), ("c", None), ("10.0.0.0/8", Some(30))] {
            world.set_override_for(user, "blocked", ttl);
        }
        let retry_seconds = async |user, cost| {
            let limits = vec![CallerLimit::new("r0", "5/s", None)];
            match world.send(0, &Call { limits, ..Call::check(user, cost) }).await.retry_after() {
                Some(RetryAfter::In(wait)) => Some(wait.secs_ceil()),
                Some(RetryAfter::Never) => None,
                None => panic!("{user} is not blocked"),
            }
        };
        pause(10_000).await;
        for (user, expected) in [("a", Some(51)), ("b", Some(81)), ("c", None), ("10.1.2.3", Some(21))] {
            assert_eq!(retry_seconds(user, 1).await, expected, "{user}");
        }
        pause(60_000).await;
        assert_eq!(retry_seconds("a", 0).await, Some(1), "until a node has removed it");
    });
}

#[test]
fn a_retry_time_allows_for_the_end_of_a_lower_override() {
    for (rule, limit, cost, expected) in [
        ("limit: 100/day", "1/day", 1, 61),
        ("limit: 100/day, algorithm: sliding_log", "2/day", 2, 61),
        ("limit: 24/day", "20/day", 20, 61 + 16 * 3_600),
        ("limit: 60/hour, burst: 5", "1/day", 5, 61 + 5 * 60),
        ("limit: 100/day", "200/day", 200, 86_400),
        ("limit: 100/day", "1/10s", 1, 10),
        ("limit: 100/day, block_for: 48h", "1/day", 1, 48 * 3_600),
    ] {
        simulate(async {
            let (text, call) = (rules(&[rule]), Call::check("a", cost));
            let world = World::new(1, 1, &text);
            world.set_override_for("a", limit, Some(60));
            assert!(world.send(0, &call).await.is_allowed());
            for _owner_then_cache in 0..2 {
                let retry = world.send(0, &call).await.retry_after();
                assert!(
                    matches!(retry, Some(RetryAfter::In(wait)) if wait.secs_ceil() == expected),
                    "{rule}, {limit}: {retry:?}"
                );
            }
            assert_eq!(world.send(0, &Call::check("a", 201)).await.retry_after(), Some(RetryAfter::Never));
            if (61..1_000).contains(&expected) {
                pause(60_000).await;
                world.set_rules(&text);
                pause((expected - 60) * 1_000).await;
                assert!(world.send(0, &call).await.is_allowed(), "{rule}, {limit}");
            }
        });
    }
}

#[test]
fn a_cost_that_fits_after_a_lower_override_has_a_retry_time() {
    simulate(async {
        let world = World::new(1, 1, &rules(&["limit: 100/day, algorithm: sliding_log"]));
        world.set_override_for("a", "10/day", Some(60));
        world.send(0, &Call::check("a", 4)).await;
        for (cost, is_retryable) in [(6, true), (60, false)] {
            let retry = world
                .send(0, &Call { second: Some(("a", cost)), ..Call::check("a", cost) })
                .await
                .retry_after();
            assert_eq!(matches!(retry, Some(RetryAfter::In(_))), is_retryable, "twice {cost}");
        }
        for (cost, expected) in [(11, 61), (96, 61), (97, 86_400)] {
            let retry = world.send(0, &Call::check("a", cost)).await.retry_after();
            assert!(
                matches!(retry, Some(RetryAfter::In(wait)) if wait.secs_ceil() == expected),
                "{cost}: {retry:?}"
            );
        }
    });
}

#[test]
fn the_hits_of_a_request_count_once_for_its_retry_time() {
    simulate(async {
        let world = World::new(1, 1, &rules(&["limit: 5/day"]));
        world.set_override_for("a", "2/day", Some(60));
        let call = Call { second: Some(("a", 3)), hits: &[Hits::OfRequest; 2], ..Call::check("a", 3) };
        let retry = world.send(0, &call).await.retry_after();
        assert!(matches!(retry, Some(RetryAfter::In(wait)) if wait.secs_ceil() == 61), "{retry:?}");
    });
}

#[test]
fn the_costs_of_two_counters_under_one_override_are_not_summed() {
    simulate(async {
        let world = World::new(1, 1, &rules(&["limit: 100/day"]));
        world.set_override_for("10.0.0.0/8", "10/day", Some(60));
        let call = Call { second: Some(("10.0.0.2", 60)), ..Call::check("10.0.0.1", 60) };
        let retry = world.send(0, &call).await.retry_after();
        assert!(matches!(retry, Some(RetryAfter::In(wait)) if wait.secs_ceil() == 61), "{retry:?}");
    });
}

#[test]
fn a_refund_under_the_id_of_a_blocked_reservation_credits_nothing() {
    let text = rules(&["limit: 100/year", "limit: 200/year"]);
    for (regions, seed) in [(1, 0), (1, 1), (3, 2), (3, 3)] {
        simulate(async {
            let world = World::new(regions, seed, &text);
            let call = Call { id: Some(1), ..Call::check("a", 20) };
            world.send(0, &Call::check("a", 50)).await;
            world.set_override("a", "blocked");
            let refused = call.reserve(&world.processes[0]).await.expect("an answer");
            assert!(refused.answer.verdict == Verdict::OverLimit && refused.reservation.is_none());

            world.send(0, &call.clone().recording(Usage::Refund)).await;

            world.set_rules(&text);
            assert_eq!(world.remaining("a").await, [50], "{regions} regions");
            let retried = call.reserve(&world.processes[0]).await.expect("an answer");
            assert!(retried.reservation.is_some(), "its id stays free");
        });
    }
}
