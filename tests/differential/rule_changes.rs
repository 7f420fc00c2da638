//! Counters whose limit changes while they hold usage.

use leasehold_decide::{CallerLimit, Decider, Settlement, Usage};
use leasehold_limit::RetryAfter;
use leasehold_model::Nanos;

use crate::world::{Call, World, pause, rules};
use crate::{ALGORITHMS, expect, simulate, sweep};

const SLOW: &str = "limit: 20/day";
const FAST: &str = "limit: 1000/s, burst: 20";

/// What the regions have left of 20, if 15 were used before `call` was made under the `interim` rules.
async fn remaining_after(seed: u64, interim: &[&str], call: &Call) -> Vec<u64> {
    let world = World::new(3, seed, &rules(&[SLOW]));
    world.send(0, &Call::check("a", 15)).await;
    pause(2_000).await;
    world.set_rules(&rules(interim));
    pause(2_000).await;
    world.send(1, call).await;
    pause(2_000).await;
    world.set_rules(&rules(&[SLOW]));
    world.remaining("a").await
}

#[test]
fn a_charge_that_expires_on_its_way_carries_every_copy_over() {
    let report = Call::check("a", 1).recording(Usage::Report);
    assert_eq!(simulate(remaining_after(0, &[FAST], &report)), [20]);
}

#[test]
fn a_refund_of_nothing_carries_every_copy_over() {
    let refund = Call::check("a", 1).recording(Usage::Refund);
    assert_eq!(simulate(remaining_after(0, &[FAST], &refund)), [20]);
}

#[test]
fn a_charge_that_is_rolled_back_carries_no_copy_over() {
    // A shaper is asked last, so the other limit has been charged when it refuses.
    let shaper = "limit: 5/day, algorithm: shaper, queue: 5";
    for limit in [
        FAST,
        "limit: 10/s, on_unavailable: deny",
        "limit: 20/s, algorithm: fixed_window",
        "limit: 20/s, algorithm: sliding_log",
    ] {
        for seed in 0..8 {
            let call = Call { id: (seed % 2 == 0).then_some(1), ..Call::check("a", 6) };
            assert_eq!(simulate(remaining_after(seed, &[limit, shaper], &call)), [5], "{limit}, seed {seed}");
        }
    }
}

#[test]
fn later_changes_of_other_limits_do_not_delay_a_new_one() {
    sweep(60, async |mut rng| {
        let option = rng.pick(&["", ", block_for: 1h", ", shard_with: r1", ", on_unavailable: local"]);
        let algorithm = if option.contains("local") { "token_bucket" } else { rng.pick(&ALGORITHMS) };
        let file = |own: &str, other: u64| {
            rules(&[&format!("limit: {own}, algorithm: {algorithm}{option}"), &format!("limit: {other}/s")])
        };
        let world = World::new(rng.pick(&[1, 3]), rng.below(u64::MAX), &file("100/day", 1_000));
        let (place, is_override) = (rng.index(6), rng.one_in(2));
        world.send(place, &Call::check("a", 80)).await;
        pause(2_000).await;
        if is_override {
            world.set_override("a", "100/4s");
        } else {
            world.set_rules(&file("100/4s", 1_000));
        }
        for nth in 0..5 {
            pause(2_000).await;
            if is_override || nth > 2 {
                world.set_override("b", &format!("{}/day", 200 + nth));
            } else {
                world.set_rules(&file("100/4s", 2_000 + nth));
            }
        }

        let used = Call::check("a", 0).used(&world.processes[place]).await[0].0;
        let is_allowed = world.send(place, &Call::check("a", 80)).await.is_allowed();

        expect(used == 0 && is_allowed, (algorithm, option, is_override, used, is_allowed))
    });
}

