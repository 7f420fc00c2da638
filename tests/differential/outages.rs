//! During an outage, a process admits its share of a reserve, or its `best_effort` count, for every kind of request.

use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::join_all;
use leasehold_decide::{Decider as _, Hits, Settlement, Usage};
use leasehold_limit::RetryAfter;
use leasehold_model::Nanos;

use crate::world::{Call, World, pause, rules};
use crate::{ALGORITHMS, Rng, expect, sweep};

/// Each gives a process ten tokens.
const RESERVES: [&str; 2] = [
    "limit: 120/10min, on_unavailable: local, local_share: 0.5, edges: 6",
    "limit: 120/10min, on_unavailable: deny, max_overshoot: 0.5, edges: 6",
];

/// Every process has served one other user, long enough ago for its shares to fill.
async fn with_full_shares(regions: usize, rng: &mut Rng, fields: &[&str]) -> World {
    with_full_shares_under(regions, rng, &rules(fields)).await
}

async fn with_full_shares_under(regions: usize, rng: &mut Rng, text: &str) -> World {
    let world = World::new(regions, rng.below(u64::MAX), text);
    for process in 0..6 {
        world.send(process, &Call::check("other", 1)).await;
    }
    pause(2_000).await;
    world.cluster.clock.skip(Nanos::from_secs(1_500));
    world
}

/// No node commits, or reaches any leader.
pub(crate) fn stop_cluster(world: &World) {
    world.cluster.commit_ms.store(1_000_000, Relaxed);
    world.cluster.cut.lock().extend((0..3).flat_map(|from| (0..3).map(move |to| (from, to))));
}

/// A cluster that commits nothing, and one of its processes.
async fn outage(rng: &mut Rng, fields: &[&str]) -> (World, usize) {
    let world = with_full_shares(rng.pick(&[1, 1, 3]), rng, fields).await;
    world.cluster.commit_ms.store(1_000_000, Relaxed);
    (world, rng.index(6))
}

#[test]
fn a_new_user_gets_the_share_beside_any_other_requests() {
    sweep(120, async |mut rng| {
        let lease = rng.pick(&["auto", "auto", "never"]);
        let rule = format!(
            "{}, algorithm: {}, lease: {lease}",
            rng.pick(&[RESERVES[0], RESERVES[1], "limit: 10/10min, on_unavailable: best_effort"]),
            rng.pick(&ALGORITHMS),
        );
        let beside = rng
            .pick(&[None, Some("limit: 1000/day"), Some(RESERVES[0])])
            .map(|beside| format!("{beside}, lease: {lease}"));
        let (world, process) =
            outage(&mut rng, &[&*rule].into_iter().chain(beside.as_deref()).collect::<Vec<_>>()).await;
        let (kind, cost) = (rng.pick(&["check", "id", "reserve", "peek", "refund"]), rng.pick(&[1, 2]));
        let (process, mut admitted) = (&world.processes[process], 0);

        if kind == "refund" {
            drop(Call::check("a", 1).hurried().recording(Usage::Refund).send(process).await);
        }
        for nth in 0..15 {
            let call = Call { id: (kind == "id").then_some(nth), ..Call::check("a", cost).hurried() };
            if kind == "peek" {
                Call::check("a", 0).hurried().send(process).await.expect("an answer");
            }
            let answer = match kind {
                "reserve" => call.reserve(process).await.map(|reserved| reserved.answer),
                _ => call.send(process).await,
            };
            admitted += cost * u64::from(answer.expect("an answer").is_allowed());
            pause(50).await;
        }

        expect(admitted == 10, (kind, admitted, rule, beside, cost, world.cluster.regions))
    });
}

#[test]
fn a_reserve_that_has_a_token_does_not_open_a_used_up_best_effort_limit() {
    sweep(6, async |mut rng| {
        let rule = "limit: 60/10min, on_unavailable: best_effort, max_overshoot: 0.5, edges: 6";
        let (world, process) = (with_full_shares(1, &mut rng, &[rule]).await, rng.index(6));
        assert!(world.send(process, &Call::check("a", 60)).await.is_allowed());
        stop_cluster(&world);

        let mut admitted = 0;
        for _ in 0..50 {
            admitted += u32::from(world.send(process, &Call::check("a", 1).hurried()).await.is_allowed());
            pause(50).await;
        }

        expect(admitted <= 5, (process, admitted))
    });
}

