//! A planned change of leader loses no charge and adds none, even if it outlasts a proxy's timeout.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::{join, join_all};
use leasehold_decide::{Decider as _, Hits, Settlement, Usage};

use crate::world::{Call, World, pause, rules};
use crate::{Rng, expect, ratelimit, sweep};

const CALLS: u64 = 60;
const QUOTAS: [&str; 6] = [
    "500/day",
    "1000/min",
    "100k/month",
    "1000/hour, lease: never",
    "9000/day, post_paid: true",
    "9000/day, block_for: 1h",
];

fn quotas(rng: &mut Rng, modes: &[&str]) -> String {
    let rule = |_| {
        format!("limit: {}, algorithm: fixed_window, on_unavailable: {}", rng.pick(&QUOTAS), rng.pick(modes))
    };
    let fields: Vec<_> = [0, 1, 2].map(rule).into_iter().take(rng.pick(&[1, 1, 2, 3])).collect();
    rules(&fields.iter().map(String::as_str).collect::<Vec<_>>())
}

/// Makes calls for a few users around a handover. Compares each rule's usage with the cost of those that `send` says must count.
async fn check_usage(
    world: &World,
    rng: &mut Rng,
    send: impl AsyncFn(usize, Call) -> bool,
) -> Result<(), String> {
    let (users, cost, has_ids) = (rng.pick(&[1, 6, CALLS]), rng.pick(&[1, 1, 3]), rng.one_in(4));
    let (commit_ms, pause_ms) = (rng.pick(&[1, 4]), rng.pick(&[8, 15, 45, 90]));
    world.cluster.commit_ms.store(commit_ms, Relaxed);
    pause(2_000).await;
    let call = async |(nth, process, at_ms): (u64, usize, u64)| {
        pause(at_ms).await;
        let call = Call { id: has_ids.then_some(nth), ..Call::check(&(nth % users).to_string(), cost) };
        u64::from(send(process, call.hurried()).await) * cost
    };
    let calls = join_all((0..CALLS).map(|nth| call((nth, rng.index(6), rng.below(300)))));
    let handover = async {
        pause(100).await;
        world.cluster.hand_over(Duration::from_millis(pause_ms)).await;
    };

    let (costs, ()) = join(calls, handover).await;

    pause(6_000).await;
    for user in 0..users {
        let expected: u64 =
            (0..).zip(&costs).filter(|(nth, _)| nth % users == user).map(|(_, cost)| cost).sum();
        let usage = Call::check(&user.to_string(), 0).used(&world.processes[0]).await;
        let is_right = usage.iter().all(|&(used, ..)| used == expected);
        expect(
            is_right,
            (expected, usage, world.cluster.regions, users, cost, has_ids, commit_ms, pause_ms),
        )?;
    }
    Ok(())
}

#[test]
fn checks_that_fail_open_are_counted() {
    sweep(120, async |mut rng| {
        let text = quotas(&mut rng, &["allow", "best_effort"]);
        let world = World::new(rng.pick(&[1, 1, 3]), rng.below(u64::MAX), &text);
        let send = async |process, call| world.send(process, &call).await.is_allowed();
        check_usage(&world, &mut rng, send).await.map_err(|error| format!("{text}{error}"))
    });
}

#[test]
fn checks_that_fail_closed_are_not() {
    sweep(120, async |mut rng| {
        let text = quotas(&mut rng, &["allow", "deny", "deny"]);
        let world = World::new(rng.pick(&[1, 1, 3]), rng.below(u64::MAX), &text);
        // Under an id, the charge would stay for the retry.
        let send = async |process, call| world.send(process, &Call { id: None, ..call }).await.is_allowed();
        check_usage(&world, &mut rng, send).await.map_err(|error| format!("{text}{error}"))
    });
}

#[test]
fn reports_with_ids_are_counted() {
    sweep(40, async |mut rng| {
        let text = quotas(&mut rng, &["allow", "best_effort", "deny"]);
        let (world, ids) =
            (World::new(rng.pick(&[1, 1, 3]), rng.below(u64::MAX), &text), std::cell::Cell::new(0));
        let send = async |process: usize, call: Call| {
            let report = Call { id: Some(ids.replace(ids.get() + 1)), ..call }.recording(Usage::Report);
            // One that is late goes on after its error.
            drop(report.send(&world.processes[process]).await);
            true
        };
        check_usage(&world, &mut rng, send).await.map_err(|error| format!("{text}{error}"))
    });
}

