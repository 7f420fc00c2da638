//! One caller sends many requests at once, which its own limit refuses. A limit that it shares has room for all that pass.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_decide::Usage;
use leasehold_limit::RetryAfter;
use leasehold_model::Nanos;

use crate::world::{Call, World, pause, rules};
use crate::{ALGORITHMS, Rng, expect, sweep, sweep_with};

/// What the caller's own limit admits of a burst.
const OWN_ROOM: u64 = 5;
const COLLEAGUES: u64 = 6;

#[test]
fn repeated_bursts_take_nothing_from_a_slower_shared_limit() {
    sweep(30, async |mut rng| {
        let cost = rng.pick(&[1, 100]);
        let own = format!("limit: {}/s", OWN_ROOM * cost);
        let shared = shared_limit(60 * cost, &["min", "hour", "day"], &mut rng);
        let world = start(&own, &shared, &mut rng);
        for nth in 0..3 {
            burst(&world, cost, &mut rng).await.map_err(|seen| format!("{shared}, burst {nth}: {seen}"))?;
            pause(4_000).await;
        }
        Ok(())
    });
}

#[test]
fn a_burst_at_the_end_of_a_large_quota_takes_nothing_from_a_small_shared_limit() {
    sweep_with(40, &[112, 312], async |mut rng| {
        let (cost, option) =
            (rng.pick(&[1, 100]), rng.pick(&["", "post_paid: true", "algorithm: fixed_window"]));
        let own = format!("limit: 5000/day, {option}");
        let shared = shared_limit(30 * cost, &["s", "min"], &mut rng);
        let world = start(&own, &shared, &mut rng);
        use_up(&world, "r0", 5_000 - OWN_ROOM * cost).await;
        burst(&world, cost, &mut rng).await.map_err(|seen| format!("{own}; {shared}: {seen}"))
    });
}

#[test]
fn a_burst_leaves_others_the_end_of_a_large_shared_quota() {
    sweep(20, async |mut rng| {
        let shared = shared_limit(10_000, &["day"], &mut rng);
        let world = start(&format!("limit: {OWN_ROOM}/{}", rng.pick(&["s", "min"])), &shared, &mut rng);
        use_up(&world, "all", 10_000 - 30).await;
        burst(&world, 1, &mut rng).await.map_err(|seen| format!("{shared}: {seen}"))
    });
}

#[test]
fn a_burst_into_a_long_queue_takes_nothing_from_a_shared_limit() {
    sweep(20, async |mut rng| {
        let shared = shared_limit(30, &["s", "min"], &mut rng);
        let world = start("limit: 100/day, algorithm: shaper, queue: 99", &shared, &mut rng);
        use_up(&world, "r0", 100 - OWN_ROOM).await;
        burst(&world, 1, &mut rng).await.map_err(|seen| format!("{shared}: {seen}"))
    });
}

#[test]
fn a_burst_over_many_paths_takes_nothing_from_a_shared_limit() {
    sweep(20, async |mut rng| {
        let own = rng.pick(&["limit: 5/s", "limit: 5/min, algorithm: shaper, queue: 4"]);
        let shared = shared_limit(40, &["min"], &mut rng);
        let world = start(
            own,
            &format!("{shared} }}\n  - {{ name: path, per: [user, path], limit: 1000/min"),
            &mut rng,
        );
        burst(&world, 1, &mut rng).await.map_err(|seen| format!("{own}; {shared}: {seen}"))
    });
}

#[test]
fn bursts_that_a_shared_limit_refuses_take_no_turns_of_their_shapers() {
    sweep(12, async |mut rng| {
        let world = start("limit: 10/hour, algorithm: shaper, queue: 5", "limit: 20/min", &mut rng);
        let calls: Vec<_> = (0..8).map(|user| Call::check(&user.to_string(), 1)).collect();
        let place = rng.index(world.processes.len());

        let answers = join_all(calls.iter().cycle().take(40).map(|call| world.send(place, call))).await;

        let usage = join_all(calls.iter().map(|call| call.used(&world.processes[0]))).await;
        let turns: u64 = usage.iter().map(|rules| rules[0].0).sum();
        let admitted = answers.iter().filter(|answer| answer.is_allowed()).count();
        expect((admitted, turns) == (20, 20), (admitted, turns))
    });
}

