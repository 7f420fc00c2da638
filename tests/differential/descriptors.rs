//! Several descriptors of one request on the same counter.

use leasehold_decide::{Decider as _, Hits, Settlement};
use leasehold_limit::{Algorithm, Limit, RetryAfter, Window};
use leasehold_model::Nanos;

use crate::world::{Call, World, pause, rules};
use crate::{ALGORITHMS, simulate};

async fn admitted(world: &World, call: &Call, calls: usize) -> usize {
    let mut admitted = 0;
    for nth in 0..calls {
        admitted += usize::from(world.send(nth % world.processes.len(), call).await.is_allowed());
        pause(10).await;
    }
    admitted
}

#[test]
fn a_peek_after_a_charge_leaves_it_the_last_token() {
    for rule in ["limit: 4/day", "limit: 4/day, algorithm: sliding_log", "limit: 4/day, post_paid: true"] {
        for hits in [&[][..], &[Hits::OfRequest, Hits::OfDescriptor]] {
            simulate(async {
                let world = World::new(1, 0, &rules(&[rule]));
                let call = Call { second: Some(("a", 0)), hits, ..Call::check("a", 1) };
                assert_eq!(admitted(&world, &call, 6).await, 4, "{rule} {hits:?}");
            });
        }
    }
}

#[test]
fn a_peek_after_a_refused_cost_still_sees_the_tokens_that_are_left() {
    simulate(async {
        let world = World::new(1, 0, &rules(&["limit: 4/day"]));
        let answer = world.send(0, &Call { second: Some(("a", 0)), ..Call::check("a", 5) }).await;
        let shown: Vec<_> = answer.matched().map(|rule| (rule.refused(), rule.remaining())).collect();
        assert_eq!(shown, [(true, 4), (false, 4)]);
    });
}

#[test]
fn the_requests_hit_must_fit_every_limit_that_is_sent_for_its_counter() {
    let daily = |n| Limit::new(Algorithm::FixedWindow(Window::Epoch), n, Nanos::from_secs(86_400)).ok();
    for rule in ["limit: 9/day", "limit: 9/day, post_paid: true"] {
        for (first, second) in [(5, 2), (2, 5), (5, 0), (3, 3)] {
            simulate(async {
                let world = World::new(1, 0, &rules(&[rule]));
                let call = Call {
                    limit: daily(first),
                    second: Some(("a", 1)),
                    second_limit: daily(second),
                    hits: &[Hits::OfRequest; 2],
                    ..Call::check("a", 1)
                };
                let expected = usize::try_from(first.min(second)).unwrap();
                assert_eq!(admitted(&world, &call, 6).await, expected, "{rule}: {first}, {second}");
            });
        }
    }
}

#[test]
fn costs_that_together_exceed_the_limit_never_fit_and_start_no_lockout() {
    simulate(async {
        let world = World::new(1, 0, &rules(&["limit: 10/day, block_for: 1h"]));
        let answer = world.send(0, &Call { second: Some(("a", 6)), ..Call::check("a", 6) }).await;
        assert_eq!(answer.retry_after(), Some(RetryAfter::Never));
        assert!(world.send(0, &Call { second: Some(("a", 4)), ..Call::check("a", 6) }).await.is_allowed());
    });
}

#[test]
fn costs_on_one_counter_are_decided_as_their_sum() {
    let rules_to_try = [
        "limit: 10/min",
        "limit: 10/min, algorithm: sliding_log",
        "limit: 10/min, post_paid: true",
        "limit: 10/min, shadow: true",
        "limit: 10/min, block_for: 10s",
        "limit: 10/min, algorithm: shaper, queue: 10",
    ];
    for rule in rules_to_try {
        for (used, first, second) in [(0, 6, 6), (0, 3, 4), (8, 3, 2), (8, 1, 3), (10, 3, 2)] {
            let outcome = |call: Call| {
                simulate(async {
                    let world = World::new(1, 0, &rules(&[rule]));
                    Call::check("a", used).send(&world.oracle).await.expect("an answer");
                    let answer = call.send(&world.oracle).await.expect("an answer");
                    (answer.verdict, answer.retry_after(), Call::check("a", 0).used(&world.oracle).await)
                })
            };
            assert_eq!(
                outcome(Call { second: Some(("a", second)), ..Call::check("a", first) }),
                outcome(Call::check("a", first + second)),
                "{rule}: {first} and {second} after {used}"
            );
        }
    }
}

