//! Hot keys of envoyproxy/ratelimit files, which are leased and still count every hit.

use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::join_all;
use leasehold_decide::Hits::{self, Negative, OfDescriptor};
use leasehold_limit::check::{Answer, RuleAnswer, Source};

use crate::outages::stop_cluster;
use crate::world::{Call, World, pause};
use crate::{Rng, expect, simulate, sweep, sweep_with};

/// The user `b` has a small limit.
pub(crate) fn file(n: u64, unit: &str) -> String {
    format!(
        "domain: api\ndescriptors:
  - {{ key: user, rate_limit: {{ unit: {unit}, requests_per_unit: {n} }} }}
  - {{ key: user, value: b, rate_limit: {{ unit: minute, requests_per_unit: 10 }} }}\n"
    )
}

#[test]
fn a_hot_descriptor_is_paid_from_leases_even_beside_one_that_refuses() {
    for (process, second) in [(0, None), (3, None), (0, Some(("b", 1))), (4, Some(("c", 1)))] {
        simulate(async {
            let (world, mut leased) = (World::new(1, 1, &file(60_000, "minute")), 0);
            for _ in 0..1_000 {
                let answer = world.send(process, &Call { second, ..Call::check("a", 1) }).await;
                leased +=
                    usize::from(answer.matched().next().is_some_and(|rule| rule.source == Source::Lease));
                pause(1).await;
            }
            assert!(leased > 900, "{leased} at {process} with {second:?}");
            assert_eq!(world.remaining("a").await, [59_000]);
        });
    }
}

#[test]
fn hot_keys_admit_and_count_what_a_standalone_node_does() {
    sweep_with(30, &[480, 1_126, 1_286], async |mut rng| {
        let (n, unit, seconds) = rng.pick(&[(200, "second", 1), (500, "second", 1), (12_000, "minute", 3)]);
        let (percent, cost_max) =
            (rng.pick(&[50, 95, 130, 300]), if n > 1_000 { 19 } else { rng.pick(&[1, 1, 9]) });
        let world = World::new(1, rng.below(u64::MAX), &file(n, unit));
        let (places, mut calls, mut offered) =
            ([0; 4].map(|_| rng.index(world.processes.len())), Vec::new(), 0);
        while let at_ms @ ..3_000 = offered * seconds * 100_000 / (n * percent) {
            let call = Call::check("a", 1 + rng.below(cost_max)).hurried();
            offered += call.cost;
            calls.push((at_ms, rng.pick(&places), call));
        }
        let send = async |(at_ms, place, call): (u64, usize, Call)| {
            pause(at_ms).await;
            let expected = call.send(&world.oracle).await.expect("an answer");
            let got = world.send(place, &call).await;
            [
                u64::from(got.is_allowed()) * call.cost,
                u64::from(expected.is_allowed()) * call.cost,
                got.degraded.into(),
            ]
        };
        let answers = join_all(calls.into_iter().map(send)).await;
        let [got, expected, degraded] =
            [0, 1, 2].map(|column| answers.iter().map(|answer| answer[column]).sum::<u64>());
        // Under overload, requests that are in flight as a window fills or ends can be decided in another order.
        let tolerance = if expected == offered { 0 } else { expected / 100 + 3 * cost_max };
        pause(3_000).await;
        let peek = Call::check("a", 0);
        let used = [peek.used(&world.processes[0]).await, peek.used(&world.oracle).await];
        (degraded == 0 && got.abs_diff(expected) <= tolerance && used[0] == used[1]).then_some(()).ok_or_else(|| {
            format!("{percent} % of {n}/{unit}, costs to {cost_max} at {places:?}: {got} of {expected}, {degraded} degraded, {used:?}")
        })
    });
}

#[test]
fn descriptors_on_one_counter_are_counted_in_their_order() {
    const ORDERS: [&[Hits]; 3] = [
        &[OfDescriptor; 3],
        &[Negative, OfDescriptor, OfDescriptor],
        &[OfDescriptor, Negative, OfDescriptor],
    ];
    sweep(200, async |mut rng| {
        let world = World::new(1, rng.below(u64::MAX), &file(60_000, "minute"));
        let ((user, limit), place) =
            (rng.pick(&[("a", 60_000), ("b", 10)]), rng.index(world.processes.len()));
        let first = Call::check(user, rng.pick(&[limit / 2, limit - 1, limit, limit + 1]));
        let twice = Call {
            second: Some((user, rng.pick(&[0, 1, 5, limit]))),
            third: rng.pick(&[None, Some("c"), Some(user)]),
            hits: rng.pick(&ORDERS),
            ..Call::check(user, rng.pick(&[0, 1, 5, limit]))
        };
        let rules = |answer: Answer| -> Vec<_> {
            answer.matched().map(|rule| (rule.refused(), rule.remaining())).collect()
        };
        for call in [first, twice, Call::check(user, 0)] {
            // A lease makes `remaining` an estimate, until it is returned.
            pause(2_000).await;
            let expected = rules(call.send(&world.oracle).await.expect("an answer"));
            let got = rules(world.send(place, &call).await);
            expect(got == expected, (&call, place, &got, &expected))?;
        }
        Ok(())
    });
}

