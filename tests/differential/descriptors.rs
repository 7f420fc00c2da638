//! Several descriptors of one request on the same counter.

use leasehold_decide::Hits;
use leasehold_limit::{Algorithm, Limit, RetryAfter, Window};
use leasehold_model::Nanos;

use crate::simulate;
use crate::world::{Call, World, pause, rules};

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
