//! A caller that is refused while its region claims tokens gets them by retrying, wherever its retries land.

use crate::world::{Call, World, pause, rules};
use crate::{expect, sweep};

#[test]
fn a_caller_that_retries_slowly_or_in_each_region_in_turn_gets_the_last_tokens() {
    sweep(120, async |mut rng| {
        let (regions, cost) = (rng.pick(&[2, 3, 3]), rng.pick(&[1, 1, 60]));
        let algorithm = rng.pick(&["token_bucket", "fixed_window", "sliding_log", "sliding_counter"]);
        let rule = format!("limit: {cost}/day, algorithm: {algorithm}, on_unavailable: deny");
        let world = World::new(regions, rng.below(u64::MAX), &rules(&[&rule]));
        let (first_place, is_hurried) = (rng.pick(&[0, world.processes.len() / 2]), rng.one_in(2));
        let (visited, gap_ms) = match rng.one_in(3) {
            true => (1, 500 + rng.below(5_000)),
            false => (regions, if is_hurried { 500 } else { 0 } + rng.below(1_000)),
        };
        pause(2_000).await;

        let mut tries = 0;
        while tries < 30 {
            let call = Call::check("a", cost);
            let call = if is_hurried || tries == 0 { call.hurried() } else { call };
            let answer = world.send(first_place + tries % visited, &call).await;
            tries += 1;
            if answer.is_allowed() {
                break;
            }
            pause(gap_ms).await;
        }

        expect(tries <= 2 * visited + 1, (rule, regions, first_place, visited, is_hurried, gap_ms, tries))
    });
}
