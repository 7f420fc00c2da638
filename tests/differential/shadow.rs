//! A shadow rule changes no verdict, even if its owner is slow or unreachable and the other rules fail closed.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use leasehold_decide::Usage;

use crate::spaced::describe;
use crate::world::{Call, World, pause, rules};
use crate::{expect, sweep};

#[test]
fn a_shadow_rule_that_waits_for_a_slow_disk_refuses_nobody() {
    sweep(60, async |mut rng| {
        let enforced = format!("limit: {}, on_unavailable: deny", rng.pick(&["200/s", "10000/s"]));
        let shadow = format!(
            "limit: 1000/day, algorithm: fixed_window, lease: never, shadow: true{}",
            rng.pick(&["", ", shard_with: r0"])
        );
        let (seed, process) = (rng.below(u64::MAX), rng.pick(&[0, 3]));
        let play = async |fields: &[&str]| {
            let (world, mut refused) = (World::new(1, seed, &rules(fields)), 0);
            for nth in 0..200 {
                world.cluster.commit_ms.store(if nth < 100 { 1 } else { 12 }, Relaxed);
                let call = Call::check("a", 1).hurried();
                refused += u64::from(!tokio::join!(world.send(process, &call), pause(25)).0.is_allowed());
            }
            pause(1_000).await;
            (refused, Call::check("a", 0).used(&world.processes[2]).await)
        };

        let ((alone, _), (refused, used)) = (play(&[&enforced]).await, play(&[&enforced, &shadow]).await);

        expect(
            refused <= alone && used[1].0 == 200 - refused,
            (&enforced, &shadow, process, alone, refused, used),
        )
    });
}

#[test]
fn an_unreachable_shadow_rule_changes_no_verdict_from_the_start_of_the_outage() {
    sweep(200, async |mut rng| {
        let n = rng.pick(&[10, 1_000]);
        let enforced = format!("limit: {n}/day, on_unavailable: deny");
        let shadow = rng.pick(&["limit: 50/day, shadow: true", "limit: 500/s, shadow: true"]);
        let world =
            World::new(1, rng.below(u64::MAX), &rules(&[&enforced, shadow, shadow][..2 + rng.index(2)]));
        let user =
            (0..99).map(|nth| format!("u{nth}")).find(|user| world.cluster.node_of(world.shard(user)) != 1);
        let (user, process) = (user.expect("two thirds of the shards are elsewhere"), rng.pick(&[0, 3]));
        let (has_ids, reserves, timeout_ms) = (rng.one_in(3), rng.one_in(4), rng.pick(&[30, 250]));
        let (process, mut used) = (&world.processes[process], n - 4);
        world.send(2, &Call { usage: Some((Usage::Report, Some("r0"))), ..Call::check(&user, used) }).await;
        world.cluster.cut.lock().extend([(0, 1), (1, 0)]);

        for id in 0..10 {
            let cost = u64::from(reserves || !rng.one_in(4));
            let timeout = Some(Duration::from_millis(timeout_ms));
            let call = Call { id: has_ids.then_some(id), timeout, ..Call::check(&user, cost) };
            let answer = if reserves {
                call.reserve(process).await.expect("an answer").answer
            } else {
                call.send(process).await.expect("an answer")
            };
            expect(answer.is_allowed() == (used < n), (id, reserves, &call, describe(&answer)))?;
            used = n.min(used + cost);
            pause(50).await;
        }

        world.cluster.cut.lock().clear();
        pause(3_000).await;
        let charged = Call::check(&user, 0).used(&world.processes[2]).await[0].0;
        expect(charged == used, (has_ids, reserves, timeout_ms, charged, used))
    });
}
