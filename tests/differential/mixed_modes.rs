//! A slow, distant or unreachable rule that fails open, or a shadow rule, does not make another rule fail closed.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_decide::{Decider as _, Hits, Settlement, Usage};

use crate::spaced::describe;
use crate::world::{Call, World, pause, rules};
use crate::{ALGORITHMS, Rng, expect, sweep, sweep_with};

const OPEN: &[&str] = &["shadow: true", "on_unavailable: allow", "on_unavailable: best_effort"];

#[test]
fn a_rule_that_waits_for_a_slow_disk_refuses_nobody() {
    sweep(24, async |mut rng| {
        let enforced = format!("limit: {}, on_unavailable: deny", rng.pick(&["200/s", "10000/s"]));
        let open = format!(
            "limit: 1000/day, algorithm: fixed_window, lease: never, {}{}",
            rng.pick(OPEN),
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

        let ((alone, _), (refused, used)) = (play(&[&enforced]).await, play(&[&enforced, &open]).await);

        expect(
            refused <= alone && used[1].0 == 200 - refused,
            (&enforced, &open, process, alone, refused, used),
        )
    });
}

#[test]
fn an_unreachable_rule_changes_no_verdict_from_the_start_of_the_outage() {
    sweep(200, async |mut rng| {
        let n = rng.pick(&[10, 1_000]);
        let enforced = format!("limit: {n}/day, on_unavailable: deny");
        let (mode, timeout_ms) = if rng.one_in(3) { ("shadow: true", 250) } else { (rng.pick(OPEN), 30) };
        let open = format!("limit: {}, {mode}", rng.pick(&["50/day", "500/s"]));
        let world =
            World::new(1, rng.below(u64::MAX), &rules(&[&*enforced, &open, &open][..2 + rng.index(2)]));
        let user =
            (0..99).map(|nth| format!("u{nth}")).find(|user| world.cluster.node_of(world.shard(user)) != 1);
        let (user, process) = (user.expect("two thirds of the shards are elsewhere"), rng.pick(&[0, 3]));
        let (has_ids, reserves) = (rng.one_in(2) && mode == "shadow: true", rng.one_in(4));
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
            expect(
                answer.is_allowed() == (used < n),
                (&open, n, id, reserves, call.id, cost, describe(&answer)),
            )?;
            used = n.min(used + cost);
            pause(50).await;
        }

        world.cluster.cut.lock().clear();
        pause(3_000).await;
        let charged = Call::check(&user, 0).used(&world.processes[2]).await[0].0;
        expect(charged == used, (has_ids, reserves, timeout_ms, charged, used))
    });
}

#[test]
fn both_limits_hold_far_from_the_owner_of_the_one_that_fails_open() {
    sweep(60, async |mut rng| {
        let (closed, open) = rng.pick(&[(5, 12), (12, 5), (5_000, 5), (5, 5_000)]);
        let text = rules(&[
            &format!("limit: {closed}/year, algorithm: fixed_window, scope: region, on_unavailable: deny"),
            &format!("limit: {open}/year, algorithm: fixed_window, lease: never"),
        ]);
        let (world, process, mut verdicts) =
            (World::new(3, rng.below(u64::MAX), &text), rng.index(6), Vec::new());

        for _ in 0..8 {
            let answer = world.send(process, &Call::check("a", 1).hurried()).await;
            expect(answer.violated().count() <= 1, describe(&answer))?;
            verdicts.push(answer.is_allowed());
            pause(600).await;
        }

        let used = Call::check("a", 0).used(&world.processes[process]).await;
        let is_right = verdicts.iter().copied().eq((0..8).map(|nth| nth < 5));
        expect(is_right && used.iter().all(|&(used, ..)| used == 5), (closed, open, process, verdicts, used))
    });
}

