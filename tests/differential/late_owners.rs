//! Limits and reservations hold when a distant or stalled owner answers after the deadline, at any timeout.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_decide::{Decider as _, Settlement};

use crate::world::{Call, World, pause, rules};
use crate::{Rng, expect, sweep, sweep_with};

const QUOTA: &str = "limit: 1000/year, algorithm: fixed_window";

/// Three regions, or one with a slow disk, and a call of cost 100 whose timeout they may miss.
fn late_cluster(rng: &mut Rng, fields: &[&str]) -> (World, Call) {
    let (regions, commit_ms, timeout_ms) = rng.pick(&[
        (1, 12, 20),
        (1, 40, 20),
        (1, 40, 100),
        (3, 1, 20),
        (3, 1, 100),
        (3, 1, 150),
        (3, 1, 250),
    ]);
    let world = World::new(regions, rng.below(u64::MAX), &rules(fields));
    world.cluster.commit_ms.store(commit_ms, Relaxed);
    (world, Call { timeout: Some(Duration::from_millis(timeout_ms)), ..Call::check("a", 100) })
}

async fn used(world: &World) -> Vec<u64> {
    pause(3_000).await;
    Call::check("a", 0).used(&world.processes[0]).await.into_iter().map(|(used, ..)| used).collect()
}

#[test]
fn a_limit_fills_although_its_checks_fail_open() {
    sweep(60, async |mut rng| {
        let (world, call) =
            late_cluster(&mut rng, &["limit: 400/year, algorithm: fixed_window, lease: never", QUOTA]);
        let (process, mut admitted) = (rng.index(world.processes.len()), 0);
        for _ in 0..10 {
            admitted += u64::from(world.send(process, &call).await.is_allowed());
            pause(600).await;
        }
        let used = used(&world).await;
        expect(
            admitted == 4 && used == [400, 400],
            (world.cluster.regions, call.timeout, process, admitted, used),
        )
    });
}

#[test]
fn a_late_reservation_costs_what_it_is_settled_for_or_nothing() {
    sweep(120, async |mut rng| {
        let (mode, has_slots) = (rng.pick(&["allow", "deny"]), rng.one_in(2));
        let first = format!(
            "{}, lease: never, on_unavailable: {mode}",
            if has_slots { "concurrency: 3" } else { QUOTA }
        );
        let count = 1 + rng.index(2);
        let (world, call) = late_cluster(&mut rng, &[&first, QUOTA][..count]);
        let (place, work_ms, mut settled) = (rng.index(world.processes.len()), rng.pick(&[0, 500]), 0);
        let process = &world.processes[place];
        for _ in 0..5 {
            if let Some(id) = call.reserve(process).await.expect("an answer").reservation {
                pause(work_ms).await;
                let id = id.to_string().parse().expect("an id");
                expect(
                    process.settle(&id, Settlement::new(Some(10), &[]), None).await == Ok(true),
                    ("not settled", call.timeout, &first),
                )?;
                settled += 10;
            }
            pause(600).await;
        }
        let used = used(&world).await;
        let is_right = used == [if has_slots { 0 } else { settled }, settled][..count]
            && (settled == 50 || mode == "deny");
        expect(is_right, (world.cluster.regions, call.timeout, place, first, work_ms, settled, used))
    });
}

#[test]
fn a_late_reservation_under_an_id_can_be_cancelled_although_it_was_refused() {
    sweep(60, async |mut rng| {
        let quota = format!("{QUOTA}, lease: never, on_unavailable: deny");
        let (world, call) = late_cluster(&mut rng, &[&quota, "concurrency: 1, on_unavailable: deny"]);
        let [process, settler] = [0; 2].map(|_| &world.processes[rng.index(6)]);

        let reserved = Call { id: Some(1), ..call }.reserve(process).await.expect("an answer");
        if let Some(id) = reserved.reservation {
            settler.settle(&id, Settlement::new(Some(0), &[]), None).await.expect("the owners answer");
        }

        let used = used(&world).await;
        expect(used == [0, 0], (world.cluster.regions, reserved.answer.verdict, used))
    });
}

#[test]
fn a_reservation_that_fails_open_after_200_ms_is_settled_on_all_its_limits() {
    sweep(12, async |mut rng| {
        let world = World::new(1, rng.below(u64::MAX), &rules(&[QUOTA, QUOTA]));
        world.cluster.commit_ms.store(160, Relaxed);
        let process = &world.processes[rng.pick(&[0, 3])];
        let call = Call { timeout: Some(Duration::from_millis(200)), ..Call::check("a", 100) };

        let id = call.reserve(process).await.expect("an answer").reservation.expect("it fails open");
        let settled = process.settle(&id, Settlement::new(Some(10), &[]), None).await;

        let used = used(&world).await;
        expect(settled == Ok(true) && used == [10, 10], (settled, used))
    });
}

#[test]
fn a_flood_far_from_its_owner_gets_its_rate_and_pays_only_for_that() {
    sweep_with(16, &[275, 323], async |mut rng| {
        let (rate, percent) = (rng.pick(&[10, 30, 100]), rng.pick(&[130, 400]));
        let bucket = format!("limit: {rate}/s, lease: never");
        let text = rules(&[&bucket, "limit: 100000/day, algorithm: fixed_window"]);
        let (world, processes) =
            (World::new(3, rng.below(u64::MAX), &text), rng.pick(&[&[3][..], &[3, 4, 5]]));
        let calls = (0..rate * percent / 10).map(|_| (rng.below(10_000), rng.pick(processes)));
        let send = async |(at_ms, process)| {
            pause(at_ms).await;
            u64::from(world.send(process, &Call::check("a", 1).hurried()).await.is_allowed())
        };

        let admitted: u64 = join_all(calls.map(send)).await.iter().sum();

        pause(3_000).await;
        let used = Call::check("a", 0).used(&world.processes[3]).await[1].0;
        // Checks fail open until the local copy has learned of them.
        let legal = 9 * rate..=if percent > 200 { 28 * rate } else { 13 * rate };
        expect(legal.contains(&admitted) && used <= admitted, (rate, percent, processes, admitted, used))
    });
}

#[test]
fn no_check_waits_for_another_region_under_a_shadow_rule() {
    sweep(8, async |mut rng| {
        let shadow =
            rng.pick(&["limit: 100/min, lease: never", "limit: 100/min, algorithm: shaper, queue: 50"]);
        let text = rules(&["limit: 600/min", &format!("{shadow}, shadow: true")]);
        let world = World::new(3, rng.below(u64::MAX), &text);
        pause(2_000).await;
        for user in 0..20 {
            let call = Call::check(&user.to_string(), 1).hurried();
            let answer = world.send(rng.index(world.processes.len()), &call).await;
            expect(answer.is_allowed() && !answer.degraded, (shadow, user))?;
        }
        Ok(())
    });
}
