//! Calls under one request id count once, even if they overlap or reach regions that have not heard of each other's.

use std::time::Duration;

use futures_util::future::{join, join_all};
use leasehold_decide::{Decider as _, Settlement, Usage};
use leasehold_model::ShardId;

use crate::cluster::SHARDS;
use crate::spaced::describe;
use crate::world::{Call, World, pause, rules};
use crate::{ALGORITHMS, Rng, expect, sweep};

/// Three regions in which the user `a` has used 200 of up to three limits of 1000. Also returns the rules.
async fn partly_used(rng: &mut Rng, options: &[&str]) -> (World, Vec<String>) {
    let limits: Vec<_> = (0..=rng.below(3))
        .map(|_| {
            let algorithm = rng.pick(&ALGORITHMS);
            format!("limit: 1000/day, algorithm: {algorithm}, on_unavailable: {}", rng.pick(options))
        })
        .collect();
    let world =
        World::new(3, rng.below(u64::MAX), &rules(&limits.iter().map(String::as_str).collect::<Vec<_>>()));
    pause(2_000).await;
    world.send(rng.index(6), &Call::check("a", 200)).await;
    pause(3_000).await;
    (world, limits)
}

/// The distinct usage figures of all rules in all regions, once any partition has healed.
async fn final_usage(world: &World) -> Vec<u64> {
    world.cluster.cut.lock().clear();
    pause(5_000).await;
    let mut usage = Vec::new();
    for process in &world.processes {
        usage.extend(Call::check("a", 0).used(process).await.into_iter().map(|(used, ..)| used));
    }
    usage.dedup();
    usage
}

fn maybe_partition(world: &World, rng: &mut Rng) -> bool {
    let is_cut = rng.one_in(3);
    if is_cut {
        world.cluster.isolate(0);
    }
    is_cut
}

fn with_id(cost: u64) -> Call {
    Call { id: Some(1), ..Call::check("a", cost) }
}

#[test]
fn overlapping_retries_of_a_check_that_waits_for_other_regions_all_pass() {
    sweep(150, async |mut rng| {
        let (world, limits) = partly_used(&mut rng, &["deny", "deny", "deny, lease: never", "allow"]).await;
        let tries: Vec<_> =
            (0..2 + rng.below(2)).map(|_| (rng.index(6), rng.pick(&[0, 0, 5, 50, 150]))).collect();
        let send = async |&(place, at_ms): &(usize, u64)| {
            pause(at_ms).await;
            Some(world.send(place, &with_id(700)).await).filter(|answer| !answer.is_allowed())
        };

        let refusals: Vec<_> =
            join_all(tries.iter().map(send)).await.iter().flatten().map(describe).collect();

        let usage = final_usage(&world).await;
        expect(refusals.is_empty() && usage == [900], (limits, &tries, refusals, usage))
    });
}

#[test]
fn a_reservation_that_several_regions_made_is_settled_once() {
    sweep(150, async |mut rng| {
        let (world, limits) = partly_used(&mut rng, &["allow"]).await;
        let (is_cut, cost, work_ms) =
            (maybe_partition(&world, &mut rng), rng.pick(&[0, 30, 100, 150]), rng.pick(&[0, 50, 2_000]));
        let tries: Vec<_> = (0..2 + rng.below(2))
            .map(|nth| (rng.index(6), rng.pick(&[0, 0, 20]), nth == 0 || !rng.one_in(4)))
            .collect();
        let work = async |&(place, at_ms, settles): &(usize, u64, bool)| {
            pause(at_ms).await;
            let process = &world.processes[place];
            let reservation = with_id(100).reserve(process).await.ok()?.reservation.filter(|_| settles)?;
            pause(work_ms).await;
            process.settle(&reservation, Settlement::new(Some(cost), &[]), None).await.ok()
        };

        let settled = join_all(tries.iter().map(work)).await;

        let usage = final_usage(&world).await;
        expect(usage == [200 + cost], (limits, is_cut, cost, work_ms, &tries, settled, usage))
    });
}

#[test]
fn a_settlement_that_is_repeated_after_a_duplicate_reservation_has_arrived_changes_nothing() {
    sweep(120, async |mut rng| {
        let (world, limits) = partly_used(&mut rng, &["allow"]).await;
        let (places, cost) = ([0; 3].map(|_| rng.index(6)), rng.pick(&[0, 30, 150]));
        let (call, gap_ms) = (with_id(100), rng.below(4) * rng.below(60));
        let reserved = join_all(places[..2].iter().map(|&place| call.reserve(&world.processes[place]))).await;
        let mut settled = Vec::new();

        for (place, nth) in [(places[0], 0), (places[2], rng.index(2))] {
            let id = reserved[nth].as_ref().expect("an answer").reservation.as_ref().expect("admitted");
            settled.push(world.processes[place].settle(id, Settlement::new(Some(cost), &[]), None).await);
            pause(gap_ms).await;
        }

        let usage = final_usage(&world).await;
        expect(usage == [200 + cost], (limits, cost, gap_ms, places, settled, usage))
    });
}

