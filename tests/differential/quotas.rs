//! Reservations, concurrency, customers' own limits and usage, with their right answers in one and three regions.

use std::cell::{Cell, RefCell};

use futures_util::future::{join, join_all};
use leasehold_decide::{CallerLimit, CheckError, Decider, Reservation, Settlement, Usage};
use leasehold_limit::{Algorithm, Limit};
use leasehold_model::Nanos;
use tokio::time::Instant;

use crate::concurrent::{disturb, fork};
use crate::world::{Call, World, pause, rules};
use crate::{ALGORITHMS, Rng, simulate, sweep};

pub(crate) fn everywhere(fields: &[&str], test: impl AsyncFn(&World)) {
    for (seed, (regions, mode)) in (0..).zip([(1, "allow"), (3, "allow"), (3, "deny")]) {
        simulate(async {
            test(&World::new(regions, seed, &format!("on_unavailable: {mode}\n{}", rules(fields)))).await
        });
    }
}

pub(crate) async fn reserve(world: &World, cost: u64) -> Option<Reservation> {
    Call::check("a", cost).reserve(&world.processes[0]).await.expect("an answer").reservation
}

/// At another process than the one that reserved.
pub(crate) async fn settle(world: &World, id: &Reservation, cost: u64) -> bool {
    world.processes[1].settle(id, Settlement::new(Some(cost), &[]), None).await.expect("an answer")
}

async fn used(world: &World) -> u64 {
    pause(1_000).await;
    Call::check("a", 0).used(&world.processes[2]).await[0].0
}

#[test]
fn the_true_cost_replaces_the_estimate_once() {
    for algorithm in ALGORITHMS {
        everywhere(&[&format!("limit: 900/day, algorithm: {algorithm}")], async |world| {
            let (first, second) = (reserve(world, 700).await.unwrap(), reserve(world, 200).await.unwrap());
            assert_eq!(reserve(world, 1).await, None);
            let attempts = world
                .processes
                .iter()
                .map(|process| process.settle(&first, Settlement::new(Some(100), &[]), None));
            assert_eq!(
                join_all(attempts).await.into_iter().filter(|settled| *settled == Ok(true)).count(),
                1
            );
            assert_eq!(world.remaining("a").await, [600], "{algorithm}");
            assert!(settle(world, &second, 1_000).await && !settle(world, &second, 0).await);
            assert_eq!(used(world).await, 1_100, "{algorithm}");
        });
    }
}

#[test]
fn a_settlement_credits_nothing_after_its_window_or_a_reset() {
    for (algorithm, is_reset) in
        ALGORITHMS.into_iter().flat_map(|algorithm| [(algorithm, false), (algorithm, true)])
    {
        everywhere(&[&format!("limit: 9/10min, algorithm: {algorithm}")], async |world| {
            let id = reserve(world, 7).await.unwrap();
            assert_eq!(used(world).await, 7);
            if is_reset {
                Call::check("a", 0).reset(&world.processes[2]).await;
            } else {
                world.cluster.clock.skip(leasehold_model::Nanos::from_secs(1_200));
            }
            pause(2_000).await;
            assert!(reserve(world, 9).await.is_some() && settle(world, &id, 0).await);
            assert_eq!(world.remaining("a").await, [0], "{algorithm}, reset: {is_reset}");
        });
    }
}

#[test]
fn a_reset_and_a_credit_in_another_region_remove_the_same_usage_once() {
    sweep(40, async |mut rng| {
        let (algorithm, cut_ms, is_refund) =
            (rng.pick(&ALGORITHMS), rng.pick(&[0, 300, 3_000]), rng.one_in(2));
        let rules = rules(&[&format!(
            "limit: 100/year, algorithm: {algorithm}, on_unavailable: {}",
            rng.pick(&["allow", "deny"])
        )]);
        let world = &World::new(rng.pick(&[2, 3]), rng.below(u64::MAX), &rules);
        let id = reserve(world, 20).await.unwrap();
        pause(3_000).await;
        world.cluster.cut.lock().extend([(0, 1), (1, 0)].into_iter().filter(|_| cut_ms > 0));
        let report = |cost| Call::check("a", cost).recording(Usage::Report);
        let reset = async {
            Call::check("a", 0).reset(&world.processes[1]).await;
            world.send(1, &report(7)).await;
        };
        let credit = async {
            if is_refund {
                world.send(0, &Call::check("a", 20).recording(Usage::Refund)).await;
            } else {
                world.processes[0].settle(&id, Settlement::new(Some(0), &[]), None).await.unwrap();
            }
            world.send(0, &report(4)).await;
        };
        join(reset, credit).await;
        pause(cut_ms).await;
        world.cluster.cut.lock().remove(&rng.pick(&[(0, 1), (1, 0)]));
        pause(rng.below(2_000)).await;
        world.cluster.cut.lock().clear();
        pause(2_000).await;
        // Enough for a bucket to refill a part of a token.
        world.cluster.clock.skip(leasehold_model::Nanos::from_secs(60));
        let left = world.remaining("a").await;
        (left == [89])
            .then_some(())
            .ok_or_else(|| format!("{left:?} after a cut of {cut_ms} ms, refund: {is_refund}\n{rules}"))
    });
}

