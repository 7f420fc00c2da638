//! Refunds that overtake their charge on its way to another region.

use leasehold_decide::Usage;

use crate::simulate;
use crate::world::{Call, World, pause, rules};

async fn record(world: &World, region: usize, usage: Usage, cost: u64) {
    world.send(region, &Call::check("a", cost).recording(usage)).await;
    pause(2).await;
}

#[test]
fn a_refund_counts_although_a_later_one_has_credited_its_charge() {
    for algorithm in ["token_bucket", "fixed_window", "sliding_log", "sliding_counter"] {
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