#[test]
fn only_a_reserve_that_has_grown_starts_empty() {
    sweep(40, async |mut rng| {
        let rule = |(n, share): (u64, &str)| {
            format!(
                "limit: {n}/10min, algorithm: sliding_log, on_unavailable: local, local_share: {share}, edges: 6"
            )
        };
        let (before, expected) = rng.pick(&[((120, "0.5"), 10), ((60, "0.5"), 10), ((120, "0.1"), 0)]);
        let (before, steady) = (rule(before), rule((120, "0.5")));
        let world = with_full_shares(1, &mut rng, &[&before, &steady]).await;

        world.set_rules(&rules(&[&steady, &steady]));
        pause(1_000).await;
        // Another rule's reserve must neither hide that change, nor pass for it.
        world.set_rules(&rules(&[&steady, &steady, &format!("{steady}, when: {{ other: x }}")]));
        world.cluster.commit_ms.store(1_000_000, Relaxed);
        let (process, mut admitted) = (rng.index(6), 0);
        for _ in 0..15 {
            admitted += u64::from(world.send(process, &Call::check("a", 1).hurried()).await.is_allowed());
            pause(50).await;
        }

        expect(admitted == expected, (admitted, before))
    });
}

#[test]
fn a_changed_override_empties_only_the_shares_of_its_own_keys() {
    /// Values with their limits. A share is a twelfth.
    type Overrides = &'static [(&'static str, u64)];
    const UNRELATED: Overrides = &[("12.0.0.0/8", 60)];
    const CASES: [(Overrides, Overrides, &str, u64); 14] = [
        (&[], &[("10.0.0.0/8", 60)], "10.0.0.1", 0),
        (&[], &[("10.0.0.0/8", 60)], "11.0.0.1", 10),
        (&[], &[("10.0.0.0/8", 60)], "a", 10),
        (&[("10.0.0.0/8", 240)], &[("10.0.0.0/8", 60)], "10.0.0.1", 0),
        (&[("10.0.0.0/8", 240)], &[], "10.0.0.1", 0),
        (&[("10.0.0.0/8", 240)], &[], "11.0.0.1", 10),
        (&[("10.0.0.0/8", 60), ("10.1.0.0/16", 240)], &[("10.0.0.0/8", 60)], "10.1.0.1", 0),
        (&[("10.0.0.0/8", 60), ("10.1.0.0/16", 240)], &[("10.0.0.0/8", 60)], "10.2.0.1", 5),
        (&[("10.1.0.0/16", 240)], &[("10.0.0.0/8", 60), ("10.1.0.0/16", 240)], "10.1.0.1", 20),
        (&[("10.0.0.1", 240)], &[("10.0.0.0/8", 60), ("10.0.0.1", 240)], "10.0.0.1", 20),
        (&[], &[("2001:db8::/32", 60)], "2001:db8::/64", 0),
        (&[], &[("2001:db8::/120", 60)], "2001:db8::/64", 0),
        (&[], &[("2001:db8::/120", 60)], "2001:db8:0:1::/64", 10),
        (&[], &[("a", 60)], "a", 0),
    ];
    let text = |overrides: &[(&str, u64)]| {
        let one = |(value, n): &(&str, u64)| {
            format!("{{ limit: r0, values: ['{value}'], set: {{ limit: {n}/10min }} }}")
        };
        let list = overrides.iter().map(one).collect::<Vec<_>>().join(", ");
        format!("{}overrides: [{list}]", rules(&[&format!("{}, algorithm: sliding_log", RESERVES[0])]))
    };
    for ((before, after, user, expected), regions) in
        CASES.into_iter().flat_map(|case| [(case, 1), (case, 3)])
    {
        sweep(2, async |mut rng| {
            let world = with_full_shares_under(regions, &mut rng, &text(before)).await;

            world.set_rules(&text(after));
            pause(1_000).await;
            // A later change must not hide it.
            world.set_rules(&text(&[after, UNRELATED].concat()));
            world.cluster.commit_ms.store(1_000_000, Relaxed);
            let (process, mut admitted) = (rng.index(6), 0);
            for _ in 0..25 {
                admitted +=
                    u64::from(world.send(process, &Call::check(user, 1).hurried()).await.is_allowed());
                pause(50).await;
            }

            expect(admitted == expected, (admitted, before, after, user, regions))
        });
    }
}