#[test]
fn a_renewed_window_stays_renewed_when_its_number_of_tokens_changes() {
    sweep(24, async |mut rng| {
        let file = |limit| rules(&[&format!("limit: {limit}, algorithm: fixed_window")]);
        let world = World::new(rng.pick(&[1, 3]), rng.below(u64::MAX), &file("10/year"));
        let (place, change) = (rng.index(6), rng.pick(&["rule", "override", "block"]));
        world.send(place, &Call::check("a", 10)).await;
        pause(2_000).await;
        world.set_rules(&file("10/min"));
        pause(61_000).await;

        match change {
            "rule" => world.set_rules(&file("12/min")),
            "override" => world.set_override("a", "12/min"),
            _ => {
                world.set_override("a", "blocked");
                world.set_rules(&file("10/min"));
            }
        }

        expect(world.send(place, &Call::check("a", 10)).await.is_allowed(), change)
    });
}

#[test]
fn an_override_that_is_added_long_after_its_rule_applies_from_then() {
    sweep(20, async |mut rng| {
        let option = rng.pick(&["", ", shard_with: r1"]);
        let rule =
            format!("limit: 100/day, algorithm: {}{option}", rng.pick(&["token_bucket", "fixed_window"]));
        let world = World::new(1, rng.below(u64::MAX), &rules(&[&rule, "limit: 1000/s"]));
        world.send(0, &Call::check("a", 100)).await;
        world.set_override("b", "5/s");
        pause(70_000).await;

        world.set_override("a", "100/min");
        world.set_override("b", "6/s");

        let used = Call::check("a", 0).used(&world.processes[0]).await[0].0;
        expect(used == 100, (rule, used))
    });
}

#[test]
fn a_callers_shorter_period_admits_after_its_retry_time() {
    sweep(20, async |mut rng| {
        let rule = format!("limit: 10/day, algorithm: {}, caller_limit: true", rng.pick(&ALGORITHMS));
        let (world, place) =
            (World::new(rng.pick(&[1, 3]), rng.below(u64::MAX), &rules(&[&rule])), rng.index(6));
        world.send(place, &Call::check("a", 10)).await;
        let limits = vec![CallerLimit::new("r0", "10/2s", None)];
        let call = Call { limits, ..Call::check("a", 1) };

        let mut answer = world.send(place, &call).await;
        if let Some(RetryAfter::In(wait)) = answer.retry_after() {
            pause(wait.0.div_ceil(1_000_000)).await;
            answer = world.send(place, &call).await;
        }

        expect(answer.is_allowed(), (rule, answer.retry_after()))
    });
}

#[test]
fn a_caller_that_alternates_two_periods_stays_within_the_shorter() {
    sweep(20, async |mut rng| {
        let rule = format!("limit: 10/day, algorithm: {}, caller_limit: true", rng.pick(&ALGORITHMS));
        let (world, place) =
            (World::new(rng.pick(&[1, 3]), rng.below(u64::MAX), &rules(&[&rule])), rng.index(6));
        world.cluster.clock.skip(Nanos::from_secs(30 * 3_600 + 600));
        let (other, mut admitted) = (rng.pick(&["10/hour", "10/month"]), 0);
        for nth in 0..40 {
            let limits = Vec::from_iter((nth % 2 == 1).then(|| CallerLimit::new("r0", other, None)));
            admitted +=
                u64::from(world.send(place, &Call { limits, ..Call::check("a", 1) }).await.is_allowed());
            pause(100).await;
        }

        // The first change to the shorter window can drop what was used before it.
        expect((10..=12).contains(&admitted), (rule, other, admitted))
    });
}