#[test]
fn a_bucket_credits_what_it_has_not_refilled() {
    // The 3 tokens wait behind 7 others, unless those are cancelled.
    for (earlier_cost, expected) in [(7, 5), (0, 2)] {
        everywhere(&["limit: 10/10min"], async |world| {
            let (earlier, id) = (reserve(world, 7).await.unwrap(), reserve(world, 3).await.unwrap());
            assert!(settle(world, &earlier, earlier_cost).await);
            pause(240_000).await;
            assert!(reserve(world, 2).await.is_some() && settle(world, &id, 0).await);
            assert_eq!(used(world).await, expected);
        });
    }
}

#[test]
fn a_bucket_that_a_refund_has_emptied_sooner_credits_nothing_twice() {
    everywhere(&["limit: 10/10min"], async |world| {
        world.send(0, &Call::check("a", 7)).await;
        let id = reserve(world, 3).await.unwrap();
        assert_eq!(used(world).await, 10);
        world.send(1, &Call::check("a", 7).recording(Usage::Refund)).await;
        pause(240_000).await;
        assert!(reserve(world, 2).await.is_some() && settle(world, &id, 0).await);
        assert_eq!(used(world).await, 2);
    });
}

#[test]
fn a_retry_at_another_process_is_the_same_reservation() {
    everywhere(&["limit: 900/day"], async |world| {
        let call = Call { id: Some(1), ..Call::check("a", 200) };
        let first = call.reserve(&world.processes[0]).await.unwrap().reservation.unwrap();
        pause(1_000).await;
        let second = call.reserve(&world.processes[1]).await.unwrap().reservation.unwrap();
        assert!(first == second || world.domain().source.contains("allow"));
        assert!(settle(world, &second, 50).await);
        assert_eq!(used(world).await, 50);
        assert!(!settle(world, &first, 0).await);
        assert_eq!(call.reserve(&world.processes[2]).await.unwrap_err(), CheckError::RequestIdReused);
        pause(61_000).await;
        assert!(Call { cost: 1, ..call }.reserve(&world.processes[0]).await.unwrap().answer.is_allowed());
        assert!(!settle(world, &first, 0).await);
    });
}

#[test]
fn the_open_reservation_of_a_shadow_rule_does_not_refuse_its_id() {
    everywhere(&["concurrency: 1, reservation_ttl: 10s", "limit: 900/day, shadow: true"], async |world| {
        let call = Call { id: Some(1), ..Call::check("a", 100) };
        assert!(call.reserve(&world.processes[0]).await.unwrap().answer.is_allowed());
        pause(64_000).await;
        assert!(call.reserve(&world.processes[0]).await.unwrap().answer.is_allowed());
    });
}

#[test]
fn a_late_settlement_keeps_the_usage_that_another_charged_under_a_higher_limit() {
    everywhere(&["limit: 100/min, caller_limit: true"], async |world| {
        let reserve = async |limit, cost| {
            let call = Call { limits: vec![CallerLimit::new("r0", limit, None)], ..Call::check("a", cost) };
            call.reserve(&world.processes[0]).await.unwrap().reservation.unwrap()
        };
        let (small, large) = (reserve("600/min", 1).await, reserve("60000/min", 100).await);
        pause(5_000).await;
        assert!(settle(world, &large, 50_000).await);
        assert!(used(world).await > 40_000);
        assert!(settle(world, &small, 2).await);
        assert!(used(world).await > 40_000);
    });
}

