//! A cached denial refuses only what the owner would.

use crate::simulate;
use crate::world::{Call, World, pause, rules};

#[test]
fn a_refused_cost_leaves_the_last_leased_tokens_to_cheaper_checks() {
    let small = Call::check("a", 1);
    let pair = Call { second: Some(("a", 50)), ..small.clone() };
    // One of these costs takes exactly what is not leased.
    for (cost, refused) in (160..188).flat_map(|cost| [(cost, Call::check("a", 50)), (cost, pair.clone())]) {
        simulate(async {
            let world = World::new(1, 1, &rules(&["limit: 200/year"]));
            for _ in 0..12 {
                assert!(world.send(0, &small).await.is_allowed());
                pause(10).await;
            }
            assert!(world.send(1, &Call::check("a", cost)).await.is_allowed());
            assert!(!world.send(1, &refused).await.is_allowed());
            assert!(world.send(1, &small).await.is_allowed(), "after {cost} and {refused:?}");
        });
    }
}