#[test]
fn a_rule_that_fails_closed_is_charged_for_exactly_the_admitted_checks_of_a_burst() {
    sweep_with(60, &[407, 531, 1_840], async |mut rng| {
        let (closed, open) = (rng.pick(&[20, 100_000]), rng.pick(&[10, 30, 100_000]));
        let text = rules(&[
            &format!("limit: {closed}/year, algorithm: fixed_window, on_unavailable: deny"),
            &format!(
                "limit: {open}/year, algorithm: fixed_window, lease: never{}",
                rng.pick(&["", ", shadow: true", ", block_for: 1h"])
            ),
        ]);
        let (world, commit_ms) = (World::new(1, rng.below(u64::MAX), &text), rng.pick(&[2, 4, 7, 12]));
        world.cluster.commit_ms.store(commit_ms, Relaxed);
        let (span_ms, process) = (rng.pick(&[1, 100, 2_000]), 3 + rng.index(3));
        let send = async |at_ms| {
            pause(at_ms).await;
            u64::from(world.send(process, &Call::check("a", 1).hurried()).await.is_allowed())
        };

        let admitted: u64 = join_all((0..60).map(|_| send(rng.below(span_ms)))).await.iter().sum();

        pause(3_000).await;
        let used = Call::check("a", 0).used(&world.processes[2]).await;
        let holds = admitted <= open || text.contains("shadow");
        expect(
            holds && used[0].0 == admitted && used[1].0 <= admitted,
            (text, commit_ms, span_ms, admitted, used),
        )
    });
}

#[test]
fn usage_beside_a_late_check_is_counted_once() {
    sweep(150, async |mut rng| {
        let post_paid = "limit: 1000/year, algorithm: fixed_window, post_paid: true, lease: never";
        let closed = format!(
            "limit: {}/year, algorithm: fixed_window, {}, on_unavailable: deny",
            rng.pick(&[20, 5_000]),
            rng.pick(&["scope: region", "lease: never"])
        );
        let open = format!("limit: {}/year, algorithm: fixed_window, lease: never", rng.pick(&[20, 5_000]));
        let world = World::new(3, rng.below(u64::MAX), &rules(&[post_paid, &closed, &open]));
        let process = rng.index(6);

        for _ in 0..4 {
            world
                .send(process, &Call { hits: &[Hits::OfDescriptor], ..Call::check("a", 10).hurried() })
                .await;
            pause(600).await;
        }

        let used = Call::check("a", 0).used(&world.processes[process]).await;
        expect(used[0].0 == 40, (closed, open, process, used))
    });
}

#[test]
fn a_reservation_that_a_late_best_effort_rule_refuses_holds_no_slot() {
    sweep(40, async |mut rng| {
        let fields = [
            "concurrency: 9, scope: region, on_unavailable: deny",
            "limit: 2/day, lease: never, on_unavailable: best_effort",
        ];
        let world = World::new(3, rng.below(u64::MAX), &rules(&fields));
        let (process, mut admitted) = (&world.processes[rng.index(6)], 0);

        for _ in 0..5 {
            let reserved = Call::check("a", 1).hurried().reserve(process).await.expect("an answer");
            admitted += u64::from(reserved.answer.is_allowed());
        }

        pause(2_000).await;
        let used = Call::check("a", 0).used(process).await;
        expect(admitted == 2 && used[0].0 == 2, (admitted, used))
    });
}

#[test]
fn a_burst_beyond_a_distant_best_effort_limit_pays_only_for_what_passes() {
    sweep(30, async |mut rng| {
        let fields = [
            "limit: 50/day, scope: region, on_unavailable: deny",
            "limit: 3/day, lease: never, on_unavailable: best_effort",
        ];
        let (world, process) = (World::new(3, rng.below(u64::MAX), &rules(&fields)), rng.index(6));
        let call = Call::check("a", 1).hurried();

        let answers = join_all((0..8).map(|_| world.send(process, &call))).await;

        pause(2_000).await;
        let admitted = answers.iter().filter(|answer| answer.is_allowed()).count();
        let used = Call::check("a", 0).used(&world.processes[process]).await;
        expect(admitted == 3 && used[0].0 == 3, (process, admitted, used))
    });
}

#[test]
fn a_shaper_that_fails_closed_does_not_wait_for_a_distant_rule() {
    sweep(20, async |mut rng| {
        let fields = [
            "limit: 10/s, algorithm: shaper, queue: 5, scope: region, on_unavailable: deny",
            "limit: 50/day, lease: never",
        ];
        let world = World::new(3, rng.below(u64::MAX), &rules(&fields));
        let answer = world.send(rng.index(6), &Call::check("a", 1).hurried()).await;
        expect(answer.is_allowed(), describe(&answer))
    });
}

