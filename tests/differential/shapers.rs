//! Refused requests under shapers, whose charges cannot be rolled back.

use crate::world::{Call, World, pause, rules};
use crate::{expect, sweep};

#[test]
fn a_shaper_beside_a_limit_that_waits_for_other_regions_is_not_charged_for_a_refusal() {
    sweep(40, async |mut rng| {
        let text = rules(&[
            "limit: 20/day, on_unavailable: deny",
            "limit: 100/day, algorithm: shaper, queue: 100, shard_with: r0",
        ]);
        let world = World::new(3, rng.below(u64::MAX), &text);
        world.send(0, &Call::check("a", 20)).await;
        pause(7_000).await;
        let call = Call { second: Some(("b", 15)), id: Some(1), ..Call::check("a", rng.below(2)) };
        world.send(1, &call).await;
        pause(2_000).await;
        let used = Call::check("b", 0).used(&world.processes[1]).await;
        expect(used[1].0 == 0, used)
    });
}
