//! Refunds that overtake their charge on its way to another region or its owner, or whose check was refused.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::{join, join_all};
use leasehold_decide::{CheckError, Hits, Usage};

use crate::quotas::everywhere;
use crate::ratelimit::file;
use crate::world::{Call, World, pause, rules};
use crate::{ALGORITHMS, expect, simulate, sweep};

async fn record(world: &World, region: usize, usage: Usage, cost: u64) {
    world.send(region, &Call::check("a", cost).recording(usage)).await;
    pause(2).await;
}

#[test]
fn a_refund_counts_although_a_later_one_has_credited_its_charge() {
    for algorithm in ALGORITHMS {
        simulate(async {
            let rule = format!("limit: 100/year, algorithm: {algorithm}, on_unavailable: allow");
            let world = World::new(3, 1, &rules(&[&rule]));
            record(&world, 0, Usage::Report, 20).await;
            pause(2_000).await;
            world.cluster.cut.lock().extend([(0, 1), (0, 2)]);
            record(&world, 0, Usage::Refund, 20).await;
            record(&world, 0, Usage::Report, 15).await;
            record(&world, 1, Usage::Refund, 15).await;
            pause(500).await;
            record(&world, 0, Usage::Report, 3).await;
            world.cluster.cut.lock().clear();
            pause(3_000).await;
            assert_eq!(world.remaining("a").await, [97], "{algorithm}");
        });
    }
}

#[test]
fn a_refund_does_not_overtake_its_report_in_an_outage() {
    sweep(40, async |mut rng| {
        let rule = "limit: 100/year, post_paid: true, on_unavailable: best_effort";
        let world = World::new(1, rng.below(u64::MAX), &rules(&[rule]));
        let owner = world.cluster.node_of(world.shard("a"));
        let node = (owner + 1) % 3;
        world.cluster.cut.lock().extend([(node, owner), (owner, node)]);
        let (process, has_ids) = (node + rng.pick(&[0, 3]), rng.one_in(2));
        for (id, usage, cost) in [(1, Usage::Report, 3), (2, Usage::Report, 5), (3, Usage::Refund, 7)] {
            let call = Call { id: has_ids.then_some(id), ..Call::check("a", cost).recording(usage) };
            world.send(process, &call.hurried()).await;
            pause(rng.below(200)).await;
        }
        world.cluster.cut.lock().clear();
        pause(5_000).await;

        let remaining = world.remaining("a").await;
        expect(remaining == [99], (remaining, process, has_ids))
    });
}

/// Delays the owners for `ms`, in one of four ways.
async fn delay_owners(world: &World, way: u64, ms: u64) {
    let cluster = &world.cluster;
    match way {
        0 => world.listeners.iter().for_each(|listener| listener.set_frozen(true)),
        1 => cluster.cut.lock().extend([(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)]),
        2 => cluster.commit_ms.store(ms, Relaxed),
        _ => return cluster.hand_over(Duration::from_millis(ms)).await,
    }
    pause(ms).await;
    world.listeners.iter().for_each(|listener| listener.set_frozen(false));
    cluster.cut.lock().clear();
    cluster.commit_ms.store(1, Relaxed);
}

#[test]
fn no_refund_or_reset_overtakes_a_check_that_has_failed_open() {
    sweep(200, async |mut rng| {
        let quota = "limit: 9/day, algorithm: fixed_window";
        let text = match rng.index(4) {
            0 => file(9, "day"),
            count => rules(&[quota; 3][..count]),
        };
        let world = World::with_all_addresses(rng.below(u64::MAX), &text);
        let (process, way, ms) = (rng.index(6), rng.below(4), rng.pick(&[25, 40, 90]));
        let (credit, expected) = rng.pick(&[("negative hits", 1), ("refund", 1), ("reset", 0)]);
        pause(500).await;
        if rng.one_in(2) {
            // A sidecar opens its direct streams.
            let others: Vec<_> = (0..200).map(|user| Call::check(&user.to_string(), 1)).collect();
            join_all(others.iter().map(|call| world.send(process, call))).await;
            pause(500).await;
        }
        let calls = async {
            pause(3).await;
            assert!(world.send(process, &Call::check("a", 4).hurried()).await.is_allowed());
            pause(rng.below(2) * rng.below(ms)).await;
            let refund = Call::check("a", 3);
            match credit {
                "negative hits" => {
                    drop(world.send(process, &Call { hits: &[Hits::Negative], ..refund.hurried() }).await)
                }
                "refund" => drop(world.send(process, &refund.recording(Usage::Refund)).await),
                _ => drop(refund.reset(&world.processes[process]).await),
            }
        };

        join(delay_owners(&world, way, ms), calls).await;

        pause(2_000).await;
        let usage = Call::check("a", 0).used(&world.processes[0]).await;
        expect(usage.iter().all(|&(used, ..)| used == expected), (usage, process, way, ms, credit, text))
    });
}