#[test]
fn hits_of_a_ratelimit_file_are_counted() {
    sweep(40, async |mut rng| {
        let text = ratelimit::file(rng.pick(&[500, 50_000]), rng.pick(&["minute", "day"]));
        let world = World::new(rng.pick(&[1, 1, 3]), rng.below(u64::MAX), &text);
        let send = async |process, call| world.send(process, &call).await.is_allowed();
        check_usage(&world, &mut rng, send).await.map_err(|error| format!("{text}{error}"))
    });
}

#[test]
fn reservations_are_counted_if_they_pass() {
    sweep(80, async |mut rng| {
        let text = quotas(&mut rng, &["allow", "best_effort", "deny"]);
        // A late reservation is not followed up for long enough to reach a second owner in another region.
        let regions = if text.contains("lease: never") { 1 } else { rng.pick(&[1, 3]) };
        let world = World::new(regions, rng.below(u64::MAX), &text);
        let send = async |process: usize, call: Call| {
            let (process, cost) = (&world.processes[process], call.cost);
            let estimate = Call { id: None, cost: 5, ..call };
            let Some(id) = estimate.reserve(process).await.expect("an answer").reservation else {
                return false;
            };
            process.settle(&id, Settlement::new(Some(cost), &[]), None).await.is_ok()
        };
        check_usage(&world, &mut rng, send).await.map_err(|error| format!("{text}{error}"))
    });
}

#[test]
fn a_caller_that_can_wait_notices_nothing() {
    sweep(80, async |mut rng| {
        let text = quotas(&mut rng, &["allow", "best_effort", "deny"]);
        let world = World::new(rng.pick(&[1, 1, 3]), rng.below(u64::MAX), &text);
        let send = async |process, call| {
            let answer = world.send(process, &Call { timeout: Some(Duration::from_secs(2)), ..call }).await;
            assert!(answer.is_allowed() && !answer.degraded, "{text}{answer:?}");
            true
        };
        check_usage(&world, &mut rng, send).await.map_err(|error| format!("{text}{error}"))
    });
}

/// Whether each of 25 checks, 60 ms apart, is allowed. A handover begins at `start_ms`, and takes `pause_ms`.
async fn check_across_handover(world: &World, process: usize, start_ms: u64, pause_ms: u64) -> Vec<bool> {
    let check = async |nth: u64| {
        pause(500 + 60 * nth).await;
        let call = Call { hits: &[Hits::OfDescriptor], ..Call::check("a", 1).hurried() };
        world.send(process, &call).await.is_allowed()
    };
    let handover = async {
        pause(start_ms).await;
        world.cluster.hand_over(Duration::from_millis(pause_ms)).await;
    };
    join(join_all((0..25).map(check)), handover).await.0
}

#[test]
fn the_checks_that_it_delays_lock_no_legal_caller_out() {
    sweep(120, async |mut rng| {
        let second = rng.pick(&["limit: 500/day", "limit: 500/day, post_paid: true"]);
        let text = rules(
            &[&format!("limit: 20/s, burst: {}, block_for: 10m", rng.pick(&[2, 3, 5])), second]
                [..=rng.index(2)],
        );
        let (world, process) = (World::new(1, rng.below(u64::MAX), &text), rng.index(6));
        let (start_ms, pause_ms) = (1_000 + rng.below(60), rng.pick(&[45, 90, 180]));

        let allowed = check_across_handover(&world, process, start_ms, pause_ms).await;

        expect(!allowed.contains(&false), (text, process, start_ms, pause_ms, allowed))
    });
}

#[test]
fn usage_on_the_shard_of_a_fast_lockout_rule_is_counted_and_locks_nobody_out() {
    sweep(120, async |mut rng| {
        let text = rules(&[
            "limit: 500/day, algorithm: fixed_window, post_paid: true",
            &format!("limit: 20/s, burst: {}, block_for: 10m, shard_with: r0", rng.pick(&[2, 3, 5])),
        ]);
        let (world, process) = (World::new(1, rng.below(u64::MAX), &text), rng.index(6));
        let (start_ms, pause_ms) = (1_000 + rng.below(60), rng.pick(&[45, 90, 180]));

        let allowed = check_across_handover(&world, process, start_ms, pause_ms).await;

        pause(2_000).await;
        let used = Call::check("a", 0).used(&world.processes[0]).await[0].0;
        expect(used == 25 && !allowed.contains(&false), (text, process, start_ms, pause_ms, used, allowed))
    });
}
