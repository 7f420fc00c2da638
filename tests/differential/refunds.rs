//! Refunds that overtake their charge on its way to another region or its owner.

use leasehold_decide::Usage;

use crate::world::{Call, World, pause, rules};
use crate::{ALGORITHMS, expect, simulate, sweep};

async fn record(world: &World, region: usize, usage: Usage, cost: u64) {
    world.send(region, &Call::check("a", cost).recording(usage)).await;
    pause(2).await;
}

#[test]
fn a_refund_counts_although_a_later_one_has_credited_its_charge() {
    for algorithm in ALGORITHMS {
        simulate(async {
            let rule = format!("limit: 100/year, algorithm: {algorithm}, on_unavailable: allow");
            let world = World::new(3, 1, &rules(&[&rule]));
            record(&world, 0, Usage::Report, 20).await;
            pause(2_000).await;
            world.cluster.cut.lock().extend([(0, 1), (0, 2)]);
            record(&world, 0, Usage::Refund, 20).await;
            record(&world, 0, Usage::Report, 15).await;
            record(&world, 1, Usage::Refund, 15).await;
            pause(500).await;
            record(&world, 0, Usage::Report, 3).await;
            world.cluster.cut.lock().clear();
            pause(3_000).await;
            assert_eq!(world.remaining("a").await, [97], "{algorithm}");
        });
    }
}

#[test]
fn a_refund_does_not_overtake_its_report_in_an_outage() {
    sweep(40, async |mut rng| {
        let rule = "limit: 100/year, post_paid: true, on_unavailable: best_effort";
        let world = World::new(1, rng.below(u64::MAX), &rules(&[rule]));
        let owner = world.cluster.node_of(world.shard("a"));
        let node = (owner + 1) % 3;
        world.cluster.cut.lock().extend([(node, owner), (owner, node)]);
        let (process, has_ids) = (node + rng.pick(&[0, 3]), rng.one_in(2));
        for (id, usage, cost) in [(1, Usage::Report, 3), (2, Usage::Report, 5), (3, Usage::Refund, 7)] {
            let call = Call { id: has_ids.then_some(id), ..Call::check("a", cost).recording(usage) };
            world.send(process, &call.hurried()).await;
            pause(rng.below(200)).await;
        }
        world.cluster.cut.lock().clear();
        pause(5_000).await;

        let remaining = world.remaining("a").await;
        expect(remaining == [99], (remaining, process, has_ids))
    });
}

#[test]
fn a_refund_of_one_rule_goes_to_the_region_that_refused_its_check() {
    let others = ["limit: 1000/day, lease: never, shard_with: r0", "concurrency: 5, on_unavailable: deny"];
    for (other, process) in others.into_iter().flat_map(|other| (0..6).map(move |process| (other, process))) {
        simulate(async {
            let world = World::new(3, 1, &rules(&["limit: 100/day, algorithm: fixed_window", other]));
            assert!(world.send(process, &Call::check("a", 90)).await.is_allowed());
            pause(1_000).await;
            let check = Call { id: Some(1), ..Call::check("a", 20) };
            assert!(!world.send(process, &check).await.is_allowed());

            world.send(process, &Call { usage: Some((Usage::Refund, Some("r0"))), ..check }).await;

            assert!(!world.send(process, &Call::check("a", 20)).await.is_allowed(), "{other} at {process}");
            assert_eq!(world.remaining("a").await, [10], "{other} at {process}");
        });
    }
}
