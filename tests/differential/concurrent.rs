//! Concurrent callers conserve tokens, and strict limits hold, with and without faults.

use std::cell::RefCell;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::{join, join_all};
use leasehold_decide::Usage;
use leasehold_model::{Nanos, ShardId};
use oorandom::Rand64;
use tokio::time::Instant;

use crate::cluster::SHARDS;
use crate::world::{Call, World, pause, rules};
use crate::{ALGORITHMS, Rng, simulate, sweep, sweep_with};

/// Cuts random links, and replaces leaders if `crashes`. It ends with everything healed.
pub(crate) async fn disturb(world: &World, mut rng: Rng, crashes: bool) {
    let regions = world.cluster.regions;
    for _ in 0..4 {
        let (alone, is_one_way) = (rng.index(regions + 1), rng.one_in(3));
        let links = (0..regions * regions)
            .map(|link| (link / regions, link % regions))
            .filter(|(from, to)| from != to);
        *world.cluster.cut.lock() = links
            .filter(|&(from, to)| if is_one_way { rng.one_in(4) } else { from == alone || to == alone })
            .collect();
        (0..SHARDS)
            .filter(|_| crashes && rng.one_in(5))
            .for_each(|shard| world.cluster.crash(ShardId(shard)));
        pause(rng.pick(&[100, 1_000, 6_000])).await;
    }
    world.cluster.cut.lock().clear();
}

pub(crate) fn fork(rng: &mut Rng) -> Rng {
    Rng(Rand64::new(rng.below(u64::MAX).into()))
}

#[test]
fn once_quiet_usage_is_what_was_admitted_less_what_was_refunded() {
    sweep_with(80, &[2_064, 2_817], async |mut rng| {
        let (regions, n) = (rng.pick(&[1, 2, 3, 5]), rng.pick(&[30, 900, 9_000]));
        let has_cuts = rng.one_in(3) && regions > 1;
        let algorithm = rng.pick(&ALGORITHMS);
        let (mode, option) =
            (rng.pick(&["allow", "deny", "best_effort"]), rng.pick(&["", "", "", ", post_paid: true"]));
        let quota = format!("limit: {n}/year, algorithm: {algorithm}, on_unavailable: {mode}{option}");
        let text = rules(&[
            &quota,
            rng.pick(&["limit: unlimited", "limit: 20/s", "limit: 100/min, on_unavailable: deny"]),
        ]);
        let world = World::new(regions, rng.below(u64::MAX), &text);
        let caller = async |(process, mut rng): (usize, Rng)| {
            let (mut used, gap_ms, cost_max, has_ids) =
                (0, rng.pick(&[10, 100, 500]), rng.pick(&[1, 1, 30]), rng.one_in(4));
            for _ in 0..rng.below(40) {
                pause(rng.below(gap_ms)).await;
                let call = Call {
                    id: has_ids.then(|| rng.below(u64::MAX)),
                    ..Call::check("a", 1 + rng.below(cost_max))
                };
                if world.send(process, &call).await.is_allowed() {
                    if rng.one_in(4) {
                        let anywhere = if has_cuts { process } else { rng.index(world.processes.len()) };
                        world.send(anywhere, &call.recording(Usage::Refund)).await;
                    } else {
                        used += call.cost;
                    }
                }
            }
            used
        };
        let callers: Vec<_> = (0..world.processes.len()).map(|process| (process, fork(&mut rng))).collect();
        let faults = async {
            if has_cuts {
                disturb(&world, rng, false).await
            }
        };
        let used: u64 = join(join_all(callers.into_iter().map(caller)), faults).await.0.iter().sum();
        pause(2_000).await;
        // A bucket takes a rollback less its refill since the charge. This makes up for that, and is less than a token.
        world.cluster.clock.skip(Nanos::from_secs(1_800));
        let remaining = world.remaining("a").await;
        let may_exceed = !option.is_empty() || (mode != "deny" && regions > 1);
        if remaining == [n - used.min(n)] && (used <= n || may_exceed) {
            Ok(())
        } else {
            Err(format!("{regions} regions, cuts {has_cuts}: {used} used, {remaining:?} left\n{text}"))
        }
    });
}

