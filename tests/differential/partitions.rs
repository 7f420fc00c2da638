//! What a region gets of a strict limit while links between regions are broken.

use std::ops::Range;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_decide::{Decider as _, Settlement, Usage};
use tokio::time::Instant;

use crate::world::{Call, World, pause, rules};
use crate::{ALGORITHMS, expect, simulate, sweep};

fn strict(algorithm: &str) -> World {
    World::new(3, 1, &rules(&[&format!("limit: 900/year, algorithm: {algorithm}, on_unavailable: deny")]))
}

/// Spends 10 tokens a second, and returns how many were admitted.
async fn spend(world: &World, region: usize, seconds: u64) -> u64 {
    let mut admitted = 0;
    for _ in 0..seconds {
        admitted += 10 * u64::from(world.send(region, &Call::check("a", 10).hurried()).await.is_allowed());
        pause(1_000).await;
    }
    admitted
}

#[test]
fn a_region_that_hears_both_sides_keeps_a_part_of_what_they_leave() {
    for algorithm in ALGORITHMS {
        simulate(async {
            let world = strict(algorithm);
            pause(2_000).await;
            world.cluster.cut.lock().extend([(0, 2), (2, 0)]);

            let admitted = tokio::join!(spend(&world, 0, 40), spend(&world, 1, 40), spend(&world, 2, 40));

            let total = admitted.0 + admitted.1 + admitted.2;
            assert!(admitted.1 >= 150 && total <= 900, "{algorithm}: {admitted:?}");
        });
    }
}

#[test]
fn a_settlement_returns_its_tokens_to_the_side_that_reserved_them() {
    for algorithm in ALGORITHMS {
        for (region, share) in [(0, 300), (1, 600)] {
            simulate(async {
                let world = strict(algorithm);
                pause(2_000).await;
                world.cluster.isolate(0);
                let mut used = spend(&world, region, 6).await;
                let process = &world.processes[region];
                for _ in 0..5 {
                    let reserved = Call::check("a", 100).reserve(process).await.unwrap().reservation;
                    let settlement = Settlement::new(Some(10), &[]);
                    process.settle(&reserved.expect(algorithm), settlement, None).await.unwrap();
                    used += 10;
                    pause(1_000).await;
                }

                used += spend(&world, region, 70).await;

                assert!((share - 20..=share).contains(&used), "{algorithm}: {used} of {share}");
            });
        }
    }
}

/// Sends `rate` checks a second, and returns when the admitted ones were answered.
async fn steady(world: &World, process: usize, rate: u64, cost: u64, ms: Range<u64>) -> Vec<u64> {
    let started = Instant::now();
    let check = async |at| {
        pause(at).await;
        let call = Call { timeout: Some(Duration::from_millis(500)), ..Call::check("a", cost) };
        let is_allowed = world.send(process, &call).await.is_allowed();
        is_allowed.then(|| u64::try_from(started.elapsed().as_millis()).expect("seconds"))
    };
    join_all(ms.step_by(usize::try_from(1_000 / rate).expect("a short pause")).map(check))
        .await
        .into_iter()
        .flatten()
        .collect()
}

#[test]
fn the_claim_of_a_lost_region_leaves_the_others_a_part_of_the_rate() {
    sweep(12, async |mut rng| {
        let (regions, algorithm) = (rng.pick(&[2, 3, 5]), rng.pick(&ALGORITHMS));
        let text = rules(&[&format!("limit: 120/s, algorithm: {algorithm}, on_unavailable: deny")]);
        let world = World::new(regions, rng.below(u64::MAX), &text);
        let ((rate, cost), lost_at) = (rng.pick(&[(30, 2), (60, 1), (100, 1)]), 2_000 + rng.below(3_000));
        steady(&world, 1, rate, cost, 0..lost_at).await;
        world.cluster.isolate(1);

        let admitted = steady(&world, 0, 5, 1, 0..12_000).await;

        let once_settled = admitted.iter().filter(|&&at| at >= 4_000).count();
        expect(once_settled >= 38, (regions, algorithm, rate, once_settled))
    });
}

