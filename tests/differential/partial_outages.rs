//! While some shards are unreachable, the limits on the others stay exact, for every kind of request.

use std::time::Duration;

use leasehold_decide::{Decider as _, Hits, Settlement, Usage};
use leasehold_limit::check::Answer;
use leasehold_model::ShardId;
use tokio::time::Instant;

use crate::cluster::SHARDS;
use crate::spaced::describe;
use crate::world::{Call, World, pause, rules};
use crate::{Rng, expect, ratelimit, sweep};

/// Cuts the first node off from the second, and waits for the circuit breakers of a process at the first.
async fn cut_off(world: &World, process: usize, user: &str) {
    world.cluster.cut.lock().extend([(0, 1), (1, 0)]);
    world.send(process, &Call::check(user, 0).hurried()).await;
    pause(4_000).await;
}

async fn heal(world: &World) {
    world.cluster.cut.lock().clear();
    pause(3_000).await;
}

/// Up to three rules, a process at the first node, and a user whose first limit, of ten, stays reachable from there.
fn setup(rng: &mut Rng, first: &str) -> (World, usize, String) {
    let others =
        ["limit: 50/day", "limit: 50/day, shadow: true", "limit: 50/day, on_unavailable: best_effort"];
    let fields = [first, rng.pick(&others), rng.pick(&others)];
    let world = World::new(1, rng.below(u64::MAX), &rules(&fields[..2 + rng.index(2)]));
    let user =
        (0..99).map(|nth| format!("u{nth}")).find(|user| world.cluster.node_of(world.shard(user)) != 1);
    (world, rng.pick(&[0, 3]), user.expect("two thirds of the shards are elsewhere"))
}

async fn send(world: &World, process: usize, call: &Call, reserves: bool) -> Result<Answer, String> {
    let process = &world.processes[process];
    let answer = if reserves {
        call.reserve(process).await.map(|reserved| reserved.answer)
    } else {
        call.send(process).await
    };
    answer.map_err(|error| format!("{call:?}: {error}"))
}

#[test]
fn requests_with_ids_are_charged_once_before_during_and_after_the_outage() {
    sweep(150, async |mut rng| {
        let first = rng.pick(&[
            "limit: 10/day",
            "limit: 10/day, on_unavailable: deny",
            "limit: 10/day, block_for: 1h",
            "concurrency: 10",
        ]);
        let (world, process, user) = setup(&mut rng, first);
        let (reserves, timeout_ms) =
            (first.starts_with("concurrency") || rng.one_in(3), rng.pick(&[50, 500]));
        let admitted = async |count| {
            let mut admitted = Vec::new();
            for id in 0..count {
                let call = Call { id: Some(id), ..Call::check(&user, 1) };
                let call = Call { timeout: Some(Duration::from_millis(timeout_ms)), ..call };
                admitted.extend(send(&world, process, &call, reserves).await?.is_allowed().then_some(id));
            }
            Ok::<_, String>(admitted)
        };

        admitted(rng.pick(&[0, 3])).await?;
        cut_off(&world, process, &user).await;
        let during = [admitted(14).await?, admitted(14).await?];
        heal(&world).await;
        let after = admitted(14).await?;

        pause(1_000).await;
        let used = Call::check(&user, 0).used(&world.processes[2]).await;
        let is_exact = during.iter().chain([&after]).all(|ids| ids.iter().copied().eq(0..10));
        expect(
            is_exact && used.iter().all(|&(used, ..)| used == 10),
            (first, reserves, timeout_ms, during, after, used),
        )
    });
}

#[test]
fn a_refused_descriptor_of_a_ratelimit_file_does_not_fail_open_with_another() {
    sweep(150, async |mut rng| {
        let (n, timeout_ms) = (rng.pick(&[100, 60_000]), rng.pick(&[20, 250]));
        let world = World::new(1, rng.below(u64::MAX), &ratelimit::file(n, "minute"));
        let (process, id) = (rng.pick(&[0, 3]), rng.pick(&[None, None, Some(1)]));
        let alone = Call { timeout: Some(Duration::from_millis(timeout_ms)), ..Call::check("b", 1) };
        world.send(2, &Call::check("b", 10)).await;
        world.cluster.cut.lock().extend([(0, 1), (1, 0)]);

        let both = world.send(process, &Call { id, second: Some(("a", 1)), ..alone.clone() }).await;

        let alone = world.send(process, &alone).await;
        expect(both.verdict == alone.verdict, (n, timeout_ms, process, id, describe(&both)))
    });
}

#[test]
fn a_used_up_limit_refuses_from_the_start_of_the_outage() {
    sweep(400, async |mut rng| {
        let first = rng.pick(&[
            "limit: 10/day",
            "limit: 100/day",
            "limit: 100/day, lease: never",
            "limit: 100/day, block_for: 1h",
        ]);
        let (world, process, user) = setup(&mut rng, first);
        let (id, timeout_ms) = (rng.pick(&[None, Some(1)]), rng.pick(&[20, 250]));
        let timeout = Some(Duration::from_millis(timeout_ms));
        let call = Call { id, timeout, ..Call::check(&user, rng.pick(&[0, 1])) };
        world.send(2, &Call { usage: Some((Usage::Report, Some("r0"))), ..Call::check(&user, 100) }).await;
        if rng.one_in(2) {
            world.send(process, &Call::check(&user, 1)).await;
        }
        pause(100).await;
        world.cluster.cut.lock().extend([(0, 1), (1, 0)]);

        let answer = world.send(process, &call).await;

        expect(!answer.is_allowed(), (first, timeout_ms, process, id, call.cost, describe(&answer)))
    });
}