#[test]
fn a_best_effort_count_has_a_retried_request_once() {
    sweep(60, async |mut rng| {
        let algorithm = rng.pick(&ALGORITHMS);
        let rule = format!("limit: 10/day, algorithm: {algorithm}, on_unavailable: best_effort");
        let world = with_full_shares(1, &mut rng, &[&rule]).await;
        let (process, kind) = (&world.processes[rng.index(6)], rng.pick(&["check", "reserve", "report"]));
        let (call, attempts_before) = (Call { id: Some(1), ..Call::check("a", 6).hurried() }, rng.below(3));

        let mut retries_pass = true;
        for attempt in 0..4 {
            if attempt == attempts_before {
                stop_cluster(&world);
            }
            let answer = match kind {
                "check" => call.send(process).await,
                "reserve" => call.reserve(process).await.map(|reserved| reserved.answer),
                _ => call.clone().recording(Usage::Report).send(process).await,
            };
            retries_pass &= answer.expect("an answer").is_allowed();
            pause(50).await;
        }
        let mut admitted = 0;
        for id in 2..10 {
            let next = Call { id: Some(id), ..Call::check("a", 1).hurried() };
            admitted += u64::from(next.send(process).await.expect("an answer").is_allowed());
        }

        expect(retries_pass && admitted == 4, (kind, algorithm, attempts_before, retries_pass, admitted))
    });
}

#[test]
fn a_refusal_by_a_share_can_be_retried_soon() {
    sweep(12, async |mut rng| {
        let (rule, cost) = (rng.pick(&RESERVES), rng.pick(&[1, 11]));
        let (world, process) = outage(&mut rng, &[rule]).await;
        world.send(process, &Call::check("a", 10).hurried()).await;

        let answer = world.send(process, &Call::check("a", cost).hurried()).await;

        expect(
            answer.retry_after().is_some_and(|wait| wait <= RetryAfter::In(Nanos::from_secs(1))),
            (rule, cost, answer.retry_after()),
        )
    });
}

#[test]
fn a_request_that_its_fallback_refuses_costs_no_reachable_quota() {
    sweep(120, async |mut rng| {
        let rule = rng.pick(&[RESERVES[0], RESERVES[1], "limit: 10/10min, on_unavailable: best_effort"]);
        let (cost, together) = (rng.pick(&[1, 3, 11]), rng.pick(&[1, 4, 20]));
        let world = with_full_shares(1, &mut rng, &[rule, "limit: 1000/day, algorithm: fixed_window"]).await;
        world.cluster.cut.lock().extend([(0, 1), (1, 0)]);
        let (call, mut admitted) = (Call::check("a", cost).hurried(), 0);

        for _ in 0..20 / together {
            if together > 1 {
                // Opens the circuit breaker.
                world.send(0, &Call::check("a", 0).hurried()).await;
                pause(300).await;
            }
            let answers = join_all((0..together).map(|_| world.send(0, &call))).await;
            admitted += answers.iter().map(|answer| cost * u64::from(answer.is_allowed())).sum::<u64>();
            pause(200).await;
        }

        pause(2_000).await;
        let used = Call::check("a", 0).used(&world.processes[2]).await[1].0;
        expect(used <= admitted && admitted + cost > 10, (rule, cost, together, admitted, used))
    });
}

#[test]
fn best_effort_counts_what_a_reservation_is_settled_for() {
    sweep(48, async |mut rng| {
        let algorithm = rng.pick(&ALGORITHMS);
        let rule =
            format!("limit: 1000/day, algorithm: {algorithm}, post_paid: true, on_unavailable: best_effort");
        let world = World::new(rng.pick(&[1, 3]), rng.below(u64::MAX), &rules(&[&rule]));
        let (process, outage_from) = (&world.processes[rng.index(6)], rng.below(3));
        let (estimate, cost) = rng.pick(&[(700, 10), (10, 900), (1_000, 0)]);
        let step =
            |nth| world.cluster.commit_ms.store(if nth < outage_from { 1 } else { 1_000_000 }, Relaxed);

        step(0);
        let id = Call::check("a", estimate)
            .reserve(process)
            .await
            .expect("an answer")
            .reservation
            .expect("it fits");
        step(1);
        for _ in 0..2 {
            drop(process.settle(&id, Settlement::new(Some(cost), &[]), None).await);
        }
        step(2);

        let answer = Call { id: Some(1), ..Call::check("a", 1) }.send(process).await.expect("an answer");
        let left = answer.binding().map(|rule| (rule.degraded(), rule.remaining()));
        expect(
            left.is_some_and(|(is_local, left)| is_local && left.abs_diff(999 - cost) <= 1),
            (algorithm, outage_from, estimate, cost, left),
        )
    });
}

