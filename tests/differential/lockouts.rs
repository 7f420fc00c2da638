//! Settlements end a lockout only if its refused request would have fitted with the true costs.

use futures_util::future::join;
use leasehold_decide::{Decider as _, Settlement};

use crate::quotas::{everywhere, reserve, settle};
use crate::world::{Call, World, pause, rules};
use crate::{ALGORITHMS, expect, simulate, sweep};

#[test]
fn a_lockout_ends_if_a_reservation_that_caused_it_is_settled_for_less() {
    for algorithm in ALGORITHMS {
        for (cost, stays_locked) in [(0, false), (1, true)] {
            everywhere(&[&format!("limit: 2/day, algorithm: {algorithm}, block_for: 1h")], async |world| {
                let is_locked = async |process| Call::check("a", 0).used(process).await[0].2;
                let (failed, open) = (reserve(world, 1).await.unwrap(), reserve(world, 1).await.unwrap());
                settle(world, &failed, 1).await;
                assert_eq!(reserve(world, 1).await, None);
                assert!(is_locked(&world.processes[0]).await);
                pause(1_000).await;
                settle(world, &open, cost).await;
                pause(1_000).await;
                for process in &world.processes {
                    assert_eq!(is_locked(process).await, stays_locked, "{algorithm}");
                }
                assert_eq!(reserve(world, 1).await.is_none(), stays_locked);
            });
        }
    }
}

#[test]
fn a_lockout_ends_if_the_settlement_was_already_on_its_way() {
    for (algorithm, refusing) in
        ALGORITHMS.into_iter().flat_map(|algorithm| (0..6).map(move |process| (algorithm, process)))
    {
        everywhere(&[&format!("limit: 10/day, algorithm: {algorithm}, block_for: 1h")], async |world| {
            let (open, _) = (reserve(world, 5).await.unwrap(), reserve(world, 5).await.unwrap());
            pause(1_000).await;
            let settlement = world.processes[0].settle(&open, Settlement::new(Some(0), &[]), None);
            let (settled, _) =
                join(settlement, world.send(refusing % world.processes.len(), &Call::check("a", 1))).await;
            assert_eq!(settled, Ok(true));
            pause(1_000).await;
            for process in &world.processes {
                assert!(!Call::check("a", 0).used(process).await[0].2, "{algorithm}, refused at {refusing}");
            }
        });
    }
}

#[test]
fn settlements_in_several_regions_end_a_lockout_only_if_together_they_return_enough() {
    sweep(60, async |mut rng| {
        let (algorithm, mode) = (rng.pick(&ALGORITHMS), rng.pick(&["allow", "deny"]));
        let rule = format!("limit: 10/day, algorithm: {algorithm}, block_for: 1h, on_unavailable: {mode}");
        let world = World::new(3, rng.below(u64::MAX), &rules(&[&rule]));
        let mut ids = Vec::new();
        for _ in 0..2 {
            ids.push(
                Call::check("a", 5)
                    .reserve(&world.processes[rng.index(6)])
                    .await
                    .unwrap()
                    .reservation
                    .unwrap(),
            );
            pause(1_000).await;
        }
        assert!(!world.send(rng.index(6), &Call::check("a", 4)).await.is_allowed());
        pause(1_000).await;
        let (costs, gap_ms) = ([0; 2].map(|_| 2 + rng.below(5)), rng.pick(&[0, 1_000]));

        for (id, cost) in ids.iter().zip(costs) {
            let process = &world.processes[rng.index(6)];
            assert_eq!(process.settle(id, Settlement::new(Some(cost), &[]), None).await, Ok(true));
            pause(gap_ms).await;
        }

        pause(1_000).await;
        for process in &world.processes {
            let is_locked = Call::check("a", 0).used(process).await[0].2;
            expect(is_locked == (costs[0] + costs[1] + 4 > 10), (&rule, costs, gap_ms))?;
        }
        Ok(())
    });
}

#[test]
fn a_lockout_stays_if_another_reservation_took_the_tokens_that_are_returned() {
    for algorithm in ALGORITHMS {
        for (higher, stays_locked) in [(7, false), (8, true)] {
            everywhere(&[&format!("limit: 10/day, algorithm: {algorithm}, block_for: 1h")], async |world| {
                let (first, second) = (reserve(world, 5).await.unwrap(), reserve(world, 5).await.unwrap());
                pause(1_000).await;
                assert_eq!(reserve(world, 2).await, None);
                settle(world, &first, higher).await;
                settle(world, &second, 1).await;
                assert_eq!(Call::check("a", 0).used(&world.processes[0]).await[0].2, stays_locked);
            });
        }
    }
}

#[test]
fn a_lockout_that_began_in_debt_ends_only_if_that_is_returned_too() {
    for algorithm in ALGORITHMS {
        for (higher, stays_locked) in [(8, false), (9, true), (50, true)] {
            simulate(async {
                let world = &World::new(
                    1,
                    1,
                    &rules(&[&format!("limit: 10/day, algorithm: {algorithm}, block_for: 1h")]),
                );
                let (first, second) = (reserve(world, 5).await.unwrap(), reserve(world, 5).await.unwrap());
                settle(world, &first, higher).await;
                assert_eq!(reserve(world, 1).await, None);

                settle(world, &second, 1).await;

                let is_locked = Call::check("a", 0).used(&world.processes[0]).await[0].2;
                assert_eq!(is_locked, stays_locked, "{algorithm}, {higher}");
            });
        }
    }
}

#[test]
fn a_reservation_that_no_longer_counted_ends_no_lockout() {
    for algorithm in ALGORITHMS {
        for (limit, is_reset) in [("5/2s", false), ("5/day", true)] {
            everywhere(&[&format!("limit: {limit}, algorithm: {algorithm}, block_for: 1h")], async |world| {
                let stale = reserve(world, 1).await.unwrap();
                if is_reset {
                    Call::check("a", 0).reset(&world.processes[0]).await;
                }
                pause(20_000).await;
                assert!(reserve(world, 5).await.is_some() && reserve(world, 1).await.is_none());
                settle(world, &stale, 0).await;
                pause(1_000).await;
                assert!(Call::check("a", 0).used(&world.processes[0]).await[0].2, "{limit} {algorithm}");
            });
        }
    }
}
