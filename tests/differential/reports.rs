//! Concurrent usage reports are committed in rounds. A lone or hurried one is not, and checks do not overlook those that wait.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_decide::Usage;
use leasehold_model::ShardId;
use tokio::time::Instant;

use crate::cluster::SHARDS;
use crate::world::{Call, World, pause, rules};
use crate::{expect, simulate, sweep};

const QUOTA: &str = "limit: 1000000/day, algorithm: fixed_window, post_paid: true";

fn report(user: &str, cost: u64) -> Call {
    Call::check(user, cost).recording(Usage::Report)
}

/// Sends two reports a millisecond for 100 users, to `processes` in turn. Returns the longest that one took.
async fn stream(world: &World, processes: &[usize], count: u64, adapt: impl Fn(Call) -> Call) -> Duration {
    let send = async |(nth, &process): (u64, &usize)| {
        pause(nth / 2).await;
        let sent = Instant::now();
        assert!(!world.send(process, &adapt(report(&format!("u{}", nth % 100), 3))).await.degraded);
        sent.elapsed()
    };
    join_all((0..count).zip(processes.iter().cycle()).map(send)).await.into_iter().max().unwrap_or_default()
}

#[test]
fn a_stream_of_reports_takes_forty_entries_a_second_on_each_shard() {
    for processes in [&[0][..], &[3, 4, 5]] {
        simulate(async {
            let world = World::new(1, 1, &rules(&[QUOTA]));

            let slowest = stream(&world, processes, 2_000, |call| call).await;

            let entries = world.cluster.entries.load(Relaxed);
            assert!(entries <= 45 * 16 && slowest.as_millis() <= 35, "{entries} entries, {slowest:?}");
            assert_eq!(world.remaining("u7").await, [1_000_000 - 20 * 3]);
        });
    }
}

#[test]
fn hurried_reports_and_those_of_one_worker_wait_for_no_round() {
    simulate(async {
        let world = World::new(1, 1, &rules(&[QUOTA]));
        assert!(stream(&world, &[0, 3], 500, Call::hurried).await.as_millis() <= 8);

        let started = Instant::now();
        for _ in 0..100 {
            world.send(0, &report("a", 1)).await;
        }
        assert!(started.elapsed().as_millis() <= 500, "{:?}", started.elapsed());
    });
}

#[test]
fn a_report_that_waits_for_its_round_refuses_the_next_request() {
    sweep(60, async |mut rng| {
        let option = rng.pick(&["", "", ", lease: never", ", on_unavailable: deny"]);
        let world = World::new(1, rng.below(u64::MAX), &rules(&[&format!("{QUOTA}{option}")]));
        let (place, cost, at_ms) = (rng.index(6), rng.pick(&[0, 1]), 300 + rng.below(25));
        let (usage, next) = (report("a", rng.pick(&[5, 1_000_000])), Call::check("a", cost));
        let (next, next_place) = (if rng.one_in(2) { next.hurried() } else { next }, rng.index(6));
        // These get the shard a standing lease, under which it answers from memory.
        let earlier_checks = join_all((0..5).map(async |nth| {
            pause(60 * nth).await;
            world.send(place, &Call::check("a", 1)).await
        }));

        // Envoy does not wait for its report before it passes on the client's next request.
        let (_, _, _, answer) = tokio::join!(
            stream(&world, std::slice::from_ref(&place), 800, |call| call),
            earlier_checks,
            async {
                pause(at_ms).await;
                world.send(place, &usage).await
            },
            async {
                // The report can wait 10 ms for its message to the leader.
                pause(at_ms + 11).await;
                world.send(next_place, &next).await
            }
        );

        let is_right = !answer.degraded && answer.is_allowed() == (usage.cost == 5);
        expect(is_right, (option, place, next_place, at_ms, usage.cost, &next, answer.verdict))
    });
}

#[test]
fn a_report_that_waits_for_its_round_does_not_refuse_the_retry_of_an_admitted_request() {
    sweep(30, async |mut rng| {
        let world = World::new(1, rng.below(u64::MAX), &rules(&[QUOTA]));
        let (place, at_ms) = (rng.index(3), 300 + rng.below(25));
        let check = Call { id: Some(1), ..Call::check("a", 1) };
        assert!(world.send(place, &check).await.is_allowed());
        world.cluster.commit_ms.store(12, Relaxed);

        let (_, _, retry) = tokio::join!(
            stream(&world, std::slice::from_ref(&place), 800, |call| call),
            async {
                pause(at_ms).await;
                world.send(place, &report("a", 1_000_000)).await
            },
            async {
                pause(at_ms + 11).await;
                world.send(place, &check.hurried()).await
            }
        );

        expect(retry.is_allowed() && !retry.degraded, (place, at_ms, retry.verdict))
    });
}

#[test]
fn each_report_of_a_stream_counts_once_under_every_rule_through_a_crash() {
    sweep(16, async |mut rng| {
        let others = [
            "limit: 5000/day, algorithm: sliding_log, lease: never",
            "limit: 9000/day, algorithm: sliding_counter, on_unavailable: deny",
        ];
        let fields = [&[QUOTA], &others[..rng.index(3)]].concat();
        let world = World::new(rng.pick(&[1, 1, 3]), rng.below(u64::MAX), &rules(&fields));
        world.cluster.commit_ms.store(rng.pick(&[1, 12]), Relaxed);
        let (crash_ms, has_ids, next_id) = (rng.below(300), rng.one_in(2), AtomicU64::new(0));
        let with_id = |call| Call { id: has_ids.then(|| next_id.fetch_add(1, Relaxed)), ..call };
        pause(2_000).await;

        tokio::join!(stream(&world, &[0, 4], 600, with_id), async {
            pause(crash_ms).await;
            world.cluster.crash(ShardId(u32::try_from(rng.below(SHARDS.into())).expect("small")));
        });

        pause(3_000).await;
        for user in 0..100 {
            let used = Call::check(&format!("u{user}"), 0).used(&world.processes[1]).await;
            expect(used.iter().all(|&(used, ..)| used == 6 * 3), (&fields, has_ids, crash_ms, user, &used))?;
        }
        Ok(())
    });
}