#[test]
fn a_flood_under_several_limits_gets_exactly_the_smallest() {
    sweep_with(60, &[422, 677, 1_402, 1_582, 1_751, 2_045], async |mut rng| {
        let mut unused = vec![5, 5, 20, 20, 50, 50, 5_000];
        let sizes: Vec<u64> =
            (0..=rng.below(3)).map(|_| unused.swap_remove(rng.index(unused.len()))).collect();
        let fields: Vec<_> = sizes
            .iter()
            .map(|n| {
                format!(
                    "limit: {n}/{}, algorithm: {}{}",
                    rng.pick(&["hour", "year"]),
                    rng.pick(&["fixed_window", "sliding_log", "sliding_counter"]),
                    rng.pick(&["", "", "", ", lease: never", ", block_for: 1h", ", post_paid: true"])
                )
            })
            .collect();
        let text = rules(&fields.iter().map(String::as_str).collect::<Vec<_>>());
        let (world, spread_ms, is_hurried) =
            (World::new(1, rng.below(u64::MAX), &text), rng.pick(&[1, 20, 300]), rng.one_in(2));
        let commit_ms = 1 + rng.below(5);
        world.cluster.commit_ms.store(commit_ms, Relaxed);
        let timeout = Duration::from_millis(if is_hurried { 20 } else { 3_000 });
        let call = Call { timeout: Some(timeout), ..Call::check("a", 1) };
        let send = async |(at_ms, process)| {
            pause(at_ms).await;
            u64::from(world.send(process, &call).await.is_allowed())
        };
        let calls = (0..100).map(|_| (rng.below(spread_ms), rng.index(world.processes.len())));
        let admitted: u64 = join_all(calls.map(send)).await.iter().sum();
        pause(3_000).await;
        let (usage, smallest) =
            (Call::check("a", 0).used(&world.processes[0]).await, sizes.iter().copied().fold(100, u64::min));
        let is_right = admitted == smallest
            && usage
                .iter()
                .zip(&sizes)
                .all(|(&(used, _, is_locked), &n)| used == admitted && (!is_locked || n == smallest));
        is_right.then_some(()).ok_or_else(|| {
            format!("{admitted} passed in {spread_ms} ms, hurried: {is_hurried}, {commit_ms} ms commits, {usage:?}\n{text}")
        })
    });
}

#[test]
fn each_lost_token_is_traced_to_a_crash_of_its_shard() {
    const ALLOWANCE: u64 = 2;
    sweep(6, async |mut rng| {
        let world =
            World::new(1, rng.below(u64::MAX), &rules(&["limit: 2000/month, algorithm: fixed_window"]));
        let crashes: Vec<_> = (0..8).map(|_| ShardId(rng.pick(&[0, 1, 2, 3, 4, 5]))).collect();
        let faults = async {
            for &shard in &crashes {
                pause(500).await;
                world.cluster.crash(shard);
            }
        };
        let user = async |user: u64| {
            let (name, mut used) = (user.to_string(), 0);
            pause(user * 3).await;
            for process in 0..world.processes.len() {
                used += u64::from(world.send(process, &Call::check(&name, 1)).await.is_allowed());
                pause(700).await;
            }
            // A crash can also lose the reply to the user's one check in flight, which is then charged again.
            let lost_max: u64 =
                crashes.iter().filter(|&&shard| shard == world.shard(&name)).map(|_| ALLOWANCE + 1).sum();
            match world.remaining(&name).await[..] {
                [left] if (2_000 - lost_max..=2_000).contains(&(used + left)) => Ok(2_000 - used - left),
                ref left => {
                    Err(format!("user {user} used {used}, has {left:?}, and may have lost {lost_max}"))
                }
            }
        };
        let lost = join(join_all((0..250).map(user)), faults).await.0.into_iter().sum::<Result<u64, _>>()?;
        if lost > 0 { Ok(()) } else { Err("no crash hit a leader that answered from memory".into()) }
    });
}

/// Sends checks of one user at a steady pace. Returns the milliseconds between which each admitted one was decided.
async fn steady(world: &World, processes: &[usize], gap_ms: u64, seconds: u64) -> Vec<(u128, u128)> {
    let (start, admitted) = (Instant::now(), RefCell::new(Vec::new()));
    let check = async |(nth, &process): (u64, &usize)| {
        pause(nth * gap_ms).await;
        let sent = start.elapsed().as_millis();
        if world.send(process, &Call::check("a", 1).hurried()).await.is_allowed() {
            admitted.borrow_mut().push((sent, start.elapsed().as_millis()));
        }
        assert!(start.elapsed().as_millis() - sent < 20, "a late answer");
    };
    join_all((0..seconds * 1_000 / gap_ms).zip(processes.iter().cycle()).map(check)).await;
    admitted.take()
}