#[test]
fn a_sidecar_drops_a_refund_without_an_id_that_times_out_behind_a_late_check() {
    simulate(async {
        let world = World::new(1, 1, &rules(&["limit: 9/day, algorithm: fixed_window"]));
        pause(500).await;
        let calls = async {
            world.send(0, &Call::check("a", 4).hurried()).await;
            Call::check("a", 3).recording(Usage::Refund).hurried().send(&world.processes[0]).await
        };

        let ((), refunded) = join(delay_owners(&world, 0, 90), calls).await;

        assert!(refunded.is_err(), "{refunded:?}");
        assert_eq!(world.remaining("a").await, [5]);
    });
}

#[test]
fn a_refund_of_one_rule_goes_to_the_region_that_refused_its_check() {
    let others = ["limit: 1000/day, lease: never, shard_with: r0", "concurrency: 5, on_unavailable: deny"];
    for (other, process) in others.into_iter().flat_map(|other| (0..6).map(move |process| (other, process))) {
        simulate(async {
            let world = World::new(3, 1, &rules(&["limit: 100/day, algorithm: fixed_window", other]));
            assert!(world.send(process, &Call::check("a", 90)).await.is_allowed());
            pause(1_000).await;
            let check = Call { id: Some(1), ..Call::check("a", 20) };
            assert!(!world.send(process, &check).await.is_allowed());

            world.send(process, &Call { usage: Some((Usage::Refund, Some("r0"))), ..check }).await;

            assert!(!world.send(process, &Call::check("a", 20)).await.is_allowed(), "{other} at {process}");
            assert_eq!(world.remaining("a").await, [10], "{other} at {process}");
        });
    }
}

#[test]
fn the_refund_of_a_refused_check_is_remembered_under_its_id() {
    for before_refund_ms in [1_000, 50_000] {
        everywhere(&["limit: 100/year", "limit: 200/year"], async |world| {
            let refused = Call { id: Some(1), ..Call::check("a", 20) };
            let refund = |rule| Call { usage: Some((Usage::Refund, Some(rule))), ..refused.clone() };
            for (call, is_allowed, pause_ms) in [
                (Call::check("a", 90), Ok(true), 1_000),
                (refused.clone(), Ok(false), before_refund_ms),
                (refund("r0"), Ok(true), 20_000),
                // After the longer pause, the check's reply has expired.
                (refund("r0"), Ok(true), 1_000),
                (refund("r1"), Err(CheckError::RequestIdReused), 1_000),
            ] {
                for answer in [call.send(&world.oracle).await, call.send(&world.processes[0]).await] {
                    assert_eq!(answer.map(|answer| answer.is_allowed()), is_allowed, "{call:?}");
                }
                pause(pause_ms).await;
                for usage in [refused.used(&world.oracle).await, refused.used(&world.processes[1]).await] {
                    assert_eq!([usage[0].0, usage[1].0], [90; 2], "{call:?}");
                }
            }
        });
    }
}

#[test]
fn negative_hits_that_fail_in_an_outage_credit_nothing_later() {
    sweep(80, async |mut rng| {
        let quota = "limit: 10/day, algorithm: fixed_window";
        // Under a post-paid rule the hits are reports, which outlast the outage too.
        let texts = [
            file(10, "day"),
            format!("on_unavailable: deny\n{}", file(10, "day")),
            rules(&[&format!("{quota}, on_unavailable: deny")]),
            rules(&[&format!("{quota}, on_unavailable: deny, post_paid: true")]),
        ];
        let text = &texts[rng.index(texts.len())];
        let world = World::new(1, rng.below(u64::MAX), text);
        let (process, way, is_one_call) = (rng.index(6), rng.below(2), rng.one_in(2));
        let hits = |hits, cost| Call { hits, ..Call::check("a", cost).hurried() };
        pause(500).await;
        world.send(process, &Call::check("a", 8)).await;
        let calls = async {
            // These open the circuit breaker.
            for _ in 0..10 {
                pause(100).await;
                world.send(process, &hits(&[], 0)).await;
            }
            for _ in 0..4 {
                if is_one_call {
                    let both = hits(&[Hits::OfDescriptor, Hits::Negative], 2);
                    world.send(process, &Call { second: Some(("a", 2)), ..both }).await;
                } else {
                    world.send(process, &hits(&[Hits::OfDescriptor], 2)).await;
                    world.send(process, &hits(&[Hits::Negative], 2)).await;
                }
            }
        };

        join(delay_owners(&world, way, 4_000), calls).await;

        pause(12_000).await;
        let remaining = world.remaining("a").await;
        expect(remaining == [2], (remaining, process, way, is_one_call, text))
    });
}
