//! Rules that users write, with their right answers, in three regions unless a test says otherwise.

use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::join_all;
use leasehold_decide::Usage;
use leasehold_limit::check::Source;
use leasehold_limit::{Algorithm, Limit, RetryAfter, Window};
use leasehold_model::Nanos;

use crate::simulate;
use crate::world::{Call, World, pause, rules};

const MONTHLY: &str = "limit: 1000/month, algorithm: fixed_window";

/// Runs a test under rules that fail open and rules that fail closed, with several placements of the keys.
fn in_regions(fields: &[&str], test: impl AsyncFn(&World)) {
    for (seed, mode) in (0..6).zip(["allow", "deny"].iter().cycle()) {
        simulate(async {
            test(&World::new(3, seed, &format!("on_unavailable: {mode}\n{}", rules(fields)))).await
        });
    }
}

/// How many of these calls pass at the first sidecar, `gap_ms` apart.
async fn passed(world: &World, gap_ms: u64, calls: impl IntoIterator<Item = Call>) -> usize {
    let mut passed = 0;
    for call in calls {
        let answer = world.send(0, &call).await;
        assert!(!answer.degraded, "{call:?}");
        passed += usize::from(answer.is_allowed());
        pause(gap_ms).await;
    }
    passed
}

fn costs<const N: usize>(costs: [u64; N]) -> [Call; N] {
    costs.map(|cost| Call::check("a", cost))
}

#[test]
fn every_login_within_the_limit_passes_in_20_ms() {
    in_regions(&["limit: 5/min, algorithm: sliding_log"], async |world| {
        assert_eq!(
            passed(world, 1, (0..90).map(|user| Call::check(&user.to_string(), 1).hurried())).await,
            90
        );
        for _ in 0..2 {
            assert_eq!(passed(world, 5_000, costs([1; 5]).map(Call::hurried)).await, 5);
            assert_eq!(passed(world, 36_000, costs([1]).map(Call::hurried)).await, 0);
        }
    });
}

#[test]
fn a_limit_of_five_admits_five_with_any_option() {
    let thirty = |has_id: bool| {
        (0..30).map(move |id| Call { id: has_id.then_some(id), ..Call::check("a", 1).hurried() })
    };
    for (option, has_id) in [(", block_for: 1h", false), (", post_paid: true", false), ("", true)] {
        in_regions(&[&format!("limit: 5/hour{option}")], async |world| {
            assert_eq!(passed(world, 20, thirty(has_id)).await, 5, "{option}")
        });
    }
    in_regions(&[MONTHLY], async |world| {
        world.set_rules(
            "domain: api\ndescriptors: [{ key: user, rate_limit: { unit: hour, requests_per_unit: 5 } }]",
        );
        assert_eq!(passed(world, 0, thirty(false)).await, 5);
    });
}

#[test]
fn a_burst_within_the_limit_passes() {
    in_regions(&["limit: 100/min"], async |world| {
        let answers = join_all(costs([1; 60]).iter().map(|call| world.send(0, call))).await;
        assert_eq!(answers.iter().filter(|answer| answer.is_allowed()).count(), 60);
    });
}

#[test]
fn large_costs_pass_if_they_fit_and_cost_nothing_otherwise() {
    in_regions(&[MONTHLY], async |world| {
        assert_eq!(passed(world, 0, costs([150, 900, 900, 900, 900, 900])).await, 1);
        assert_eq!(world.remaining("a").await, [850]);
        assert_eq!(passed(world, 0, costs([200, 650])).await, 2);
        assert_eq!(passed(world, 50, vec![Call::check("b", 400).hurried(); 20]).await, 2);
        assert_eq!(world.remaining("b").await, [200]);
    });
}