#[test]
fn a_lockout_in_shadow_mode_refuses_nobody_once_the_rule_is_enforced() {
    sweep(8, async |mut rng| {
        let shadow = rules(&["limit: 2/day, block_for: 1h, shadow: true"]);
        let world = World::new(rng.pick(&[1, 3]), rng.below(u64::MAX), &shadow);
        let is_locked = async |user| Call::check(user, 0).used(&world.processes[1]).await[0].2;
        for (user, cost) in [("a", 2), ("a", 1), ("b", 2), ("b", 1)] {
            world.send(0, &Call::check(user, cost)).await;
        }
        pause(2_000).await;
        Call::check("b", 0).reset(&world.processes[0]).await;
        pause(2_000).await;
        let in_shadow = [is_locked("a").await, is_locked("b").await];

        world.set_rules(&rules(&["limit: 200/day, block_for: 1h"]));

        let is_allowed = world.send(rng.index(6), &Call::check("a", 1)).await.is_allowed();
        expect(in_shadow == [true, false] && is_allowed && !is_locked("a").await, (in_shadow, is_allowed))
    });
}

#[test]
fn settling_under_a_lower_burst_keeps_the_debt_of_other_requests() {
    // A report before the change leaves a debt of 30. The usage beneath that is clipped to the new burst.
    for (reported_before, used) in [(false, 50), (true, 31)] {
        simulate(async {
            let world = World::new(1, 1, &rules(&["limit: 100/day"]));
            let (process, report) =
                (&world.processes[0], |cost| Call::check("a", cost).recording(Usage::Report));
            let reserved = Call::check("a", 80).reserve(process).await.expect("an answer");
            if reported_before {
                world.send(0, &report(50)).await;
            }
            world.set_override("a", "10/day");
            world.send(0, &report(if reported_before { 1 } else { 50 })).await;

            let settlement = Settlement::new(Some(0), &[]);
            process
                .settle(&reserved.reservation.expect("a reservation"), settlement, None)
                .await
                .expect("an answer");

            assert_eq!(Call::check("a", 0).used(process).await[0].0, used);
        });
    }
}

#[test]
fn the_retry_time_under_a_slower_limit_is_exact() {
    sweep(60, async |mut rng| {
        let option = rng.pick(&["", ", post_paid: true", ", lease: never"]);
        let (algorithm, n) = (rng.pick(&ALGORITHMS), rng.pick(&[10, 6_000]));
        let file = |limit: String| rules(&[&format!("limit: {limit}, algorithm: {algorithm}{option}")]);
        let world = World::new(1, rng.below(u64::MAX), &file(format!("{n}/5s")));
        let place = rng.index(6);
        world.send(place, &Call::check("a", n * rng.pick(&[1, 3])).recording(Usage::Report)).await;
        world.set_rules(&file(format!("{}/day", n / 10)));
        let check = Call::check("a", rng.below(2));

        let retry_after = world.send(place, &check).await.retry_after();
        let Some(RetryAfter::In(wait @ Nanos(100_000_000..=15_000_000_000))) = retry_after else {
            return Err(format!("{algorithm}{option}: {retry_after:?}"));
        };

        pause(wait.0 / 1_000_000 - 100).await;
        let before = world.send(place, &check).await.is_allowed();
        pause(110).await;
        let after = world.send(place, &check).await.is_allowed();
        expect(!before && after, (algorithm, option, n, wait, before, after))
    });
}

#[test]
fn tokens_that_are_still_leased_start_no_lockout_under_a_new_block_for() {
    sweep(24, async |mut rng| {
        let rule = format!("limit: 10000/day, algorithm: {}", rng.pick(&ALGORITHMS));
        let world = World::new(1, rng.below(u64::MAX), &rules(&[&rule]));
        let (hot, other) = (rng.index(6), rng.index(6));
        for _ in 0..300 {
            world.send(hot, &Call::check("a", 1)).await;
            pause(2).await;
        }

        world.set_rules(&rules(&[&format!("{rule}, block_for: 1h")]));
        let answer = world.send(other, &Call::check("a", 10_000 - 301)).await;
        pause(2_000).await;
        let next = world.send(other, &Call::check("a", 1)).await;

        expect(answer.is_allowed() && next.is_allowed(), (rule, hot, other, answer.verdict, next.verdict))
    });
}