#[test]
fn each_descriptor_shows_the_counter_after_its_own_cost() {
    simulate(async {
        let world = World::new(1, 0, &rules(&["limit: 10/day"]));
        let call = Call { second: Some(("a", 3)), third: Some("a"), ..Call::check("a", 2) };
        for expected in [[(false, 8), (false, 5), (false, 4)], [(false, 4), (true, 4), (true, 4)]] {
            let answer = world.send(0, &call).await;
            let shown: Vec<_> = answer.matched().map(|rule| (rule.refused(), rule.remaining())).collect();
            assert_eq!(shown, expected);
        }
    });
}

#[test]
fn a_proxys_descriptors_on_one_shaper_take_one_turn() {
    simulate(async {
        let world = World::new(1, 0, &rules(&["limit: 2/s, algorithm: shaper, queue: 5"]));
        let call = Call { second: Some(("a", 1)), is_proxy: true, ..Call::check("a", 1).hurried() };
        assert!(world.send(0, &call).await.is_allowed());
    });
}

#[test]
fn a_peek_under_another_limit_leaves_the_call_its_last_token() {
    simulate(async {
        let world = World::new(1, 0, &rules(&["limit: 9/day"]));
        let daily = |n| Limit::new(Algorithm::FixedWindow(Window::Epoch), n, Nanos::from_secs(86_400)).ok();
        let call =
            Call { limit: daily(5), second: Some(("a", 0)), second_limit: daily(3), ..Call::check("a", 1) };
        assert_eq!(admitted(&world, &call, 6).await, 3);
    });
}

#[test]
fn each_descriptor_of_a_reservation_on_one_counter_is_settled() {
    for rule in ["limit: 100/day", "limit: 100/day, algorithm: sliding_log"] {
        for (cost, expected) in [(0, 7), (5, 17), (40, 87)] {
            simulate(async {
                let world = World::new(1, 0, &rules(&[rule]));
                let process = &world.processes[0];
                world.send(0, &Call::check("a", 7)).await;
                let call = Call { second: Some(("a", 30)), ..Call::check("a", 20) };
                let reservation = call.reserve(process).await.unwrap().reservation.unwrap();

                process.settle(&reservation, Settlement::new(None, &[("r0", cost)]), None).await.unwrap();

                assert_eq!(Call::check("a", 0).used(process).await[0].0, expected, "{rule}");
            });
        }
    }
}

#[test]
fn a_peek_under_another_limit_erases_no_reported_usage() {
    let sent =
        |n, seconds| Limit::new(Algorithm::FixedWindow(Window::Epoch), n, Nanos::from_secs(seconds)).ok();
    let report =
        |cost| Call { limit: sent(1_000, 86_400), hits: &[Hits::OfDescriptor; 2], ..Call::check("a", cost) };
    for algorithm in ALGORITHMS {
        for peeked in [None, sent(20, 86_400), sent(20, 1)] {
            let peek_last = Call { second: Some(("a", 0)), second_limit: peeked.clone(), ..report(5) };
            let peek_first = Call {
                limit: peeked,
                second: Some(("a", 5)),
                second_limit: sent(1_000, 86_400),
                ..report(0)
            };
            for (call, index) in [(peek_last, 0), (peek_first, 1)] {
                simulate(async {
                    let world = World::new(
                        1,
                        0,
                        &rules(&[&format!("limit: 10/hour, algorithm: {algorithm}, post_paid: true")]),
                    );
                    world.send(0, &report(900)).await;
                    pause(2_000).await;

                    let shown = world.send(0, &call).await.matched().nth(index).map(|rule| rule.remaining());

                    pause(3_000).await;
                    let later = world.send(0, &report(0)).await.matched().next().map(|rule| rule.remaining());
                    assert_eq!([shown, later], [Some(95); 2], "{algorithm}: {call:?}");
                });
            }
        }
    }
}