#[test]
fn a_best_effort_count_has_a_report_before_its_timeout() {
    sweep(30, async |mut rng| {
        let rule = "limit: 1000/day, post_paid: true, on_unavailable: best_effort";
        let beside = rng.pick(&[None, Some("limit: 9000/day, post_paid: true")]);
        let fields: Vec<_> = [rule].into_iter().chain(beside).collect();
        let world = World::new(1, rng.below(u64::MAX), &rules(&fields));
        let owner = world.cluster.node_of(world.shard("a"));
        let node = (owner + 1) % 3;
        world.cluster.cut.lock().extend([(node, owner), (owner, node)]);
        let process = node + rng.pick(&[0, 3]);
        for _ in 0..3 {
            world.send(process, &Call::check("a", 1)).await;
        }
        let has_ids = rng.one_in(2);

        // Envoy does not wait for its report before it passes on the client's next request.
        let requests = (0..20).map(async |nth| {
            pause(50 * nth).await;
            let is_allowed = world.send(process, &Call::check("a", 1)).await.is_allowed();
            if is_allowed {
                let report = if has_ids {
                    Call { id: Some(nth), ..Call::check("a", 300).recording(Usage::Report) }
                } else {
                    Call { hits: &[Hits::OfDescriptor], ..Call::check("a", 300) }
                };
                drop(report.send(&world.processes[process]).await);
            }
            usize::from(is_allowed)
        });

        let admitted: usize = join_all(requests).await.into_iter().sum();
        world.cluster.cut.lock().clear();
        pause(5_000).await;
        let used = Call::check("a", 0).used(&world.processes[owner]).await[0].0;
        expect(admitted == 4 && (1_200..1_300).contains(&used), (admitted, used, beside, has_ids, process))
    });
}

#[test]
fn best_effort_credits_nothing_that_the_owner_did_not() {
    sweep(48, async |mut rng| {
        let rule =
            format!("limit: 10/day, algorithm: {}, on_unavailable: best_effort", rng.pick(&ALGORITHMS));
        let world = World::new(1, rng.below(u64::MAX), &rules(&[&rule]));
        let (here, kind) = (
            rng.index(6),
            rng.pick(&["refused", "refused in the outage", "settled elsewhere", "reset", "refunded"]),
        );
        let (process, elsewhere) = (&world.processes[here], &world.processes[(here + 1) % 6]);
        let with_id = Call { id: Some(1), ..Call::check("a", 4) };

        if kind == "refused in the outage" {
            world.send(here, &Call::check("a", 10)).await;
            stop_cluster(&world);
            world.send(here, &with_id.clone().hurried()).await;
            world.send(here, &with_id.hurried().recording(Usage::Refund)).await;
        } else if matches!(kind, "refused" | "refunded") {
            world.send(here, &Call::check("a", if kind == "refused" { 10 } else { 6 })).await;
            world.send(here, &with_id).await;
            world.send(here, &with_id.recording(Usage::Refund)).await;
        } else {
            let id =
                Call::check("a", 4).reserve(process).await.expect("an answer").reservation.expect("it fits");
            if kind == "reset" {
                Call::check("a", 0).reset(process).await;
                world.send(here, &Call::check("a", 4)).await;
            } else {
                elsewhere.settle(&id, Settlement::new(Some(4), &[]), None).await.expect("an answer");
            }
            world.send(here, &Call::check("a", 6)).await;
            process.settle(&id, Settlement::new(Some(0), &[]), None).await.expect("an answer");
        }
        pause(100).await;
        stop_cluster(&world);
        let mut admitted = 0;
        for id in 2..12 {
            let next = Call { id: Some(id), ..Call::check("a", 1).hurried() };
            admitted += u64::from(world.send(here, &next).await.is_allowed());
        }

        expect(admitted == if kind == "refunded" { 4 } else { 0 }, (kind, admitted, rule))
    });
}