#[test]
fn a_reservations_id_cannot_be_reused_with_other_limits() {
    everywhere(&["limit: 5/day, caller_limit: true"], async |world| {
        let call = |limit| Call {
            id: Some(1),
            limits: vec![CallerLimit::new("r0", limit, None)],
            ..Call::check("a", 7)
        };
        call("10/day").reserve(&world.processes[0]).await.unwrap();
        pause(1_000).await;
        assert_eq!(
            call("100/day").reserve(&world.processes[0]).await.unwrap_err(),
            CheckError::RequestIdReused
        );
        let id = call("10/day").reserve(&world.processes[0]).await.unwrap().reservation.unwrap();
        assert!(settle(world, &id, 1).await);
        assert_eq!(used(world).await, 1);
    });
}

#[test]
fn a_shadow_slot_is_renewed_but_its_loss_fails_no_renewal() {
    everywhere(&["concurrency: 1, shadow: true, reservation_ttl: 5s", "concurrency: 1"], async |world| {
        let id = reserve(world, 1).await.unwrap();
        for (pause_ms, shadow_slots) in [(3_000, 1), (3_000, 1), (6_000, 0)] {
            pause(pause_ms).await;
            assert_eq!(world.processes[2].renew(&id, None).await, Ok(true));
            assert_eq!(used(world).await, shadow_slots);
        }
        pause(31_000).await;
        assert_eq!(world.processes[2].renew(&id, None).await, Ok(false));
    });
}

#[test]
fn a_report_or_refund_that_names_a_concurrency_rule_is_invalid() {
    everywhere(&["concurrency: 1"], async |world| {
        for usage in [Usage::Report, Usage::Refund] {
            let call = Call { usage: Some((usage, Some("r0"))), ..Call::check("a", 1) };
            let error = call.send(&world.processes[0]).await.unwrap_err().to_string();
            assert!(error.starts_with("rule: ") && error.contains("settle"), "{error}");
        }
    });
}

#[test]
fn slots_are_released_renewed_and_expire() {
    everywhere(&["concurrency: 2", "limit: 100/day"], async |world| {
        assert!(
            reserve(world, 101).await.is_none() && world.send(0, &Call::check("a", 1)).await.is_allowed()
        );
        let (kept, released) = (reserve(world, 5).await.unwrap(), reserve(world, 5).await.unwrap());
        world.send(0, &Call::check("a", 1).recording(Usage::Refund)).await;
        assert!(reserve(world, 1).await.is_none() && settle(world, &released, 9).await);
        let abandoned = reserve(world, 1).await.unwrap();
        for _ in 0..3 {
            pause(20_000).await;
            assert_eq!(world.processes[2].renew(&kept, None).await, Ok(true));
        }
        assert_eq!(world.processes[2].renew(&abandoned, None).await, Ok(false));
        settle(world, &abandoned, 1).await;
        assert_eq!(used(world).await, 1);
        assert!(settle(world, &kept, 5).await);
        assert_eq!(used(world).await, 0);
    });
}

#[test]
fn deny_never_gives_more_slots_than_the_limit_through_faults() {
    let never_full = Cell::new(0);
    sweep(20, async |mut rng| {
        let rules = rules(&["concurrency: 3, reservation_ttl: 3s, on_unavailable: deny", "limit: 1000/s"]);
        let world = World::new(rng.pick(&[1, 2, 3, 5]), rng.below(u64::MAX), &rules);
        // For each worker with a slot, when it sent its last successful call.
        let (confirmed, most) = (RefCell::new([None::<Instant>; 8]), Cell::new(0));
        let confirm = |worker: usize, sent| {
            confirmed.borrow_mut()[worker] = sent;
            most.set(most.get().max(
                confirmed.borrow().iter().flatten().filter(|sent| sent.elapsed().as_secs() < 3).count(),
            ));
        };
        let work = async |(worker, mut rng): (usize, Rng)| {
            for _ in 0..15 {
                pause(rng.below(500)).await;
                let (process, sent) = (&world.processes[rng.index(world.processes.len())], Instant::now());
                let Some(id) =
                    Call::check("a", 1).reserve(process).await.ok().and_then(|reserved| reserved.reservation)
                else {
                    continue;
                };
                confirm(worker, Some(sent));
                for _ in 0..rng.below(5) {
                    pause(1_000).await;
                    let sent = Instant::now();
                    if process.renew(&id, None).await == Ok(true) {
                        confirm(worker, Some(sent));
                    }
                }
                confirm(worker, None);
                join_all(
                    [process, &world.processes[0]]
                        .map(|process| process.settle(&id, Settlement::default(), None)),
                )
                .await;
            }
        };
        let workers: Vec<_> = (0..8).map(|worker| work((worker, fork(&mut rng)))).collect();
        join(join_all(workers), disturb(&world, rng, true)).await;
        never_full.update(|runs| runs + usize::from(most.get() < 3));
        (most.get() <= 3).then_some(()).ok_or_else(|| format!("{} were in flight", most.get()))
    });
    // Faults can keep a run from ever filling its slots, and it then shows nothing.
    assert!(never_full.get() <= crate::seeds(20).count() / 100, "{never_full:?} runs left a slot free");
}

