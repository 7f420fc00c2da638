//! What a region gets of a strict limit while links between regions are broken.

use leasehold_decide::{Decider as _, Settlement};

use crate::world::{Call, World, pause, rules};
use crate::{ALGORITHMS, simulate};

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
