//! A flood over its limit is refused well before a proxy's timeout, and takes no log entries unless it has request ids.

use std::sync::atomic::Ordering::Relaxed;

use crate::world::{Call, World, pause, rules};
use crate::{expect, sweep};

/// On a real node, timers fire up to 2 ms late.
#[test]
fn refusals_that_are_stored_reach_a_sidecar_with_time_to_spare() {
    sweep(24, async |mut rng| {
        let (option, has_id) = rng.pick(&[("", true), ("block_for: 1h", false), ("block_for: 1h", true)]);
        let text = rules(&[&format!("limit: 1/day, {option}"), "limit: 1000/min"][..=rng.index(2)]);
        let world = World::new(1, rng.below(u64::MAX), &text);
        world.send(0, &Call::check("a", 1)).await;
        world.cluster.commit_ms.store(rng.pick(&[7, 25]), Relaxed);
        world.cluster.reply_ms.store(4, Relaxed);
        for id in 0..10 {
            let call = Call { id: has_id.then_some(id), ..Call::check("a", 1).hurried() };
            expect(!world.send(rng.index(3), &call).await.is_allowed(), (&text, has_id, id))?;
        }
        Ok(())
    });
}

#[test]
fn refused_reservations_take_no_log_entries() {
    sweep(24, async |mut rng| {
        let text = rules(&[
            rng.pick(&["concurrency: 3", "limit: 3/day"]),
            rng.pick(&["limit: 100/min", "limit: 100000/month"]),
        ]);
        let (world, process) = (World::new(1, rng.below(u64::MAX), &text), rng.index(6));
        for nth in 0..40 {
            if nth == 10 {
                pause(500).await;
                world.cluster.entries.store(0, Relaxed);
            }
            let reserved = Call::check("a", 1).hurried().reserve(&world.processes[process]).await;
            expect(reserved.expect("an answer").answer.is_allowed() == (nth < 3), (&text, process, nth))?;
        }
        let entries = world.cluster.entries.load(Relaxed);
        expect(entries == 0, (text, process, entries))
    });
}

#[test]
fn a_shadow_rule_that_is_used_up_takes_no_log_entries() {
    sweep(24, async |mut rng| {
        let option =
            rng.pick(&["", "block_for: 1h", "lease: never", "post_paid: true", "caller_limit: true"]);
        let text = rules(&[&format!("limit: 5/day, shadow: true, {option}")]);
        let (world, call) = (World::new(1, rng.below(u64::MAX), &text), Call::check("a", 1 + rng.below(2)));
        let call = if rng.one_in(2) { call.hurried() } else { call };
        for nth in 0..40 {
            if nth == 10 {
                world.cluster.entries.store(0, Relaxed);
            }
            expect(world.send(nth % 6, &call).await.is_allowed(), (option, nth))?;
        }
        let entries = world.cluster.entries.load(Relaxed);
        expect(entries == 0, (option, entries))
    });
}
