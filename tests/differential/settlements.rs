//! Reservations that are settled after their key's limit has changed, or its bucket has refilled.

use leasehold_decide::{Decider as _, Settlement};

use crate::quotas::{everywhere, reserve, settle};
use crate::world::{Call, World, pause};

/// As each process sees it, a second later.
async fn assert_used(world: &World, expected: u64, tolerance: u64) {
    pause(1_000).await;
    for process in &world.processes {
        let used = Call::check("a", 0).used(process).await[0].0;
        assert!(used.abs_diff(expected) <= tolerance, "{used} used, not {expected}");
    }
}

#[test]
fn a_cost_above_the_estimate_keeps_the_refill_of_a_raised_limit() {
    everywhere(&["limit: 1000/day, burst: 1000"], async |world| {
        let open = reserve(world, 1_000).await.unwrap();
        pause(1_000).await;
        world.set_override("a", "60/min");
        pause(600_000).await;
        settle(world, &open, 1_100).await;
        assert_used(world, 500, 4).await;
    });
}

#[test]
fn a_cost_above_the_estimate_does_not_refill_at_a_rate_that_was_lowered() {
    everywhere(&["limit: 60/min, burst: 1000"], async |world| {
        let open = reserve(world, 1_000).await.unwrap();
        world.set_override("a", "1000/day");
        pause(300_000).await;
        settle(world, &open, 1_100).await;
        assert_used(world, 1_096, 4).await;
    });
}

#[test]
fn a_cancellation_leaves_other_usage_to_refill_at_the_current_rate() {
    for (before, after, used) in [("6/min", "60/min", 600), ("60/min", "6/min", 800)] {
        everywhere(&[&format!("limit: {before}, burst: 1000")], async |world| {
            let open = reserve(world, 200).await.unwrap();
            assert!(world.send(0, &Call::check("a", 800)).await.is_allowed());
            world.set_override("a", after);
            pause(400_000).await;
            settle(world, &open, 0).await;
            // The refill of the reserved tokens is not credited again, whichever usage it has taken.
            assert_used(world, used, 4).await;
        });
    }
}

#[test]
fn a_later_reservation_that_is_cancelled_costs_an_earlier_one_nothing() {
    everywhere(&["limit: 60/min, burst: 1000"], async |world| {
        assert!(world.send(0, &Call::check("a", 600)).await.is_allowed());
        let first = reserve(world, 200).await.unwrap();
        for process in &world.processes {
            pause(1_000).await;
            let later = Call::check("a", 150).reserve(process).await.unwrap().reservation.unwrap();
            assert!(process.settle(&later, Settlement::new(Some(0), &[]), None).await.unwrap());
        }
        pause(500_000 - 1_000 * world.processes.len() as u64).await;
        settle(world, &first, 0).await;
        assert_used(world, 98, 4).await;
    });
}

#[test]
fn overlapping_reservations_are_charged_their_true_costs() {
    everywhere(&["limit: 60/min, burst: 1000"], async |world| {
        let mut open = std::collections::VecDeque::new();
        assert!(world.send(0, &Call::check("a", 100)).await.is_allowed());
        // Their true costs equal the refill.
        for _ in 0..30 {
            open.push_back(reserve(world, 100).await.expect("room"));
            pause(50_000).await;
            if open.len() > 5 {
                settle(world, &open.pop_front().unwrap(), 50).await;
            }
        }
        for last in &open {
            settle(world, last, 50).await;
        }
        assert_used(world, 95, 8).await;
    });
}

#[test]
fn a_limit_that_was_changed_back_applies_to_a_settlement() {
    everywhere(&["limit: 1000/day, burst: 1000"], async |world| {
        let open = reserve(world, 900).await.unwrap();
        world.set_override("a", "60/min");
        assert!(world.send(0, &Call::check("a", 100)).await.is_allowed());
        world.set_override("a", "1000/day");
        pause(300_000).await;
        settle(world, &open, 1_000).await;
        assert_used(world, 1_096, 4).await;
    });
}

#[test]
fn a_lockout_ends_if_a_bucket_has_been_kept_empty_since_the_reservation() {
    everywhere(&["limit: 60/min, burst: 100, block_for: 1h"], async |world| {
        let open = reserve(world, 100).await.unwrap();
        for _ in 0..9 {
            pause(10_000).await;
            assert!(world.send(0, &Call::check("a", 9)).await.is_allowed());
        }
        assert!(!world.send(0, &Call::check("a", 50)).await.is_allowed());
        settle(world, &open, 0).await;
        assert!(!Call::check("a", 0).used(&world.processes[0]).await[0].2);
    });
}

#[test]
fn every_region_credits_the_same_after_a_lower_burst() {
    everywhere(&["limit: 1000/day"], async |world| {
        assert!(world.send(0, &Call::check("a", 150)).await.is_allowed());
        pause(1_000).await;
        let open = reserve(world, 400).await.unwrap();
        pause(1_000).await;
        world.set_override("a", "200/day");
        pause(1_000).await;
        settle(world, &open, 10).await;
        assert_used(world, 160, 0).await;
    });
}