#[test]
fn a_change_of_plan_keeps_usage_and_an_override_wins() {
    for algorithm in ALGORITHMS {
        everywhere(&[&format!("limit: 5/day, algorithm: {algorithm}, caller_limit: true")], async |world| {
            let left = async |limit: &'static str, cost| {
                let call =
                    Call { limits: vec![CallerLimit::new("r0", limit, None)], ..Call::check("a", cost) };
                world.send(0, &call).await.matched().next().map(|rule| rule.remaining())
            };
            assert_eq!(
                [
                    left("100/day", 30).await,
                    left("20/day", 1).await,
                    left("200/day", 1).await,
                    left("unlimited", 1).await
                ],
                [Some(70), Some(0), Some(169), None]
            );
            assert_eq!(used(world).await, 31);
            world.set_override("a", "50/day");
            assert_eq!(left("unlimited", 1).await, Some(18));
        });
    }
}

#[test]
fn an_empty_bucket_refills_at_the_callers_new_rate() {
    everywhere(&["limit: 5/day, caller_limit: true"], async |world| {
        assert!(world.send(0, &Call::check("a", 5)).await.is_allowed());
        pause(2_000).await;
        let upgraded = Call { limits: vec![CallerLimit::new("r0", "5/s", None)], ..Call::check("a", 1) };
        assert!(world.send(0, &upgraded).await.is_allowed());
    });
}

#[test]
fn usage_shows_a_lockout_under_a_rule_for_one_path() {
    everywhere(&["limit: 3/hour, block_for: 15m, when: { path: /login }", "limit: 9/day"], async |world| {
        for _ in 0..4 {
            world.send(0, &Call { path: Some("/login"), ..Call::check("a", 1) }).await;
        }
        pause(7_000).await;
        assert_eq!(Call::check("a", 0).used(&world.processes[1]).await, [(3, 0, true), (3, 6, false)]);
    });
}

#[test]
fn a_refund_under_the_id_of_a_refused_check_credits_nothing() {
    everywhere(&["limit: 1000/month", "limit: 900/day", "limit: 2000/day"], async |world| {
        let check = |id, cost| Call { id: Some(id), ..Call::check("a", cost) };
        for (call, is_admitted) in [(check(1, 500), true), (check(2, 450), false)] {
            assert_eq!(world.send(0, &call).await.is_allowed(), is_admitted);
            call.send(&world.oracle).await.unwrap();
        }
        for refund in [check(2, 450), check(1, 100)].map(|call| call.recording(Usage::Refund)) {
            pause(1_000).await;
            world.send(1, &refund).await;
            refund.send(&world.oracle).await.unwrap();
        }
        for usage in [check(0, 0).used(&world.processes[1]).await, check(0, 0).used(&world.oracle).await] {
            assert_eq!(usage.iter().map(|&(used, ..)| used).collect::<Vec<_>>(), [400; 3]);
        }
    });
}

#[test]
fn a_refund_credits_nothing_either_if_its_check_was_refused_without_a_counter() {
    for refuser in ["limit: blocked", "limit: 5/day, per: [team], absent: deny"] {
        for (regions, mode) in [(1, "allow"), (3, "allow"), (3, "deny")] {
            let limits = rules(&["limit: 10/day", "limit: 20/day, block_for: 1h", "limit: 2000/s"]);
            let admin = format!("  - {{ name: admin, when: {{ path: /admin }}, {refuser} }}");
            let with_id = |id, path| Call { id: Some(id), path, ..Call::check("a", 1) };
            // The second id is used again for a check that passes, and that one is refunded.
            let calls = [
                (Call::check("a", 7), true, 7),
                (with_id(1, Some("/admin")), false, 7),
                (with_id(1, None).recording(Usage::Refund), true, 7),
                (with_id(2, Some("/admin")), false, 7),
                (with_id(2, None), true, 8),
                (with_id(2, None).recording(Usage::Refund), true, 7),
            ];
            simulate(async {
                let world = World::new(regions, 0, &format!("on_unavailable: {mode}\n{limits}{admin}"));
                for (nth, (call, is_allowed, used)) in calls.iter().enumerate() {
                    assert_eq!(world.send(nth % 2, call).await.is_allowed(), *is_allowed, "{call:?}");
                    call.send(&world.oracle).await.unwrap();
                    pause(1_000).await;
                    for usage in [call.used(&world.processes[1]).await, call.used(&world.oracle).await] {
                        assert_eq!([usage[0].0, usage[1].0], [*used; 2], "{regions} {mode} {call:?}");
                    }
                }
            });
        }
    }
}