#[test]
fn usage_that_a_partition_has_delayed_starts_no_lockout() {
    simulate(async {
        let world =
            World::new(3, 1, &rules(&["limit: 60/min, burst: 6, block_for: 15m, on_unavailable: deny"]));
        let check = Call::check("a", 1);
        pause(2_000).await;
        world.cluster.isolate(1);
        for _ in 0..16 {
            assert!(world.send(0, &check).await.is_allowed());
            pause(2_500).await;
        }
        world.cluster.cut.lock().clear();

        let mut refused = 0;
        for _ in 0..8 {
            pause(500).await;
            refused += u64::from(!world.send(1, &check).await.is_allowed());
        }

        assert!(refused > 0, "the delayed usage has emptied the bucket");
        pause(10_000).await;
        assert!(world.send(1, &check).await.is_allowed());
        for _ in 0..8 {
            world.send(1, &check).await;
        }
        assert!(check.used(&world.processes[1]).await[0].2, "a real excess locks the key out again");
    });
}

#[test]
fn reports_that_a_partition_has_delayed_leave_only_the_debt_that_their_region_has() {
    // The burst, and the reports of the last two seconds.
    for (last_cost, used) in [(4, 1..=42), (500, 470..=542)] {
        simulate(async {
            let rule = "limit: 600/min, burst: 30, post_paid: true, on_unavailable: deny";
            let world = World::new(3, 1, &rules(&[rule]));
            pause(2_000).await;
            world.cluster.isolate(1);
            for cost in [4; 40].into_iter().chain([last_cost]) {
                pause(800).await;
                world.send(0, &Call::check("a", cost).recording(Usage::Report)).await;
            }
            world.cluster.cut.lock().clear();

            let mut most = 0;
            for _ in 0..30 {
                pause(100).await;
                most = most.max(Call::check("a", 0).used(&world.processes[1]).await[0].0);
            }

            assert!(used.contains(&most), "{most} after {last_cost}");
        });
    }
}

#[test]
fn a_periodic_caller_keeps_its_part_while_a_region_is_away() {
    let mut wrong = Vec::new();
    for (rule, cost) in [("limit: 120/min, burst: 3", 1), ("limit: 600/min, burst: 30", 8)] {
        for period in [1_900, 2_100, 2_300, 2_600, 3_000, 4_100, 4_400, 5_000, 6_200] {
            // A hurried caller cannot wait for the side to form.
            for (call, first) in [(Call::check("a", cost), 0), (Call::check("a", cost).hurried(), 3)] {
                simulate(async {
                    let world = World::new(3, 1, &rules(&[&format!("{rule}, on_unavailable: deny")]));
                    pause(2_000).await;
                    world.cluster.isolate(1);
                    let check = async |nth: u64| {
                        pause(nth * period).await;
                        if world.send(0, &call).await.is_allowed() { '.' } else { 'X' }
                    };

                    let answers: String = join_all((0..20).map(check)).await.into_iter().collect();

                    wrong.extend(answers[first..].contains('X').then_some((cost, period, first, answers)));
                });
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:?}");
}

#[test]
fn a_claim_from_before_a_partition_is_taken_equally_from_all_regions() {
    for algorithm in ALGORITHMS {
        simulate(async {
            let (world, large) = (strict(algorithm), Call::check("a", 600).hurried());
            pause(2_000).await;
            assert!(!world.send(1, &large).await.is_allowed(), "it leaves a claim for its retry");
            pause(3_000).await;
            world.cluster.isolate(1);

            let others = spend(&world, 0, 40).await + spend(&world, 2, 10).await;

            assert!(world.send(1, &large).await.is_allowed(), "{algorithm}");
            let claimant = 600 + spend(&world, 1, 20).await;
            assert!(others >= 180 && others + claimant <= 900, "{algorithm}: {others} and {claimant}");
        });
    }
}

#[test]
fn a_claim_that_only_one_side_knows_is_taken_from_that_side() {
    for breaks_at in (1_700..2_300).step_by(50) {
        simulate(async {
            let (world, large) = (strict("fixed_window"), Call::check("a", 600).hurried());
            pause(2_000).await;
            world.cluster.isolate(2);
            world.send(0, &large).await;
            pause(breaks_at).await;
            world.cluster.cut.lock().insert((0, 1));

            let mut total = 0;
            for _ in 0..10 {
                pause(200).await;
                total += 600 * u64::from(world.send(0, &large).await.is_allowed());
            }
            let small = tokio::join!(spend(&world, 0, 40), spend(&world, 1, 40), spend(&world, 2, 40));

            assert!(total + small.0 + small.1 + small.2 <= 900, "{total} and {small:?} at {breaks_at} ms");
        });
    }
}