#[test]
fn a_strict_bucket_holds_through_partitions_and_crashes() {
    sweep(16, async |mut rng| {
        let (rate, burst, mode) = (
            rng.pick(&[2, 10, 50]),
            rng.pick(&[5, 50, 300]),
            rng.pick(&["deny", "local, local_share: 0.5, edges: 5"]),
        );
        let text = rules(&[&format!("limit: {rate}/s, burst: {burst}, on_unavailable: {mode}")]);
        let world = World::new(rng.pick(&[2, 3, 5]), rng.below(u64::MAX), &text);
        let processes: Vec<_> = (0..=rng.below(5)).map(|_| rng.index(world.processes.len())).collect();
        let (admitted, ()) = join(steady(&world, &processes, 10, 15), disturb(&world, rng, true)).await;
        for &(from, _) in &admitted {
            let mut within = (1..).zip(admitted.iter().filter(|(sent, _)| *sent >= from));
            if let Some((count, (_, to))) =
                within.find(|(count, (_, to))| count * 1_000 > burst * 1_000 + rate * (to - from))
            {
                return Err(format!("{count} passed from {from} to {to} ms\n{text}"));
            }
        }
        if admitted.is_empty() { Err(format!("nothing passed\n{text}")) } else { Ok(()) }
    });
}

#[test]
fn a_busy_key_gets_its_rate_wherever_its_callers_are() {
    let mut wrong = Vec::new();
    // Each runs for 10 s at 100/s, after the burst has gone.
    for (mode, processes, gap_ms, is_cut, expected) in [
        ("allow", &[0][..], 5, false, 970..=1_030),
        ("allow", &[0, 1, 2], 5, false, 930..=1_070),
        ("allow", &[0, 1, 2], 20, false, 500..=500),
        ("allow", &[1, 2], 5, true, 930..=1_070),
        ("deny", &[0], 5, false, 970..=1_030),
        ("deny", &[0], 20, false, 500..=500),
        ("deny", &[0, 1, 2], 5, false, 950..=1_030),
        ("deny", &[0, 1, 2], 20, false, 500..=500),
        ("deny", &[1], 5, true, 600..=700),
        ("deny", &[1, 2], 5, true, 600..=700),
        ("deny", &[0], 5, true, 300..=350),
    ] {
        let admitted = simulate(async {
            let world = World::new(3, 1, &rules(&[&format!("limit: 100/s, on_unavailable: {mode}")]));
            if is_cut {
                world.cluster.isolate(0);
            }
            steady(&world, processes, gap_ms, 15).await.iter().filter(|(sent, _)| *sent >= 5_000).count()
        });
        if !expected.contains(&admitted) {
            wrong.push(format!(
                "{mode} at {processes:?} every {gap_ms} ms, cut {is_cut}: {admitted}, not {expected:?}"
            ));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn under_a_strict_post_paid_limit_only_one_request_overdraws() {
    sweep(60, async |mut rng| {
        let algorithm = rng.pick(&ALGORITHMS);
        let rule = format!("limit: 1000/year, algorithm: {algorithm}, post_paid: true, on_unavailable: deny");
        let (regions, cost, is_cut) = (rng.pick(&[2, 3, 5]), rng.pick(&[30, 170, 600, 5_000]), rng.one_in(3));
        let world = World::new(regions, rng.below(u64::MAX), &rules(&[&rule]));
        if is_cut {
            world.cluster.isolate(0);
        }
        let (call, spread_ms) = (Call::check("a", cost).hurried(), rng.pick(&[1, 500, 8_000]));
        let send = async |(at_ms, process)| {
            pause(at_ms).await;
            u64::from(world.send(process, &call).await.is_allowed())
        };
        let burst = (0..60).map(|_| (rng.below(spread_ms), rng.index(2 * regions)));
        let mut passed: u64 = join_all(burst.map(send)).await.iter().sum();
        world.cluster.cut.lock().clear();
        for _ in 0..50 {
            passed += send((500, 0)).await;
        }
        (passed == 1_000_u64.div_ceil(cost))
            .then_some(())
            .ok_or_else(|| format!("{passed} of cost {cost} in {regions} regions, cut: {is_cut}, {rule}"))
    });
}