#[test]
fn a_hit_that_fits_passes_before_a_larger_one_while_the_counter_is_leased() {
    sweep(60, async |mut rng| {
        let world = World::new(1, rng.below(u64::MAX), &file(20_000_000, "day"));
        let (place, gap_ms) = (rng.index(world.processes.len()), rng.pick(&[1, 20, 150]));
        let refusals = |answer: Answer| -> Vec<_> { answer.matched().map(RuleAnswer::refused).collect() };
        let millions = [rng.pick(&[2, 4]), rng.pick(&[4, 6]), rng.pick(&[1, 6]), 12];
        for cost in millions.map(|millions| millions * 1_000_000) {
            let call = Call { second: Some(("a", cost)), ..Call::check("a", 1) };
            let expected = refusals(call.send(&world.oracle).await.expect("an answer"));
            let got = refusals(world.send(place, &call).await);
            expect(got == expected, (place, gap_ms, millions, cost, &got, &expected))?;
            pause(gap_ms).await;
        }
        Ok(())
    });
}

#[test]
fn a_refused_hit_that_fills_the_counter_ends_its_leases() {
    sweep(40, async |mut rng| {
        let world = World::new(1, rng.below(u64::MAX), &file(20_000_000, "day"));
        let (places, cost) = ([0; 2].map(|_| rng.index(world.processes.len())), rng.pick(&[1, 1_000]));
        for hit in 0..120 {
            // Quiet keys let the owners count refusals from memory.
            let quiet_keys = (0..8).map(|number| Call::check(&format!("u{hit}-{number}"), 1));
            join_all(quiet_keys.filter(|_| hit > 110).map(async |call| world.send(0, &call).await)).await;
            world.send(places[hit % 2], &Call::check("a", cost)).await;
            pause(rng.pick(&[5, 30])).await;
        }
        let too_large = Call::check("a", rng.pick(&[19_999_990, 20_000_001]));
        expect(!world.send(places[0], &too_large).await.is_allowed(), places)?;
        for hit in 0..6 {
            pause(50).await;
            let answer = world.send(places[hit % 2], &Call::check("a", 1)).await;
            expect(!answer.is_allowed(), (places, cost, too_large.cost, hit))?;
        }
        Ok(())
    });
}

#[test]
fn every_hit_of_a_late_call_on_one_counter_is_counted() {
    sweep(40, async |mut rng| {
        let world = World::new(1, rng.below(u64::MAX), &file(60_000, "minute"));
        world.cluster.commit_ms.store(rng.pick(&[12, 25]), Relaxed);
        let (place, costs) = (rng.index(world.processes.len()), [0; 2].map(|_| rng.pick(&[1, 5_000])));
        let call = Call { second: Some(("a", costs[1])), third: Some("a"), ..Call::check("a", costs[0]) };

        let is_allowed = world.send(place, &call.hurried()).await.is_allowed();

        let remaining = world.remaining("a").await;
        expect(is_allowed && remaining == [60_000 - costs[0] - costs[1] - 1], (place, costs, remaining))
    });
}

#[test]
fn a_hit_beside_a_zero_or_negative_one_gets_the_leased_tokens() {
    sweep(40, async |mut rng| {
        let (world, place) = (World::new(1, rng.below(u64::MAX), &file(1_000_000, "hour")), rng.index(6));
        for _ in 0..12 {
            assert!(world.send(place, &Call::check("a", 50_000)).await.is_allowed());
            pause(5).await;
        }
        let (hits, first, second, left): (&[Hits], _, _, _) = rng.pick(&[
            (&[OfDescriptor; 2], 0, 399_999, 1),
            (&[OfDescriptor; 2], 399_999, 0, 1),
            (&[OfDescriptor, Negative], 399_999, 7, 8),
            (&[Negative, OfDescriptor], 7, 399_999, 8),
        ]);
        let call = Call { second: Some(("a", second)), hits, ..Call::check("a", first) };

        let is_allowed = world.send(rng.pick(&[place, 0]), &call).await.is_allowed();

        let remaining = world.remaining("a").await;
        expect(is_allowed && remaining == [left], (place, call, is_allowed, remaining))
    });
}

/// A file with this failure mode, and a daily limit for each of these users, with further fields.
fn daily_limits(mode: &str, regions: usize, rng: &mut Rng, limits: &[(&str, u64, &str)]) -> World {
    let descriptors = limits.iter().map(|(user, n, fields)| {
        format!("  - {{ key: user, value: {user}, rate_limit: {{ unit: day, requests_per_unit: {n} }}, {fields} }}\n")
    });
    let text =
        format!("domain: api\non_unavailable: {mode}\ndescriptors:\n{}", descriptors.collect::<String>());
    World::new(regions, rng.below(u64::MAX), &text)
}

