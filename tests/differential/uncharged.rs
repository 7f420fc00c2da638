//! Requests that charge and credit nothing leave their counters as they are, and report them so.

use leasehold_decide::Usage;

use crate::simulate;
use crate::spaced::describe;
use crate::world::{Call, World, pause, rules};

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
