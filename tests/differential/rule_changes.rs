//! Counters whose rule changes twice, with a request between the changes that leaves no usage.

use leasehold_decide::Usage;

use crate::simulate;
use crate::world::{Call, World, pause, rules};

const SLOW: &str = "limit: 20/day";
const FAST: &str = "limit: 1000/s, burst: 20";

/// What the regions have left of 20, if 15 were used before `call` was made under the `interim` rules.
async fn remaining_after(seed: u64, interim: &[&str], call: &Call) -> Vec<u64> {
    let world = World::new(3, seed, &rules(&[SLOW]));
    world.send(0, &Call::check("a", 15)).await;
    pause(2_000).await;
    world.set_rules(&rules(interim));
    pause(2_000).await;
    world.send(1, call).await;
    pause(2_000).await;
    world.set_rules(&rules(&[SLOW]));
    world.remaining("a").await
}

#[test]
fn a_charge_that_expires_on_its_way_carries_every_copy_over() {
    let report = Call::check("a", 1).recording(Usage::Report);
    assert_eq!(simulate(remaining_after(0, &[FAST], &report)), [20]);
}

#[test]
fn a_refund_of_nothing_carries_every_copy_over() {
    let refund = Call::check("a", 1).recording(Usage::Refund);
    assert_eq!(simulate(remaining_after(0, &[FAST], &refund)), [20]);
}

#[test]
fn a_charge_that_is_rolled_back_carries_no_copy_over() {
    // A shaper is asked last, so the other limit has been charged when it refuses.
    let shaper = "limit: 5/day, algorithm: shaper, queue: 5";
    for limit in [
        FAST,
        "limit: 10/s, on_unavailable: deny",
        "limit: 20/s, algorithm: fixed_window",
        "limit: 20/s, algorithm: sliding_log",
    ] {
        for seed in 0..8 {
            let call = Call { id: (seed % 2 == 0).then_some(1), ..Call::check("a", 6) };
            assert_eq!(simulate(remaining_after(seed, &[limit, shaper], &call)), [5], "{limit}, seed {seed}");
        }
    }
}