#[test]
fn a_burst_fills_a_shaper_that_has_a_little_less_room_than_the_limit_beside_it() {
    sweep(120, async |mut rng| {
        let bucket = format!("limit: {}/day", rng.pick(&[11, 12, 15, 25]));
        let limits = rules(&[&bucket, "limit: 24/day, algorithm: shaper, queue: 9"]);
        let (world, call) = (World::new(1, rng.below(u64::MAX), &limits), Call::check("a", 1).hurried());
        world.cluster.commit_ms.store(rng.pick(&[1, 2, 3, 4]), Relaxed);
        let places = rng.pick(&[&[0][..], &[3], &[0, 1], &[3, 4, 5]]);
        let callers: Vec<_> = places.iter().cycle().take(40).map(|&place| (rng.below(3), place)).collect();

        let burst = join_all(callers.into_iter().map(async |(at_ms, place)| {
            pause(at_ms).await;
            world.send(place, &call).await
        }));
        // The first requests are held up between the two limits.
        tokio::join!(burst, world.cluster.hand_over(Duration::from_millis(rng.pick(&[4, 8, 16]))));

        pause(2_000).await;
        let used: Vec<_> = call.used(&world.processes[0]).await.iter().map(|rule| rule.0).collect();
        expect(used == [10, 10], (used, bucket, places))
    });
}

#[test]
fn a_shaper_beside_the_callers_limit_lets_no_burst_through_to_a_shared_one() {
    sweep(24, async |mut rng| {
        let shaper = "per: [user], limit: 100/s, algorithm: shaper, shard_with: r0";
        let (option, shared) = match rng.below(3) {
            0 => ("queue: 50", shared_limit(40, &["day"], &mut rng)),
            1 => ("queue: 2, shadow: true", shared_limit(40, &["day"], &mut rng)),
            _ => ("queue: 50, shadow: true", "limit: 30/min, algorithm: shaper, queue: 20".to_owned()),
        };
        let others = format!("{shared} }}\n  - {{ name: shaper, {shaper}, {option}");
        let world = start("limit: 5/s, algorithm: sliding_log", &others, &mut rng);
        burst(&world, 1, &mut rng).await.map_err(|seen| format!("{others}: {seen}"))
    });
}

/// Some callers' counters are on the shard of one shared limit.
#[test]
fn callers_take_two_shared_limits_in_the_same_order() {
    sweep(24, async |mut rng| {
        let limit = |tokens| format!("limit: {tokens}/month, algorithm: fixed_window, lease: never");
        let world =
            start(&limit(15), &format!("{} }}\n  - {{ name: less, {}", limit(20), limit(18)), &mut rng);
        let calls: Vec<_> = (0..8).map(|user| Call::check(&user.to_string(), 1)).collect();

        let answers = join_all((0..96).map(|nth| world.send(3 + nth % 3, &calls[nth % 8]))).await;

        let admitted = answers.iter().filter(|answer| answer.is_allowed()).count();
        expect(admitted == 18, admitted)
    });
}

#[test]
fn a_burst_of_reservations_gets_what_its_smallest_limit_has() {
    sweep(60, async |mut rng| {
        let slots = rng.pick(&["concurrency: 9, reservation_ttl: 1h", "concurrency: 9", "limit: 9/min"]);
        let small = format!("limit: 6/day, algorithm: {}", rng.pick(&ALGORITHMS));
        let (world, call) =
            (World::new(1, rng.below(u64::MAX), &rules(&[slots, &small])), Call::check("a", 1));
        world.cluster.commit_ms.store(rng.pick(&[1, 2]), Relaxed);
        let callers: Vec<_> = (0..20).map(|_| (rng.below(6), &world.processes[3 + rng.index(3)])).collect();

        let reserved = join_all(callers.into_iter().map(async |(at_ms, process)| {
            pause(at_ms).await;
            call.reserve(process).await.expect("an answer")
        }))
        .await;

        let admitted = reserved.iter().filter(|reserved| reserved.answer.is_allowed()).count();
        expect(admitted == 6, (admitted, slots, small))
    });
}

