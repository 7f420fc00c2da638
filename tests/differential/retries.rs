//! A request id keeps its first answer when the rules change between two attempts.

use std::sync::atomic::Ordering::Relaxed;

use leasehold_decide::{CheckError, Decider, Settlement, Usage};

use crate::spaced::describe;
use crate::world::{Call, World, pause, rules};
use crate::{ALGORITHMS, Rng, expect, simulate, sweep};

/// The names and fields of rules, in file order.
type Rules = Vec<(u64, String)>;

fn file(rules: &Rules) -> String {
    let lines =
        rules.iter().map(|(name, fields)| format!("  - {{ name: r{name}, per: [user], {fields} }}\n"));
    format!("domain: api\nlimits:\n{}", lines.collect::<String>())
}

fn fields(rng: &mut Rng) -> String {
    let algorithm = rng.pick(&["token_bucket", "fixed_window", "sliding_log"]);
    let option = rng.pick(&["", "", ", on_unavailable: deny", ", lease: never", ", shadow: true"]);
    format!("limit: 100/day, algorithm: {algorithm}{option}")
}

/// Adds, removes or moves a rule. The rule `r0` stays.
fn change(rules: &mut Rules, new_name: u64, rng: &mut Rng) {
    match (rng.below(3), rules.iter().rposition(|&(name, _)| name != 0)) {
        (0, Some(other)) => drop(rules.remove(other)),
        (1, Some(_)) => rules.rotate_left(1),
        _ => rules.insert(rng.index(rules.len() + 1), (new_name, fields(rng))),
    }
}

/// The answer in words, or the error. A reservation's id is part of its answer.
async fn attempt(call: &Call, is_reservation: bool, to: &impl Decider) -> Result<String, CheckError> {
    if is_reservation {
        let reserved = call.reserve(to).await?;
        Ok(format!("{} {:?}", describe(&reserved.answer), reserved.reservation.map(|id| id.to_string())))
    } else {
        call.send(to).await.map(|answer| describe(&answer))
    }
}

#[test]
fn a_retry_after_rules_were_added_removed_or_moved_gets_the_first_answer() {
    sweep(150, async |mut rng| {
        let mut rules: Rules = vec![(0, "limit: 100/day, algorithm: fixed_window".into())];
        rules.extend((1..=rng.below(3)).map(|name| (name, fields(&mut rng))));
        let (regions, mut story) = (rng.pick(&[1, 1, 3]), vec![file(&rules)]);
        let world = World::new(regions, rng.below(u64::MAX), &story[0]);
        let (kind, cost) = (rng.pick(&["check", "check", "report", "reserve"]), rng.pick(&[1, 7, 101]));
        let usage = (kind == "report").then_some((Usage::Report, None));
        let call = Call { id: Some(1), usage, ..Call::check("a", cost) };
        // Another region repeats a reply only once it has heard of it, and its `remaining` can differ.
        let first_place = rng.index(6);
        let second_place = if regions == 1 { rng.index(6) } else { (first_place + 3) % 6 };
        pause(2_000).await;

        let first = attempt(&call, kind == "reserve", &world.processes[first_place]).await;
        for new_name in 10..=10 + rng.below(3) {
            change(&mut rules, new_name, &mut rng);
            story.push(file(&rules));
            world.set_rules(&file(&rules));
            pause(rng.pick(&[0, 500, 10_000])).await;
            for user in (0..rng.pick(&[0, 0, 5])).filter(|_| rules[0].0 == 0) {
                world.set_override(&format!("other{user}"), "7/day");
            }
        }
        let second = attempt(&call, kind == "reserve", &world.processes[second_place]).await;
        let other = Call { cost: cost + 1, ..call };
        let reused = attempt(&other, kind == "reserve", &world.processes[second_place]).await;

        pause(3_000).await;
        let charged = if cost > 100 && kind != "report" { 0 } else { cost };
        let usage = Call::check("a", 0).usage(&world.processes[0]).await;
        let used: Vec<_> = usage.iter().map(|usage| (&*usage.rule.name, usage.used)).collect();
        let is_charged_once =
            used.contains(&("r0", charged)) && used.iter().all(|&(_, used)| used <= charged);
        expect(
            first.is_ok() && first == second && reused == Err(CheckError::RequestIdReused) && is_charged_once,
            (regions, kind, cost, &story, &first, &second, &reused, &used),
        )
    });
}

#[test]
fn a_retry_gets_the_first_answer_after_its_own_override_and_many_of_others() {
    // The override takes a counter from the request, or gives it one.
    for (limit, overridden) in [("limit: 100/day", "unlimited"), ("limit: unlimited", "50/day")] {
        for earlier_changes in [0, 30, 115, 300] {
            simulate(async {
                let world = World::new(1, 1, &rules(&[limit, "limit: 100/day, algorithm: fixed_window"]));
                let override_others = async |changes: u32| {
                    for change in 0..changes {
                        world.set_override("other", &format!("{}/day", change + 1));
                        pause(500).await;
                    }
                };
                let call = Call { id: Some(1), ..Call::check("a", 7) };
                override_others(earlier_changes).await;
                let first = attempt(&call, false, &world.processes[0]).await;
                world.set_override("a", overridden);
                override_others(40).await;

                let second = attempt(&call, false, &world.processes[0]).await;

                assert!(first.is_ok(), "{first:?}");
                assert_eq!(first, second, "{overridden} after {earlier_changes} changes");
            });
        }
    }
}