#[test]
fn a_request_that_cannot_wait_for_other_regions_passes_on_its_retry() {
    for (id, other) in [(None, "limit: unlimited"), (Some(1), "limit: unlimited"), (None, MONTHLY)] {
        in_regions(&[&format!("{MONTHLY}, on_unavailable: deny, block_for: 1h"), other], async |world| {
            let call = Call { id, ..Call::check("a", 900).hurried() };
            let refused = world.send(0, &call).await;
            assert_eq!(
                (refused.retry_after(), refused.degraded),
                (Some(RetryAfter::In(Nanos::from_millis(500))), false)
            );
            pause(1_000).await;
            assert_eq!(passed(world, 0, [call]).await, 1);
            assert_eq!(world.remaining("a").await, [100]);
        });
    }
}

#[test]
fn a_refusal_by_another_rule_and_a_refund_leave_nothing_charged() {
    in_regions(&["limit: 100/day", "limit: 10/s"], async |world| {
        assert_eq!(passed(world, 0, costs([20])).await, 0);
        assert_eq!(world.remaining("a").await, [100]);
    });
    in_regions(&[MONTHLY], async |world| {
        assert_eq!(passed(world, 0, costs([280])).await, 1);
        world.send(1, &Call::check("a", 280).recording(Usage::Refund)).await;
        assert_eq!(world.remaining("a").await, [1_000]);
    });
}

#[test]
fn tokens_that_a_sidecar_has_not_reported_can_be_refunded() {
    for regions in [1, 3] {
        simulate(async {
            let world = World::new(regions, 1, &rules(&[MONTHLY]));
            let pairs =
                (0..50).flat_map(|_| [Call::check("a", 1), Call::check("a", 1).recording(Usage::Refund)]);
            assert_eq!(passed(&world, 2, pairs).await, 100);
            assert_eq!(world.remaining("a").await, [1_000]);
        });
    }
}

#[test]
fn every_region_tells_the_true_retry_time() {
    in_regions(&["limit: 3/hour"], async |world| {
        assert_eq!(passed(world, 6_500, costs([1; 3])).await, 3);
        for sidecar in 0..3 {
            let retry = world.send(sidecar, &Call::check("a", 1).hurried()).await.retry_after();
            assert!(matches!(retry, Some(RetryAfter::In(wait)) if wait.secs_ceil() == 1_181), "{retry:?}");
        }
    });
}

#[test]
fn a_spent_quota_stays_spent_when_its_rule_changes() {
    for option in ["", ", block_for: 1h", ", lease: never", ", post_paid: true", ", on_unavailable: local"] {
        in_regions(&["limit: 3000/month, algorithm: fixed_window"], async |world| {
            assert_eq!(passed(world, 500, costs([1_400])).await, 1);
            world.set_rules(&rules(&[&format!("limit: 900/month, algorithm: fixed_window{option}")]));
            assert_eq!(world.remaining("a").await, [0], "{option}");
        });
    }
}

#[test]
fn a_post_paid_rule_takes_the_limit_of_the_descriptor() {
    in_regions(&["limit: 100k/day, post_paid: true"], async |world| {
        let limit = Limit::new(Algorithm::FixedWindow(Window::Epoch), 500, Nanos::from_secs(86_400)).ok();
        let call = Call { limit, ..Call::check("a", 700) };
        assert_eq!(passed(world, 500, [call.clone(), Call { cost: 1, ..call.clone() }]).await, 1);
        assert_eq!(call.reset(&world.processes[1]).await, 1);
        pause(500).await;
        assert_eq!(passed(world, 0, [call]).await, 1);
    });
}

#[test]
fn a_new_key_under_max_overshoot_is_an_ordinary_answer() {
    simulate(async {
        let world = World::new(1, 1, &rules(&["limit: 1000/min, max_overshoot: 0.5, edges: 2"]));
        for user in 0..60 {
            let answer = world.send(0, &Call::check(&user.to_string(), 1).hurried()).await;
            assert_eq!((answer.degraded, answer.binding().map(|rule| rule.remaining())), (false, Some(999)));
            pause(1_000).await;
        }
    });
}

#[test]
fn a_request_that_is_retried_in_every_region_at_once_counts_once() {
    in_regions(&[MONTHLY, "limit: 1000/day"], async |world| {
        let check = Call { id: Some(1), ..Call::check("a", 50) };
        let refund = Call { cost: 20, ..check.clone().recording(Usage::Refund) };
        for (call, left) in [(check, 950), (refund, 970)] {
            join_all((0..3).map(|sidecar| world.send(sidecar, &call))).await;
            assert_eq!(world.remaining("a").await, [left]);
        }
    });
}