#[test]
fn reports_and_refunds_count_while_a_customer_is_blocked() {
    for algorithm in ALGORITHMS {
        for before in [0, 500] {
            everywhere(
                &[&format!("limit: 100/day, algorithm: {algorithm}, post_paid: true")],
                async |world| {
                    let record = async |usage, cost| {
                        world.send(0, &Call::check("a", cost).recording(usage)).await;
                        pause(1_000).await;
                    };
                    world.set_override("a", "1000/day");
                    record(Usage::Report, before).await;
                    world.set_override("a", "blocked");
                    record(Usage::Report, 60).await;
                    record(Usage::Refund, 20).await;
                    let limit = Limit::new(Algorithm::SlidingLog, 5_000, Nanos::from_secs(86_400)).ok();
                    for check in [Call::check("a", 1), Call { limit, ..Call::check("a", 1) }] {
                        assert!(!world.send(0, &check).await.is_allowed());
                    }
                    assert_eq!(used(world).await, before + 40, "{algorithm}");
                    world.set_override("a", "1000/day");
                    assert_eq!(used(world).await, before + 40, "{algorithm}");
                },
            );
        }
    }
}

#[test]
fn reports_count_under_the_plan_of_a_blocked_customer_whatever_the_default() {
    for default in ["blocked", "unlimited", "5/s"] {
        everywhere(&[&format!("limit: {default}, post_paid: true")], async |world| {
            world.set_override("a", "1000/day");
            world.set_override_for("a", "blocked", Some(3_600));
            world.send(0, &Call::check("a", 60).recording(Usage::Report)).await;
            pause(5_000).await;
            assert!(!world.send(0, &Call::check("a", 1)).await.is_allowed());
            world.set_override("a", "1000/day");
            assert_eq!(used(world).await, 60, "{default}");
        });
    }
}

#[test]
fn reports_of_a_blocked_customer_count_under_the_callers_limit() {
    for default in ["blocked", "5/s"] {
        everywhere(&[&format!("limit: {default}, post_paid: true, caller_limit: true")], async |world| {
            let call = |cost| Call {
                limits: vec![CallerLimit::new("r0", "1000/day", None)],
                ..Call::check("a", cost)
            };
            world.set_override_for("a", "blocked", Some(3_600));
            world.send(0, &call(60).recording(Usage::Report)).await;
            pause(5_000).await;
            world.set_override("a", "1000/day");
            assert_eq!(used(world).await, 60, "{default}");
        });
    }
}

#[test]
fn a_refund_credits_nothing_if_its_own_rule_had_blocked_its_check() {
    everywhere(&["limit: 1000/day, algorithm: fixed_window, post_paid: true"], async |world| {
        assert!(world.send(0, &Call::check("a", 900)).await.is_allowed());
        world.set_override("a", "blocked");
        let check = Call { id: Some(1), ..Call::check("a", 450) };
        assert!(!world.send(0, &check).await.is_allowed());
        pause(1_000).await;
        world.send(1, &check.recording(Usage::Refund)).await;
        pause(1_000).await;
        assert_eq!(used(world).await, 900);
    });
}

#[test]
fn a_settlement_keeps_the_refill_of_a_limit_that_was_raised() {
    everywhere(&["limit: 1000/hour"], async |world| {
        let open = reserve(world, 1_000).await.unwrap();
        pause(1_000).await;
        world.set_override("a", "1000/s");
        pause(2_000).await;
        settle(world, &open, 990).await;
        assert_eq!(used(world).await, 0);
    });
}

#[test]
fn a_cancellation_leaves_no_usage_of_its_own_under_a_rate_that_was_lowered() {
    simulate(async {
        let world = &World::new(1, 0, &rules(&["limit: 100/min, lease: never"]));
        let open = reserve(world, 50).await.unwrap();
        assert!(world.send(0, &Call::check("a", 50)).await.is_allowed());
        world.set_override("a", "100/day");
        pause(20_000).await;
        settle(world, &open, 0).await;
        assert_eq!(used(world).await, 50);
    });
}

