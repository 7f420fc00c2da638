//! What a region gets of a strict limit while links between regions are broken.

use std::ops::Range;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_decide::{Decider as _, Settlement};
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
                world.cluster.cut.lock().extend([(0, 1), (1, 0), (0, 2), (2, 0)]);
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
        is_allowed.then(|| u64::try_from(started.elapsed().as_millis()).unwrap())
    };
    join_all(ms.step_by(usize::try_from(1_000 / rate).unwrap()).map(check))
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
        let others = (0..regions).filter(|&other| other != 1);
        world.cluster.cut.lock().extend(others.flat_map(|other| [(1, other), (other, 1)]));

        let admitted = steady(&world, 0, 5, 1, 0..12_000).await;

        let once_settled = admitted.iter().filter(|&&at| at >= 4_000).count();
        expect(once_settled >= 38, (regions, algorithm, rate, once_settled))
    });
}