#[test]
fn a_reservation_that_its_own_limit_refuses_takes_nothing_from_a_fast_shared_one() {
    sweep(24, async |mut rng| {
        let world = start("limit: 900/day", "limit: 1000/s, lease: never, reservation_ttl: 1h", &mut rng);
        world.cluster.commit_ms.store(200, Relaxed);
        use_up(&world, "r0", 900).await;
        let (large, colleague) = (Call::check("a", 900), Call::check("b", 900));

        let (refused, other) = tokio::join!(large.reserve(&world.processes[3]), async {
            pause(50).await;
            world.send(4, &colleague).await
        });

        let verdicts = [refused.expect("an answer").answer.is_allowed(), other.is_allowed()];
        expect(verdicts == [false, true], verdicts)
    });
}

#[test]
fn a_burst_of_reservations_that_a_limit_of_one_refuses_starts_no_lockout() {
    sweep(24, async |mut rng| {
        let world = start("limit: 2/s, burst: 1", "limit: 3/min, block_for: 10m", &mut rng);
        let call = Call::check("a", 1);

        let reserved = join_all((0..10).map(|nth| call.reserve(&world.processes[3 + nth % 3]))).await;

        let waits = reserved.into_iter().map(|reserved| reserved.expect("an answer").answer.retry_after());
        let longest = waits.max().flatten();
        expect(longest <= Some(RetryAfter::In(Nanos::from_secs(1))), longest)
    });
}

fn shared_limit(tokens: u64, periods: &[&str], rng: &mut Rng) -> String {
    let option = rng.pick(&["", "", "block_for: 5m", "lease: never"]);
    format!("limit: {tokens}/{}, algorithm: {}, {option}", rng.pick(periods), rng.pick(&ALGORITHMS))
}

fn start(own: &str, shared: &str, rng: &mut Rng) -> World {
    let world =
        World::new(1, rng.below(u64::MAX), &format!("{}  - {{ name: all, {shared} }}", rules(&[own])));
    world.cluster.commit_ms.store(rng.pick(&[1, 2]), Relaxed);
    world
}

async fn use_up(world: &World, rule: &'static str, tokens: u64) {
    world.send(0, &Call { usage: Some((Usage::Report, Some(rule))), ..Call::check("a", tokens) }).await;
    pause(1_000).await;
}

/// Sends a burst, each request with another path, beside the colleagues' single requests.
async fn burst(world: &World, cost: u64, rng: &mut Rng) -> Result<(), String> {
    let (places, is_hurried) = (rng.pick(&[&[0][..], &[3, 4, 5], &[0, 1]]), rng.one_in(2));
    let first_id = (!is_hurried && rng.one_in(3)).then(|| rng.below(1 << 60));
    let send = async |at_ms, place, call: Call| {
        pause(at_ms).await;
        u64::from(world.send(place, &if is_hurried { call.hurried() } else { call }).await.is_allowed())
    };
    let own = (0..90_u64).zip(places.iter().cycle()).map(|(nth, &place)| {
        let path = Some(&*nth.to_string().leak());
        send(0, place, Call { path, id: first_id.map(|first| first + nth), ..Call::check("a", cost) })
    });
    let others = (0..COLLEAGUES).map(|nth| send(nth, 2, Call::check(&nth.to_string(), cost)));

    let (own, others) = tokio::join!(join_all(own), join_all(others));

    let admitted = [own, others].map(|answers| answers.iter().sum::<u64>());
    expect(admitted == [OWN_ROOM, COLLEAGUES], (admitted, places, is_hurried, first_id.is_some()))
}