#[test]
fn a_bucket_shows_an_overshoot_only_if_several_regions_use_it() {
    for limit in ["limit: 20/s", "limit: 1/s", "limit: 600/min, burst: 10", "limit: 20/s, shadow: true"] {
        simulate(async {
            let world = World::new(2, 1, &rules(&[limit]));
            for _ in 0..400 {
                world.send(0, &Call::check("a", 1)).await;
                pause(11).await;
            }
            assert_eq!(world.cluster.meters.replication().overshoot, 0, "{limit}");
        });
    }
    simulate(async {
        let (world, call) = (World::new(2, 1, &rules(&["limit: 1000/day"])), Call::check("a", 600));
        join_all((0..2).map(|sidecar| world.send(sidecar, &call))).await;
        assert_eq!(world.remaining("a").await, [0]);
        assert_eq!(world.cluster.meters.replication().overshoot, 2 * 200);
    });
}

#[test]
fn an_overshoot_between_regions_is_counted_and_kept_as_debt() {
    simulate(async {
        let (world, call) = (World::new(2, 1, &rules(&[MONTHLY])), Call::check("a", 600));
        join_all((0..2).map(|sidecar| world.send(sidecar, &call))).await;
        assert_eq!(world.remaining("a").await, [0]);
        assert_eq!(world.cluster.meters.replication().overshoot, 2 * 200, "each region counts it");
        world.send(0, &call.recording(Usage::Refund)).await;
        assert_eq!(world.remaining("a").await, [400]);
    });
}

#[test]
fn a_far_owner_limits_callers_that_cannot_wait_for_it() {
    simulate(async {
        for numbers in ["limit: 5/hour, lease: never", "limit: 1/hour, algorithm: shaper, queue: 4"] {
            let world = World::new(3, 1, &rules(&[numbers]));
            for sidecar in 0..3 {
                let (call, mut passed) = (Call::check("a", 1).hurried(), 0);
                for _ in 0..30 {
                    passed += usize::from(world.send(sidecar, &call).await.is_allowed());
                    pause(400).await;
                }
                assert_eq!(passed, 5, "{numbers} at sidecar {sidecar}");
                call.reset(&world.processes[sidecar]).await;
                pause(400).await;
            }
        }
    });
}

#[test]
fn a_ratelimit_file_is_decided_from_memory_and_counts_refused_requests() {
    simulate(async {
        let world = World::new(
            1,
            1,
            "domain: api\ndescriptors: [{ key: user, rate_limit: { unit: minute, requests_per_unit: 100 } }]",
        );
        assert_eq!(passed(&world, 30, vec![Call::check("a", 1); 120]).await, 100);
        assert!(world.cluster.meters.read().of(leasehold_router::Count::Unlogged) >= 90);
        world.send(0, &Call::check("a", 25).recording(Usage::Refund)).await;
        assert_eq!(world.remaining("a").await, [5]);
    });
}

#[test]
fn resets_in_every_region_at_once_clear_the_usage_once() {
    in_regions(&[MONTHLY], async |world| {
        for _ in 0..2 {
            assert_eq!(passed(world, 3_000, costs([900])).await, 1);
            let call = Call::check("a", 20);
            join_all((0..3).map(async |sidecar| {
                call.reset(&world.processes[sidecar]).await;
                assert!(world.send(sidecar, &call).await.is_allowed());
            }))
            .await;
            assert_eq!(world.remaining("a").await, [940]);
        }
    });
}

#[test]
fn a_refund_of_nothing_does_not_cancel_later_usage() {
    in_regions(&[MONTHLY], async |world| {
        world.send(1, &Call::check("a", 100).recording(Usage::Refund)).await;
        pause(2_000).await;
        assert_eq!(passed(world, 0, costs([30])).await, 1);
        world.send(1, &Call::check("a", 1).recording(Usage::Refund)).await;
        assert_eq!(world.remaining("a").await, [971]);
    });
}