#[test]
fn a_distant_shadow_rule_is_settled() {
    sweep(30, async |mut rng| {
        let (shadow, expected) = rng.pick(&[("limit: 50/day", 2), ("concurrency: 5", 0)]);
        let shadow = format!("{shadow}, lease: never, shadow: true");
        let text = rules(&["limit: 50/day, scope: region, on_unavailable: deny", &shadow]);
        let world = World::new(3, rng.below(u64::MAX), &text);
        let process = &world.processes[rng.index(6)];
        let reserved = Call::check("a", 5).hurried().reserve(process).await.expect("an answer");

        let id = reserved.reservation.expect("it is admitted");
        process.settle(&id, Settlement::new(Some(2), &[]), None).await.expect("an answer");

        pause(2_000).await;
        let used = Call::check("a", 0).used(process).await;
        expect((used[0].0, used[1].0) == (2, expected), (shadow, used))
    });
}

#[test]
fn settling_what_a_late_shadow_rule_refused_credits_nothing() {
    sweep(8, async |mut rng| {
        let count = 1 + rng.index(2);
        let rule = format!("limit: 1000/day, shadow: true, algorithm: {}", rng.pick(&ALGORITHMS));
        let world = World::new(
            1,
            rng.below(u64::MAX),
            &rules(&[&rule, "limit: 9000/day, shadow: true, shard_with: r0"][..count]),
        );
        world.send(0, &Call::check("a", 950)).await;
        world.cluster.commit_ms.store(25, Relaxed);
        // Under an id, the refusal waits for its commit.
        for id in [None, Some(1)] {
            let call = Call { id, ..Call::check("a", 400).hurried() };
            let reserved = call.reserve(&world.processes[rng.index(6)]).await.expect("an answer");
            expect(reserved.answer.degraded == (id.is_some() || count > 1), id)?;
            let reservation = reserved.reservation.expect("it is admitted");
            let settled =
                world.processes[1].settle(&reservation, Settlement::new(Some(100), &[]), None).await;
            expect(settled.expect("an answer") || id.is_some(), "not settled")?;
        }
        pause(1_000).await;
        let used = Call::check("a", 0).used(&world.processes[2]).await[0].0;
        expect(used == 950, (rule, used))
    });
}

const WARM_UP_CHECKS: u64 = 200;

/// The first sidecar holds a lease on the `shared` limit, and its replies are late. The user `a` has had one check.
async fn late_with_a_lease(rng: &mut Rng, own: &[&str], shared: &str) -> World {
    let text = format!("{}  - {{ name: all, {shared} }}", rules(own));
    let world = World::new(1, rng.below(u64::MAX), &text);
    for nth in 0..WARM_UP_CHECKS {
        let call = Call::check(&if nth == 0 { "a".to_owned() } else { nth.to_string() }, 1);
        assert!(tokio::join!(world.send(0, &call), pause(2)).0.is_allowed());
    }
    world.cluster.reply_ms.store(400, Relaxed);
    world
}

fn slot_within_250_ms() -> Call {
    Call { slots_only: true, timeout: Some(Duration::from_millis(250)), ..Call::check("a", 1) }
}

#[test]
fn a_late_slot_fails_open_beside_a_leased_limit_that_fails_closed() {
    sweep(12, async |mut rng| {
        let shared = "limit: 5000/s, on_unavailable: deny";
        let world = late_with_a_lease(&mut rng, &["concurrency: 1000"], shared).await;

        let answer = slot_within_250_ms().reserve(&world.processes[0]).await.expect("an answer").answer;

        expect(answer.is_allowed(), describe(&answer))
    });
}

#[test]
fn a_late_reservation_that_best_effort_refuses_takes_no_leased_tokens() {
    sweep(12, async |mut rng| {
        let own = ["limit: 1/day, lease: never, on_unavailable: best_effort", "concurrency: 1000"];
        let shared = "limit: 9000000/month, algorithm: fixed_window";
        let world = late_with_a_lease(&mut rng, &own, shared).await;
        let call = slot_within_250_ms();

        let reserved = join_all((0..8).map(|_| call.reserve(&world.processes[0]))).await;

        world.cluster.reply_ms.store(0, Relaxed);
        pause(8_000).await;
        let is_refused =
            reserved.into_iter().all(|reserved| !reserved.expect("an answer").answer.is_allowed());
        let peek = world.send(2, &Call::check("z", 0)).await;
        let used = 9_000_000 - peek.matched().last().expect("it matches all rules").remaining();
        expect(is_refused && used == WARM_UP_CHECKS, (is_refused, used))
    });
}