#[test]
fn late_reports_of_larger_leases_start_no_lockout_under_a_lowered_log() {
    sweep(24, async |mut rng| {
        let file = |fields| rules(&[&format!("algorithm: sliding_log, {fields}")]);
        let world = World::new(1, rng.below(u64::MAX), &file("limit: 1000/s"));
        let (places, before) = ([rng.index(6), rng.index(6)], 130 + rng.index(90));
        for request in 0..before + 320 {
            if request == before {
                world.set_rules(&file("limit: 100/s, block_for: 1h"));
            }
            world.send(places[request % 2], &Call::check("a", 1)).await;
            pause(11).await;
        }
        let is_locked = async || Call::check("a", 0).used(&world.processes[0]).await[0].2;
        let was_locked = is_locked().await;
        for _ in 0..2 {
            world.send(places[0], &Call::check("a", 100)).await;
        }

        expect(!was_locked && is_locked().await, (places, before, was_locked))
    });
}

#[test]
fn usage_under_a_longer_period_locks_no_legal_caller_out() {
    sweep(80, async |mut rng| {
        let old = rng.pick(&ALGORITHMS);
        let new = if rng.one_in(2) { old } else { rng.pick(&ALGORITHMS) };
        let file =
            |limit, algorithm| rules(&[&format!("limit: {limit}, algorithm: {algorithm}, block_for: 1h")]);
        let world = World::new(rng.pick(&[1, 3]), rng.below(u64::MAX), &file("2400/hour", old));
        let (place, used) = (rng.index(6), rng.pick(&[7, 9, 10, 40]));
        world.send(place, &Call::check("a", used)).await;
        pause(5_000 + rng.below(4_000)).await;
        if old == new && rng.one_in(2) {
            world.set_override("a", "10/4s");
        } else {
            world.set_rules(&file("10/4s", new));
        }

        let mut allowed = Vec::new();
        for _ in 0..30 {
            allowed.push(world.send(place, &Call::check("a", 1)).await.is_allowed());
            pause(600).await;
        }
        for _ in 0..22 {
            world.send(place, &Call::check("a", 1)).await;
        }
        pause(20_000).await;
        let is_locked_by_flood = !world.send(place, &Call::check("a", 1)).await.is_allowed();

        expect(
            !allowed[15..].contains(&false) && is_locked_by_flood,
            (old, new, used, allowed, is_locked_by_flood),
        )
    });
}

#[test]
fn a_caller_beyond_a_new_number_for_the_same_period_is_locked_out() {
    sweep(20, async |mut rng| {
        let (algorithm, new) = (rng.pick(&ALGORITHMS), rng.pick(&[5, 15]));
        let file = |n| rules(&[&format!("limit: {n}/day, algorithm: {algorithm}, block_for: 1h")]);
        let world = World::new(1, rng.below(u64::MAX), &file(10));
        world.send(0, &Call::check("a", 10)).await;

        world.set_rules(&file(new));
        for _ in 0..6 {
            world.send(0, &Call::check("a", 1)).await;
        }

        expect(Call::check("a", 0).used(&world.processes[0]).await[0].2, (algorithm, new))
    });
}

#[test]
fn a_reset_reaches_the_counter_and_lockout_beneath_any_override() {
    sweep(40, async |mut rng| {
        let option = rng.pick(&["", ", on_unavailable: deny", ", lease: never"]);
        let (file, meanwhile) = (
            rules(&[&format!("limit: 200/day, block_for: 1h{option}")]),
            rng.pick(&["unlimited", "blocked", "5/day"]),
        );
        let world = World::new(rng.pick(&[1, 3]), rng.below(u64::MAX), &file);
        for _ in 0..21 {
            world.send(0, &Call::check("a", 10)).await;
        }
        world.set_override("a", meanwhile);
        pause(2_000).await;

        Call::check("a", 0).reset(&world.processes[rng.index(6)]).await;
        pause(2_000).await;
        world.set_rules(&file);

        let usage = Call::check("a", 0).used(&world.processes[0]).await[0];
        expect(usage.0 == 0 && !usage.2, (option, meanwhile, usage))
    });
}