#[test]
fn a_slot_that_several_regions_gave_out_can_be_renewed_at_once() {
    sweep(60, async |mut rng| {
        let world = World::new(3, rng.below(u64::MAX), &rules(&["concurrency: 1, reservation_ttl: 5m"]));
        let (call, first, gap_ms) = (with_id(1), rng.index(3), rng.below(250));
        let processes: Vec<_> =
            (0..2 + rng.index(2)).map(|nth| &world.processes[(first + nth) % 3]).collect();
        pause(2_000).await;
        let reserved = join_all(processes.iter().map(|&process| call.reserve(process))).await;
        let id = reserved[0].as_ref().expect("an answer").reservation.as_ref().expect("admitted");
        pause(gap_ms).await;

        let mut answers = vec![processes[0].renew(id, None).await];
        pause(1_000).await;
        answers.push(processes[0].renew(id, None).await);
        answers.push(processes[0].settle(id, Settlement::new(None, &[]), None).await);

        let usage = final_usage(&world).await;
        expect(
            answers.iter().all(|answer| *answer == Ok(true)) && usage == [0],
            (first, processes.len(), gap_ms, answers, usage),
        )
    });
}

#[test]
fn a_check_that_one_region_refused_and_another_decided_anew_is_answered_and_charged_as_a_whole() {
    sweep(60, async |mut rng| {
        let mut limits = vec!["limit: 1000/day"; 2 + rng.index(2)];
        let small = rng.index(limits.len());
        limits[small] = rng.pick(&["limit: 100/day", "limit: 100/hour, algorithm: fixed_window"]);
        let world = World::new(3, rng.below(u64::MAX), &rules(&limits));
        let first = rng.index(3);
        pause(2_000).await;
        assert!(world.send(first, &Call::check("a", 100)).await.is_allowed());
        assert!(!world.send(first, &with_id(10)).await.is_allowed());
        // The other regions hear from some of its shards later than from others.
        let shards = (0..SHARDS).map(ShardId).filter(|&shard| world.cluster.node_of(shard) == first);
        let stalls = join_all(
            shards.map(|shard| world.cluster.stall(shard, Duration::from_millis(600 * rng.below(2)))),
        );
        let retries = async {
            let mut answers = Vec::new();
            pause(rng.pick(&[0, 300])).await;
            for step in [1 + rng.index(2), 0, 1, 2] {
                let answer = with_id(10).send(&world.processes[3 + (first + step) % 3]).await;
                answers.push(answer.map(|answer| (answer.is_allowed(), answer.degraded)));
                pause(2_000).await;
            }
            answers
        };

        let (_, answers) = join(stalls, retries).await;

        let expected = if answers.contains(&Ok((true, false))) { 110 } else { 100 };
        let usage = final_usage(&world).await;
        let is_decided = answers.iter().all(|answer| matches!(answer, Ok((_, false))));
        expect(is_decided && usage == [expected], (limits, first, answers, usage))
    });
}

#[test]
fn a_settlement_on_both_sides_of_a_partition_counts_once_after_the_reservation_has_expired() {
    sweep(12, async |mut rng| {
        let (world, limits) = partly_used(&mut rng, &["allow, reservation_ttl: 5s"]).await;
        world.cluster.isolate(0);

        for process in &world.processes[..2] {
            let id = with_id(100).reserve(process).await.expect("an answer").reservation.expect("admitted");
            assert_eq!(process.settle(&id, Settlement::new(Some(30), &[]), None).await, Ok(true));
        }
        pause(10_000).await;

        let usage = final_usage(&world).await;
        expect(usage == [230], (limits, usage))
    });
}

#[test]
fn the_refund_of_a_refused_check_credits_nothing_in_another_region() {
    sweep(100, async |mut rng| {
        let (world, limits) = partly_used(&mut rng, &["allow", "deny"]).await;
        let (is_cut, gap_ms) = (maybe_partition(&world, &mut rng), rng.pick(&[0, 20, 500]));
        let (cost, places) = (rng.pick(&[100, 900]), [0; 3].map(|_| rng.index(6)));

        let is_blocked = rng.one_in(3);
        if is_blocked {
            let blocked = "  - { name: admin, when: { path: /admin }, limit: blocked }";
            world.set_rules(&format!("{}{blocked}", world.domain().source));
        }
        let check = if is_blocked { Call { path: Some("/admin"), ..with_id(100) } } else { with_id(900) };

        world.send(places[0], &check).await;
        pause(gap_ms).await;
        for &place in &places[1..] {
            world.send(place, &with_id(cost).recording(Usage::Refund)).await;
        }

        let usage = final_usage(&world).await;
        expect(usage == [200], (limits, is_cut, is_blocked, gap_ms, cost, places, usage))
    });
}

#[test]
fn a_retry_that_gets_another_regions_reply_gives_up_its_claim() {
    sweep(40, async |mut rng| {
        let (regions, cost, algorithm) = (rng.pick(&[2, 3]), rng.pick(&[2, 50]), rng.pick(&ALGORITHMS));
        let strict = format!("limit: {}/day, algorithm: {algorithm}, on_unavailable: deny", 2 * cost);
        let limits = [strict.as_str(), "limit: 9000/day"];
        let world = World::new(regions, rng.below(u64::MAX), &rules(&limits[..=rng.index(2)]));
        let (first, next_cost) = (rng.index(regions), rng.pick(&[1, cost]));
        pause(2_000).await;
        let mut answers = vec![world.send(first, &with_id(cost)).await];
        answers.push(world.send((first + 1) % regions, &with_id(cost)).await);
        // If both regions have admitted it, one has undone that by now.
        pause(300 + rng.below(200)).await;

        answers.push(world.send(first, &Call::check("a", next_cost)).await);

        let described: Vec<_> = answers.iter().map(describe).collect();
        expect(answers.iter().all(|answer| answer.is_allowed()), (regions, strict, next_cost, described))
    });
}