#[test]
fn a_refused_request_of_any_cost_leaves_a_post_paid_key_as_it_was() {
    for algorithm in ["token_bucket", "fixed_window"] {
        let quota = format!("limit: 100/day, algorithm: {algorithm}, post_paid: true");
        in_regions(&[&quota, "limit: 1000/day, algorithm: shaper, queue: 100"], async |world| {
            assert_eq!(passed(world, 1_000, costs([60, 100_000_000, u64::MAX])).await, 1);
            assert_eq!(world.remaining("a").await, [40], "{algorithm}");
        });
    }
}

#[test]
fn a_request_that_loses_to_another_region_starts_a_lockout() {
    in_regions(&["limit: 100/day, on_unavailable: deny, block_for: 1h"], async |world| {
        let call = Call::check("a", 95);
        let answers = join_all((0..3).map(|sidecar| world.send(sidecar, &call))).await;
        assert_eq!(answers.iter().filter(|answer| answer.is_allowed()).count(), 1);
        assert_eq!(world.remaining("a").await, [0]);
    });
}

#[test]
fn a_cached_denial_follows_usage_that_is_reported_elsewhere() {
    in_regions(&["limit: 1/hour"], async |world| {
        assert_eq!(passed(world, 1_000, costs([1, 1])).await, 1);
        world.send(1, &Call::check("a", 1).recording(Usage::Report)).await;
        pause(1_000).await;
        let retry = world.send(0, &Call::check("a", 1)).await.retry_after();
        assert!(retry > Some(RetryAfter::In(Nanos::from_secs(7_000))), "{retry:?}");
    });
}

#[test]
fn a_busy_plan_is_charged_exactly_for_what_it_admits() {
    for (regions, burst) in [(1, ""), (1, ", shard_with: r0"), (3, ""), (3, ", block_for: 1s")] {
        simulate(async {
            let burst = format!("limit: 10/s{burst}");
            let world =
                World::new(regions, 1, &rules(&[MONTHLY, "limit: 5000/day, post_paid: true", &burst]));
            let client = async |user: usize| {
                let mut admitted = 0;
                for nth in 0..20 {
                    pause(2 * user as u64).await;
                    let call = Call::check(&user.to_string(), 1);
                    admitted += u64::from(
                        world.send((user + nth / 5) % world.processes.len(), &call).await.is_allowed(),
                    );
                }
                pause(10_000).await;
                assert_eq!(
                    world.remaining(&user.to_string()).await,
                    [1_000 - admitted],
                    "{regions} {burst} {user}"
                );
            };
            join_all((0..100).map(client)).await;
        });
    }
}

#[test]
fn an_overall_limit_beside_quiet_keys_is_spent_from_leases() {
    for cost in [1, 3] {
        simulate(async {
            let world =
                World::new(1, 1, &(rules(&["limit: 100/min"]) + "  - { name: overall, limit: 1M/s }"));
            let is_leased = async |user: u64| {
                pause(user).await;
                let answer = world.send(0, &Call::check(&user.to_string(), cost)).await;
                answer.matched().any(|rule| rule.source == Source::Lease)
            };
            let leased =
                join_all((0..2_000).map(is_leased)).await.into_iter().filter(|&leased| leased).count();
            assert!(leased >= 1_900, "{leased} at cost {cost}");
        });
    }
}

#[test]
fn three_reported_failures_start_the_lockout() {
    in_regions(&["limit: 3/3s, block_for: 15m"], async |world| {
        for _ in 0..3 {
            assert_eq!(passed(world, 0, costs([0])).await, 1);
            world.send(0, &Call::check("a", 1).recording(Usage::Report)).await;
        }
        pause(5_000).await;
        assert_eq!(world.remaining("a").await, [0]);
        world.cluster.clock.skip(Nanos::from_secs(900));
        assert_eq!(world.remaining("a").await, [3]);
    });
}