#[test]
fn a_retry_in_another_region_is_charged_once_after_the_rules_have_changed() {
    sweep(150, async |mut rng| {
        let mut rules: Rules = vec![(0, "limit: 100/day, algorithm: fixed_window".into())];
        let other_rule = |rng: &mut Rng| rng.pick(&["limit: 100/day", "concurrency: 3"]).to_owned();
        rules.extend((1..=rng.below(3)).map(|name| (name, other_rule(&mut rng))));
        let before = file(&rules);
        let world = World::new(3, rng.below(u64::MAX), &before);
        let kind = rng.pick(&["check", "report", "reserve"]);
        let usage = (kind == "report").then_some((Usage::Report, None));
        let (call, place) = (Call { id: Some(1), usage, ..Call::check("a", 7) }, rng.index(6));
        pause(2_000).await;

        let mut answers = vec![attempt(&call, kind == "reserve", &world.processes[place]).await];
        match rng.below(3) {
            0 => rules[0].1 = rules[0].1.replace("100", "200"),
            1 if rules.len() > 1 => drop(rules.pop()),
            _ => rules.push((9, other_rule(&mut rng))),
        }
        world.set_rules(&file(&rules));
        for _ in 0..2 {
            pause(3_000).await;
            answers.push(attempt(&call, kind == "reserve", &world.processes[(place + 1) % 6]).await);
        }

        pause(3_000).await;
        let usage = Call::check("a", 0).usage(&world.processes[0]).await;
        let used: Vec<_> = usage.iter().map(|usage| usage.used).collect();
        let expected = |(name, fields): &(u64, String)| match (name, fields.contains("concurrency")) {
            (9, _) => 0,
            (_, true) => u64::from(kind == "reserve"),
            (_, false) => 7,
        };
        // A report is never rolled back, so it may count under the new rule too.
        let is_charged_once = rules
            .iter()
            .zip(&used)
            .all(|(rule, &used)| used == expected(rule) || (kind == "report" && used == 7));
        expect(
            answers.iter().all(Result::is_ok) && is_charged_once,
            (kind, &before, &file(&rules), &answers, &used),
        )
    });
}

#[test]
fn a_reservation_with_an_id_passes_once_and_its_refused_successors_charge_nothing() {
    sweep(150, async |mut rng| {
        let kinds = ["limit: 100/day", "limit: 100/day, on_unavailable: deny", "concurrency: 3"];
        let mut rules: Rules =
            (0..2 + rng.below(2)).map(|name| (name, rng.pick(&kinds).to_owned())).collect();
        let (regions, place) = (rng.pick(&[1, 3]), rng.index(6));
        let world = World::new(regions, rng.below(u64::MAX), &file(&rules));
        let (process, with_id) =
            (&world.processes[place], |user| Call { id: Some(1), ..Call::check(user, 7) });
        pause(2_000).await;
        let first = with_id("a").reserve(process).await.map(|reserved| reserved.reservation);
        let Ok(Some(reservation)) = &first else { return expect(false, (file(&rules), &first)) };
        let settled = process.settle(reservation, Settlement::new(Some(0), &[]), None).await;

        let mut later = vec![with_id("a").reserve(process).await.err()];
        rules.extend([(8, kinds[0].to_owned()), (9, kinds[2].to_owned())]);
        world.set_rules(&file(&rules));
        for user in ["a", "b"] {
            later.push(with_id(user).reserve(process).await.err());
        }

        pause(3_000).await;
        let mut used = Call::check("a", 0).used(process).await;
        used.extend(Call::check("b", 0).used(process).await);
        expect(
            settled == Ok(true)
                && later.iter().all(|error| *error == Some(CheckError::RequestIdReused))
                && used.iter().all(|&(used, ..)| used == 0),
            (regions, file(&rules), &settled, &later, &used),
        )
    });
}

#[test]
fn a_reservation_that_is_retried_under_new_rules_can_be_settled() {
    let changes: [&[&str]; 4] = [&["100/day", "100/day"], &["900/day"], &["60/day"], &["100/month"]];
    for (algorithm, limits) in ALGORITHMS.into_iter().flat_map(|one| changes.map(|limits| (one, limits))) {
        simulate(async {
            let rules = |limits: &[&str]| {
                file(
                    &(0..)
                        .zip(limits.iter().map(|one| format!("limit: {one}, algorithm: {algorithm}")))
                        .collect(),
                )
            };
            let (world, call) =
                (World::new(1, 1, &rules(&["100/day"])), Call { id: Some(1), ..Call::check("a", 50) });
            let first = call.reserve(&world.processes[0]).await.expect("an answer").reservation;
            world.set_rules(&rules(limits));

            let id =
                call.reserve(&world.processes[4]).await.expect("an answer").reservation.expect("admitted");

            assert_eq!(world.processes[2].settle(&id, Settlement::new(Some(20), &[]), None).await, Ok(true));
            assert_eq!(call.used(&world.processes[2]).await[0].0, 20, "{algorithm}, {limits:?}");
            assert_eq!(first, Some(id), "{algorithm}, {limits:?}");
        });
    }
}