/// The quota of `b` is used up, and that of `c` lets a burst go on to the limit of `a`, which is 20.
async fn burst_beside_a_used_up_quota(
    regions: usize,
    rng: &mut Rng,
    cut: &[(usize, usize)],
) -> (bool, usize) {
    let limits = [("a", 20, ""), ("b", 1, "quota_mode: true"), ("c", 1_000, "quota_mode: true")];
    let (world, process, is_hurried) =
        (daily_limits("deny", regions, rng, &limits), rng.index(6), rng.one_in(2));
    world.send(process, &Call::check("b", 1)).await;
    world.cluster.cut.lock().extend(cut);
    let call = Call { second: Some(("b", 1)), third: Some("c"), ..Call::check("a", 1) };
    let call = if is_hurried { call.hurried() } else { call };
    let answers = join_all((0..50).map(|_| world.send(process, &call))).await;
    (is_hurried, answers.iter().filter(|answer| answer.is_allowed()).count())
}

#[test]
fn a_used_up_quota_opens_no_limit_that_waits_for_other_regions() {
    sweep(40, async |mut rng| {
        let (is_hurried, admitted) = burst_beside_a_used_up_quota(3, &mut rng, &[]).await;
        expect(admitted == 20 || (is_hurried && admitted < 20), (is_hurried, admitted))
    });
}

#[test]
fn a_used_up_quota_opens_no_limit_whose_owner_is_late() {
    sweep(60, async |mut rng| {
        let regions = rng.pick(&[1, 3]);
        let (is_hurried, admitted) = burst_beside_a_used_up_quota(regions, &mut rng, &[(0, 1), (1, 0)]).await;
        expect(admitted <= 20, (regions, is_hurried, admitted))
    });
}

#[test]
fn a_hit_waits_for_other_regions_beside_any_other_descriptor() {
    sweep(40, async |mut rng| {
        let (process, other) = (rng.index(6), rng.pick(&["", "shadow_mode: true"]));
        let world = daily_limits("deny", 3, &mut rng, &[("a", 2, ""), ("b", 1_000, other)]);
        let (call, mut verdicts) = (Call { second: Some(("b", 1)), ..Call::check("a", 1) }, Vec::new());

        for _ in 0..3 {
            verdicts.push(world.send(process, &call).await.is_allowed());
        }

        let left = world.remaining("b").await;
        expect(verdicts == [true, true, false] && left == [997], (process, other, verdicts, left))
    });
}

#[test]
fn a_hit_counts_once_beside_a_fast_one_that_finds_no_room() {
    sweep(12, async |mut rng| {
        let mode = rng.pick(&["allow", "deny"]);
        let text = format!("on_unavailable: {mode}\n{}", file(50_000_000, "day"));
        let (world, process) = (World::new(1, rng.below(u64::MAX), &text), rng.index(6));
        let refused_keys = &world.processes[process].host().refused_keys;
        world.cluster.limit_keys(1);
        *refused_keys.lock() = Some(0);
        world.send(process, &Call::check("b", 1)).await;
        for other in 0..300 {
            drop(Call::check(&other.to_string(), 1).send(&world.processes[process]).await);
        }
        *refused_keys.lock() = Some(0);

        let answer =
            Call { second: Some(("b", 1)), ..Call::check("a", 1) }.send(&world.processes[process]).await;

        let seen =
            (answer.map(|answer| answer.is_allowed()), world.remaining("b").await, *refused_keys.lock());
        expect(seen == (Ok(mode == "allow"), vec![8], Some(1)), (mode, seen))
    });
}

#[test]
fn a_hit_that_best_effort_has_refused_is_refused_again_under_its_id() {
    sweep(12, async |mut rng| {
        let text = format!("on_unavailable: best_effort\n{}", file(1, "day"));
        let (world, process, outage_from) =
            (World::new(1, rng.below(u64::MAX), &text), rng.index(6), rng.index(3));
        let mut verdicts = Vec::new();

        for (nth, id) in [1, 2, 2, 1].into_iter().enumerate() {
            if nth == outage_from {
                stop_cluster(&world);
            }
            verdicts
                .push(world.send(process, &Call { id: Some(id), ..Call::check("a", 1) }).await.is_allowed());
        }

        expect(verdicts == [true, false, false, true], (outage_from, verdicts))
    });
}

#[test]
fn a_used_up_quota_whose_owner_is_down_leaves_the_other_quota_open() {
    sweep(24, async |mut rng| {
        let limits = [("b", 1, "quota_mode: true"), ("c", 1_000, "quota_mode: true")];
        let world = daily_limits("best_effort", 1, &mut rng, &limits);
        let (call, mut verdicts) =
            (Call { second: Some(("c", 1)), ..Call::check("b", 1).hurried() }, Vec::new());
        world.send(0, &call).await;
        world.cluster.cut.lock().extend([(0, 1), (1, 0)]);

        for _ in 0..5 {
            verdicts.push(world.send(0, &call).await.is_allowed());
            pause(1_000).await;
        }

        expect(verdicts == [true; 5], verdicts)
    });
}