#[test]
fn usage_from_other_regions_joins_the_entries_of_write_behind() {
    simulate(async {
        let world = World::new(3, 1, &rules(&["limit: 100/min"]));
        let check = async |user: usize| {
            pause(2 * user as u64).await;
            assert!(world.send(user % 3, &Call::check(&user.to_string(), 1)).await.is_allowed());
        };
        join_all((0..1_500).map(check)).await;
        // In 3 s, write-behind alone takes 450 on 15 shards.
        let entries = world.cluster.entries.load(Relaxed);
        assert!(entries < 700, "{entries}");
    });
}

/// Shards with so little traffic have no standing lease, so every part of a request commits.
#[test]
fn a_quiet_cluster_with_slow_disks_decides_a_plan_in_20_ms() {
    let plan = [
        "limit: 20/s",
        "limit: 1000/hour, algorithm: sliding_counter",
        "limit: 100000/month, algorithm: fixed_window",
    ];
    for plan in [plan, ["limit: 5/s", "limit: 10/min", "limit: 100/day"]] {
        simulate(async {
            let world = &World::new(1, 0, &rules(&plan));
            world.cluster.commit_ms.store(5, Relaxed);
            assert_eq!(
                passed(world, 2_300, (0..20).map(|user| Call::check(&user.to_string(), 1).hurried())).await,
                20
            );
        });
    }
}

#[test]
fn parts_that_are_asked_together_are_rolled_back_together() {
    for seed in 0..20 {
        simulate(async {
            let world = World::new(
                1,
                seed,
                &rules(&["limit: 5000/day", MONTHLY, "limit: 2000/day", "limit: 50/hour"]),
            );
            for (rule, cost) in [("r1", 995), ("r2", 1_990)] {
                world
                    .send(0, &Call { usage: Some((Usage::Report, Some(rule))), ..Call::check("a", cost) })
                    .await;
            }
            let calls: Vec<_> =
                (0..30).map(|id| Call { id: (seed % 2 == 0).then_some(id), ..Call::check("a", 1) }).collect();
            let answers = join_all(
                calls.iter().enumerate().map(|(n, call)| world.send(n % world.processes.len(), call)),
            )
            .await;
            assert_eq!(answers.iter().filter(|answer| answer.is_allowed()).count(), 5, "seed {seed}");
            pause(7_000).await;
            let used = Call::check("a", 0).used(&world.processes[0]).await;
            assert_eq!(
                used.iter().map(|&(_, left, _)| left).collect::<Vec<_>>(),
                [4_995, 0, 5, 45],
                "seed {seed}"
            );
        });
    }
}

#[test]
fn a_lowered_limit_applies_to_a_key_that_is_served_from_leases() {
    for (before, after, most) in
        [("limit: 100000/day", "limit: 50/day", 0), ("limit: 10000/s", "limit: 10/s", 60)]
    {
        in_regions(&[before], async |world| {
            let calls = || std::iter::repeat_n(Call::check("a", 1), 500);
            assert_eq!(passed(world, 10, calls()).await, 500);
            world.set_rules(&world.domain().source.replace(before, after));
            let start = tokio::time::Instant::now();
            let passed = passed(world, 10, calls().take_while(|_| start.elapsed().as_secs() < 5)).await;
            assert!(passed <= most, "{passed} under {after}");
        });
    }
}

#[test]
fn a_request_with_an_id_gets_leased_tokens_after_the_rest_went_from_memory() {
    for seed in 0..4 {
        simulate(async {
            let world = World::new(1, seed, &rules(&["limit: 10000/month, algorithm: fixed_window"]));
            assert_eq!(passed(&world, 2, vec![Call::check("a", 1); 40]).await, 40);
            // The first two start the standing lease.
            let mut unleased = 0;
            for _ in 0..4 {
                unleased = world.send(1, &Call::check("a", 1)).await.matched().next().unwrap().remaining();
            }
            assert!(unleased < 10_000 - 44, "nothing is leased");
            let call = Call { id: Some(1), ..Call::check("a", unleased + 1) };
            assert!(world.send(2, &call).await.is_allowed());
        });
    }
}