#[test]
fn a_settlement_does_not_credit_what_a_lower_burst_has_clipped() {
    everywhere(&["limit: 1000/day"], async |world| {
        assert!(world.send(0, &Call::check("a", 150)).await.is_allowed());
        pause(1_000).await;
        let open = reserve(world, 400).await.unwrap();
        pause(1_000).await;
        world.set_override("a", "200/day");
        world.send(1, &Call::check("a", 1).recording(Usage::Report)).await;
        pause(1_000).await;
        settle(world, &open, 10).await;
        assert_eq!(used(world).await, 161);
    });
}

#[test]
fn a_customer_keeps_their_billing_day_under_other_numbers() {
    simulate(async {
        let text = rules(&["limit: 100/month, algorithm: fixed_window, billing_day: 17, caller_limit: true"]);
        let world =
            World::new(1, 0, &(text + "overrides: [{ limit: r0, values: [a], set: { billing_day: 5 } }]"));
        let call = Call { limits: vec![CallerLimit::new("r0", "900/month", None)], ..Call::check("a", 1) };
        let applied = async || {
            world.send(0, &call).await.binding().map(|rule| rule.rule.describe(&rule.limit)).unwrap()
        };
        assert_eq!(applied().await, "900/month from day 5");
        world.set_override("a", "500/month");
        assert_eq!(applied().await, "500/month from day 5");
    });
}

#[test]
fn a_rule_that_changes_between_a_rate_and_concurrency_counts_them_apart() {
    for option in ["", ", shard_with: r1"] {
        let (rate, slots) = (format!("limit: 1000/day{option}"), format!("concurrency: 2{option}"));
        simulate(async {
            let world = &World::new(1, 0, &rules(&[&rate, "limit: 9000/day"]));
            assert!(world.send(0, &Call::check("a", 500)).await.is_allowed());
            world.set_rules(&rules(&[&slots, "limit: 9000/day"]));
            assert!(reserve(world, 1).await.is_some() && reserve(world, 1).await.is_some());
            assert_eq!(reserve(world, 1).await, None);
            world.set_rules(&rules(&[&rate, "limit: 9000/day"]));
            assert_eq!(world.remaining("a").await, [500]);
        });
    }
}

#[test]
fn a_request_that_overtakes_the_release_of_its_slot_is_admitted() {
    simulate(async {
        let world = World::new(1, 0, &rules(&["concurrency: 1"]));
        let (id, next) =
            (reserve(&world, 1).await.unwrap(), Call { slots_only: true, ..Call::check("a", 1) });
        let release = async {
            pause(5).await;
            settle(&world, &id, 1).await
        };
        assert!(join(next.reserve(&world.processes[0]), release).await.0.unwrap().reservation.is_some());
    });
}

#[test]
fn the_charge_of_a_crash_is_shown_apart_and_spares_exact_quotas() {
    simulate(async {
        let limits = [
            "limit: 100000/month, algorithm: fixed_window",
            "limit: 100/min, algorithm: fixed_window, lease: never, when: { path: /a }",
        ];
        let world = World::new(1, 1, &rules(&limits));
        let usage = async |user| {
            let usage = Call { path: Some("/a"), ..Call::check(user, 0) }.usage(&world.processes[0]).await;
            usage.iter().map(|rule| (rule.used, rule.crash_charge)).collect::<Vec<_>>()
        };
        world.send(0, &Call::check("a", 20)).await;
        for round in 0..2 {
            for user in 0..500 {
                world.send(0, &Call::check(&user.to_string(), 1)).await;
            }
            if round == 0 {
                assert_eq!(usage("a").await, [(20, 0), (0, 0)]);
                (0..crate::cluster::SHARDS)
                    .for_each(|shard| world.cluster.crash(leasehold_model::ShardId(shard)));
            }
        }
        assert_eq!([usage("a").await, usage("unused").await], [[(25, 5), (0, 0)], [(5, 5), (0, 0)]]);
        Call::check("a", 0).reset(&world.processes[0]).await;
        world.send(0, &Call::check("a", 7)).await;
        assert_eq!(usage("a").await, [(7, 0), (0, 0)]);
        Call::check("unused", 0).reset(&world.processes[0]).await;
        assert_eq!(usage("unused").await, [(0, 0), (0, 0)]);
    });
}