#[test]
fn a_slot_that_is_retried_under_new_rules_is_the_same_slot() {
    for (limits, slots_only) in [(&[5][..], false), (&[3, 3], false), (&[5], true)] {
        simulate(async {
            let rules = |limits: &[u64]| {
                file(&(0..).zip(limits.iter().map(|n| format!("concurrency: {n}"))).collect())
            };
            let world = World::new(1, 1, &rules(&[3]));
            let call = Call { id: Some(1), slots_only, ..Call::check("a", 1) };
            let first = call.reserve(&world.processes[0]).await.expect("an answer").reservation;
            world.set_rules(&rules(limits));

            let again = call.reserve(&world.processes[4]).await.map(|reserved| reserved.reservation);

            assert!(first.is_some() && again == Ok(first), "{limits:?}: {again:?}");
        });
    }
}

#[test]
fn a_reused_id_is_refused_although_the_replaced_rules_would_need_no_counter() {
    for earlier in
        ["per: [path], limit: 5/day", "per: [user], limit: unlimited", "per: [user], limit: blocked"]
    {
        simulate(async {
            let world = World::new(1, 1, &format!("domain: api\nlimits: [{{ name: r0, {earlier} }}]"));
            world.set_rules(&file(&vec![(0, "limit: 5/day".into())]));
            let with_id = |cost| Call { id: Some(1), ..Call::check("a", cost) };
            world.send(0, &with_id(1)).await;

            let reused = with_id(100).send(&world.processes[0]).await;

            assert_eq!(reused.unwrap_err(), CheckError::RequestIdReused, "{earlier}");
        });
    }
}

#[test]
fn a_hurried_check_does_not_wait_for_its_id_to_be_registered() {
    simulate(async {
        let world = World::new(1, 1, &rules(&["limit: 100/day, on_unavailable: deny"]));
        world.cluster.commit_ms.store(9, Relaxed);
        // The checks fall between the shards' periodic entries.
        pause(75).await;
        for id in 0..60_u8 {
            let call = Call { id: Some(id.into()), ..Call::check("a", 1).hurried() };
            let (answer, ()) = tokio::join!(world.send(usize::from(id % 6), &call), pause(100));
            assert!(answer.is_allowed(), "{id}");
        }
    });
}

#[test]
fn a_check_with_an_id_takes_about_one_log_entry() {
    simulate(async {
        let world = World::new(1, 1, &rules(&["limit: 1000/day"]));
        for id in 0..250_u8 {
            world.send(usize::from(id % 6), &Call { id: Some(id.into()), ..Call::check("a", 1) }).await;
        }
        let entries = world.cluster.entries.load(Relaxed);
        assert!((250..320).contains(&entries), "{entries}");
    });
}

#[test]
fn a_hurried_check_cannot_reuse_an_id() {
    sweep(24, async |mut rng| {
        let (world, process) =
            (World::new(1, rng.below(u64::MAX), &rules(&["limit: 100/day"])), 3 + rng.index(3));
        let send = async |user, process: usize| {
            Call { id: Some(1), ..Call::check(user, 1).hurried() }
                .send(&world.processes[process])
                .await
                .is_ok()
        };
        let rival = 3 + rng.index(3);
        let together = tokio::join!(send("a", process), send("b", rival));
        expect(together.0 || rival != process, "the second request at one node has won")?;
        let winner = if together.0 { "a" } else { "b" };
        let later = (send("c", rng.index(6)).await, send(winner, rng.index(6)).await);
        expect(together.0 != together.1 && later == (false, true), (together, later))
    });
}

#[test]
fn the_winner_of_a_race_for_an_id_can_retry() {
    sweep(24, async |mut rng| {
        let world = World::new(1, rng.below(u64::MAX), &rules(&["limit: 100/day"]));
        let send = async |user, cost, process: usize| {
            Call { id: Some(1), ..Call::check(user, cost).hurried() }
                .send(&world.processes[process])
                .await
                .is_ok()
        };
        world.cluster.commit_ms.store(2, Relaxed);
        let gap_ms = rng.below(2);
        let together = tokio::join!(send("a", 1, 3), async {
            pause(gap_ms).await;
            send("a", 2, 4).await
        });
        pause(100).await;
        let is_reusable = send("c", 1, 5).await;
        let retried = (send("a", 1, 5).await, send("a", 2, 5).await);
        expect(
            together.0 != together.1 && retried == together && !is_reusable,
            (together, retried, is_reusable),
        )
    });
}
