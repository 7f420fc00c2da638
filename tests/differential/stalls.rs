//! A check is counted if and only if it passes, even if all processes stall until after its deadline.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::{join, join_all};
use leasehold_decide::BatchOrder;
use tokio::task::yield_now;
use tokio::time::advance;

use crate::world::{Call, World, pause, rules};
use crate::{Rng, expect, sweep};

const CHECKS: u64 = 10;

/// A quota for each of these failure modes.
fn quotas(rng: &mut Rng, modes: &[&str]) -> String {
    let limits = ["100/day", "100k/month", "1000/hour, lease: never", "9000/day, post_paid: true"];
    let fields: Vec<_> = modes
        .iter()
        .map(|mode| format!("limit: {}, algorithm: fixed_window, on_unavailable: {mode}", rng.pick(&limits)))
        .collect();
    rules(&fields.iter().map(String::as_str).collect::<Vec<_>>())
}

/// Sends concurrent checks, perhaps as a batch, and stalls within `within_ms`. Returns how many passed, and each rule's usage.
async fn stall_checks(world: &World, rng: &mut Rng, has_ids: bool, within_ms: u64) -> (u64, Vec<u64>) {
    let (process, order) = (rng.index(6), rng.one_in(2).then(BatchOrder::default));
    let (after_ms, after_yields) = (rng.below(within_ms), rng.below(4));
    let stall_ms = rng.pick(&[12, 30, 150]);
    pause(2_000).await;
    let check = async |nth: u64| {
        let call = Call { id: has_ids.then_some(nth), ..Call::check("a", 1).hurried() };
        let answer = match &order {
            Some(order) => call.send_in(order, &world.processes[process]).await.expect("an answer"),
            None => world.send(process, &call).await,
        };
        u64::from(answer.is_allowed())
    };
    let stall = async {
        if after_ms > 0 {
            pause(after_ms).await;
        }
        for _ in 0..after_yields {
            yield_now().await;
        }
        advance(Duration::from_millis(stall_ms)).await;
    };
    let (passed, ()) = join(join_all((0..CHECKS).map(check)), stall).await;
    pause(3_000).await;
    let usage = Call::check("a", 0).used(&world.processes[0]).await;
    (passed.iter().sum(), usage.into_iter().map(|(used, ..)| used).collect())
}

#[test]
fn checks_that_fail_open_are_counted() {
    sweep(150, async |mut rng| {
        let modes: Vec<_> = (0..=rng.below(3)).map(|_| rng.pick(&["allow", "best_effort"])).collect();
        let (text, has_ids) = (quotas(&mut rng, &modes), rng.one_in(4));
        let world = World::new(1, rng.below(u64::MAX), &text);

        let (passed, used) = stall_checks(&world, &mut rng, has_ids, 3).await;

        expect(passed == CHECKS && used.iter().all(|&used| used == CHECKS), (passed, used, has_ids, text))
    });
}

#[test]
fn checks_that_fail_closed_use_up_no_other_limit() {
    sweep(150, async |mut rng| {
        let other = rng.pick(&["allow", "best_effort", "deny"]);
        let text = quotas(&mut rng, &["deny", other]);
        let world = World::new(1, rng.below(u64::MAX), &text);
        world.cluster.commit_ms.store(rng.pick(&[1, 3]), Relaxed);

        let (passed, used) = stall_checks(&world, &mut rng, false, 8).await;

        expect(used.iter().all(|&used| used == passed), (passed, used, text))
    });
}

#[test]
fn a_batch_that_arrives_without_any_time_is_not_charged() {
    sweep(6, async |mut rng| {
        let world = World::new(1, rng.below(u64::MAX), &quotas(&mut rng, &["allow"]));
        let (process, order) = (&world.processes[rng.index(6)], BatchOrder::default());
        pause(500).await;
        let call = Call { timeout: Some(Duration::ZERO), ..Call::check("a", 1) };
        join_all((0..CHECKS).map(|_| call.send_in(&order, process))).await;
        pause(1_000).await;
        let usage = Call::check("a", 0).used(process).await;
        expect(usage[0].0 == 0, usage)
    });
}

#[test]
fn a_flood_pays_for_no_refused_check_despite_stalls() {
    sweep(24, async |mut rng| {
        let (cost, process) = (rng.pick(&[1, 2, 3]), rng.index(6));
        let limit = rng.pick(&["300/day", "1000/day"]);
        let world = World::new(
            1,
            rng.below(u64::MAX),
            &rules(&[&format!("limit: {limit}, algorithm: fixed_window")]),
        );
        let check = async |at_ms| {
            pause(at_ms).await;
            u64::from(world.send(process, &Call::check("a", cost).hurried()).await.is_allowed())
        };
        let checks = join_all((0..1_200).map(|_| check(500 + rng.below(2_000))));
        let stalls = async {
            for _ in 0..30 {
                pause(20 + rng.below(100)).await;
                for _ in 0..rng.below(4) {
                    yield_now().await;
                }
                advance(Duration::from_millis(15)).await;
            }
        };

        let (passed, ()) = join(checks, stalls).await;

        pause(6_000).await;
        let (passed, used) =
            (passed.iter().sum::<u64>(), Call::check("a", 0).used(&world.processes[0]).await[0].0);
        expect(used <= passed * cost && passed < 1_200, (limit, cost, process, passed, used))
    });
}