#[test]
fn usage_that_envoy_sends_beside_a_check_outlasts_the_outage() {
    sweep(100, async |mut rng| {
        let fields = ["limit: 1000/day, algorithm: fixed_window, post_paid: true", "limit: 1000/min"];
        let world = World::new(1, rng.below(u64::MAX), &rules(&fields));
        let (process, is_known, timeout_ms) = (rng.pick(&[0, 3]), rng.one_in(2), rng.pick(&[20, 250]));
        world.cluster.cut.lock().extend([(0, 1), (1, 0)]);
        if is_known {
            cut_off(&world, process, "a").await;
        }

        let timeout = Some(Duration::from_millis(timeout_ms));
        world.send(process, &Call { hits: &[Hits::OfDescriptor], timeout, ..Call::check("a", 300) }).await;
        pause(2_000).await;
        heal(&world).await;

        let used = Call::check("a", 0).used(&world.processes[2]).await[0].0;
        expect(used == 300, (process, is_known, timeout_ms, world.cluster.node_of(world.shard("a")), used))
    });
}

#[test]
fn a_refund_waits_for_the_usage_that_envoy_sent_beside_a_check() {
    sweep(60, async |mut rng| {
        let fields = ["limit: 1000/day, algorithm: fixed_window, post_paid: true", "limit: 1000/min"];
        let (world, node) = (World::new(1, rng.below(u64::MAX), &rules(&fields)), 3);
        world.cluster.cut.lock().extend([(0, 1), (1, 0)]);

        world.send(node, &Call { hits: &[Hits::OfDescriptor], ..Call::check("a", 300).hurried() }).await;
        pause(rng.below(300)).await;
        let refund = Call { usage: Some((Usage::Refund, Some("r0"))), ..Call::check("a", 300).hurried() };
        drop(refund.send(&world.processes[node]).await);
        pause(2_000).await;
        heal(&world).await;

        let used = Call::check("a", 0).used(&world.processes[2]).await[0].0;
        expect(used == 0, (world.cluster.node_of(world.shard("a")), used))
    });
}

#[test]
fn the_retry_of_a_check_that_took_the_last_token_is_not_refused() {
    sweep(60, async |mut rng| {
        let (world, process, user) = setup(&mut rng, "limit: 100/day");
        let timeout = Some(Duration::from_millis(rng.pick(&[20, 250])));
        let call = Call { id: Some(1), timeout, ..Call::check(&user, 1) };
        world.send(2, &Call { usage: Some((Usage::Report, Some("r0"))), ..Call::check(&user, 99) }).await;
        world.send(process, &call).await;
        pause(100).await;
        world.cluster.cut.lock().extend([(0, 1), (1, 0)]);

        let answer = world.send(process, &call).await;

        expect(answer.is_allowed(), (timeout, process, describe(&answer)))
    });
}

#[test]
fn callers_stop_waiting_for_the_unreachable_shards_even_if_they_are_refused() {
    sweep(60, async |mut rng| {
        let (world, process, user) = setup(&mut rng, "limit: 1000/day, lease: never");
        let (has_ids, used) = (rng.one_in(2), rng.pick(&[1, 1_000]));
        world.send(2, &Call { usage: Some((Usage::Report, Some("r0"))), ..Call::check(&user, used) }).await;
        world.cluster.cut.lock().extend([(0, 1), (1, 0)]);
        let (timeout, mut slow) = (Some(Duration::from_millis(500)), Vec::new());

        for id in 0..100 {
            let started = Instant::now();
            world.send(process, &Call { id: has_ids.then_some(id), timeout, ..Call::check(&user, 1) }).await;
            slow.extend((started.elapsed() > Duration::from_millis(20)).then_some(id));
            pause(100).await;
        }

        // It takes two requests to open the circuit breaker, and one to find each shard that registers no ids.
        let unreachable = (0..SHARDS).filter(|&shard| world.cluster.node_of(ShardId(shard)) == 1).count();
        expect(slow.len() <= 2 + unreachable, (has_ids, used, process, slow))
    });
}

#[test]
fn a_reservation_is_cancelled_by_the_answer_to_a_retry_that_failed_closed() {
    sweep(60, async |mut rng| {
        let fields = [rng.pick(&["limit: 10/day", "concurrency: 3"]), "limit: 50/day, on_unavailable: deny"];
        let (world, place) = (World::new(1, rng.below(u64::MAX), &rules(&fields)), rng.pick(&[0, 3]));
        let (call, process) = (Call { id: Some(1), ..Call::check("a", 5) }, &world.processes[place]);
        call.reserve(process).await.expect("an answer");
        cut_off(&world, place, "a").await;
        let reservation = call.reserve(process).await.expect("an answer").reservation.expect("it is charged");
        heal(&world).await;

        process.settle(&reservation, Settlement::new(Some(0), &[]), None).await.expect("an answer");

        let used = Call::check("a", 0).used(process).await;
        expect(used.iter().all(|&(used, ..)| used == 0), (fields, used))
    });
}
