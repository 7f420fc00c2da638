//! Resets that race with what other regions do to the same key.

use futures_util::future::join_all;
use leasehold_decide::{Decider as _, ResetTarget, Usage};
use leasehold_limit::check::Attribute;
use leasehold_model::Nanos;

use crate::world::{Call, World, pause, rules};
use crate::{ALGORITHMS, Rng, simulate, sweep};

/// A world in which the user has used 20 of 100, and no region reaches another.
async fn partitioned(option: &str, rng: &mut Rng) -> World {
    let algorithm = rng.pick(&ALGORITHMS);
    let rule = format!(
        "limit: 100/year, algorithm: {algorithm}, on_unavailable: {}{option}",
        rng.pick(&["allow", "deny"])
    );
    let regions = rng.pick(&[2, 3, 5]);
    let world = World::new(regions, rng.below(u64::MAX), &rules(&[&rule]));
    record(&world, 0, Usage::Report, 20).await;
    pause(2_000).await;
    let links = (0..regions * regions).map(|link| (link / regions, link % regions));
    world.cluster.cut.lock().extend(links.filter(|(from, to)| from != to));
    world
}

/// Heals the links in a random order, and returns what the regions then have left.
async fn heal(world: &World, rng: &mut Rng) -> Vec<u64> {
    for _ in 0..rng.below(4) {
        world.cluster.cut.lock().retain(|_| !rng.one_in(3));
        pause(rng.below(2_000)).await;
    }
    world.cluster.cut.lock().clear();
    pause(3_000).await;
    // Enough for a bucket to refill a part of a token.
    world.cluster.clock.skip(Nanos::from_secs(60));
    world.remaining("a").await
}

async fn record(world: &World, region: usize, usage: Usage, cost: u64) {
    if cost > 0 {
        world.send(region, &Call::check("a", cost).recording(usage)).await;
    }
}

#[test]
fn concurrent_resets_leave_what_each_region_used_after_its_own() {
    sweep(100, async |mut rng| {
        let world = partitioned("", &mut rng).await;
        let (refunder, refund) = (rng.index(2 * world.cluster.regions), 1 + rng.below(20));
        let plans: Vec<_> = (0..world.cluster.regions)
            .map(|region| (region, rng.below(500), rng.below(8), region == 0 || !rng.one_in(3), rng.below(8)))
            .collect();
        let run = async |&(region, delay_ms, before, resets, after): &(usize, u64, u64, bool, u64)| {
            pause(delay_ms).await;
            record(&world, region, Usage::Refund, if region == refunder { refund } else { 0 }).await;
            record(&world, region, Usage::Report, before).await;
            if resets {
                Call::check("a", 0).reset(&world.processes[region]).await;
            }
            record(&world, region, Usage::Report, after).await;
            if resets { after } else { before + after }
        };
        let used: u64 = join_all(plans.iter().map(run)).await.iter().sum();
        let left = heal(&world, &mut rng).await;
        (left == [100 - used]).then_some(()).ok_or_else(|| {
            format!(
                "{left:?}, not {}: {refunder} refunds {refund}, {plans:?}\n{}",
                100 - used,
                world.domain().source
            )
        })
    });
}

#[test]
fn a_reset_ends_a_lockout_that_it_had_not_heard_of() {
    sweep(20, async |mut rng| {
        let world = partitioned(", block_for: 1h", &mut rng).await;
        assert!(!world.send(0, &Call::check("a", 90)).await.is_allowed());
        Call::check("a", 0).reset(&world.processes[1]).await;
        let left = heal(&world, &mut rng).await;
        (left == [100]).then_some(()).ok_or_else(|| format!("{left:?}\n{}", world.domain().source))
    });
}

#[test]
fn a_charge_that_three_resets_know_of_is_cleared_once() {
    simulate(async {
        let world = World::new(3, 1, &rules(&["limit: 100/year, algorithm: fixed_window"]));
        let reset = async |region: usize| {
            pause(1_000).await;
            Call::check("a", 0).reset(&world.processes[region]).await;
            pause(1_000).await;
        };
        world.cluster.cut.lock().extend([(0, 2), (1, 0), (2, 0)]);
        record(&world, 0, Usage::Report, 5).await;
        reset(1).await;
        record(&world, 2, Usage::Report, 1).await;
        reset(2).await;
        reset(0).await;
        record(&world, 0, Usage::Report, 7).await;
        world.cluster.cut.lock().remove(&(2, 0));
        pause(3_000).await;
        world.cluster.cut.lock().clear();
        pause(3_000).await;
        assert_eq!(world.remaining("a").await, [93]);
    });
}

/// Each step happens once everything sent before has arrived, on the links that are up.
#[test]
fn resets_clear_exactly_the_usage_that_any_of_them_knew_of() {
    sweep(100, async |mut rng| {
        let world = partitioned("", &mut rng).await;
        let regions = world.cluster.regions;
        // Usage by the region that reported it: what each region knows of, and what any reset knew of.
        let (mut known, mut cleared) = (vec![vec![0; regions]; regions], vec![0; regions]);
        let (mut initial, mut story) = (20, Vec::new());
        for _ in 0..12 {
            let (region, from, cost) = (rng.index(regions), rng.index(regions), 1 + rng.below(6));
            let step = rng.pick(&["report", "reset", "connect"]);
            story.push((step, region, from, cost));
            if step == "report" {
                record(&world, region, Usage::Report, cost).await;
                known[region][region] += cost;
            } else if step == "reset" {
                Call::check("a", 0).reset(&world.processes[region]).await;
                cleared = cleared.iter().zip(&known[region]).map(|(&old, &new)| new.max(old)).collect();
                initial = 0;
            } else if from != region {
                let links = [(from, region), (region, from)];
                world.cluster.cut.lock().retain(|link| !links.contains(link));
                pause(3_000).await;
                world.cluster.cut.lock().extend(links);
                links.into_iter().for_each(|(from, to)| known[to][from] = known[from][from]);
            }
            pause(200).await;
        }
        let used = initial + (0..regions).map(|region| known[region][region] - cleared[region]).sum::<u64>();
        let left = heal(&world, &mut rng).await;
        (left == [100 - used])
            .then_some(())
            .ok_or_else(|| format!("{left:?}, not {}: {story:?}\n{}", 100 - used, world.domain().source))
    });
}

#[test]
fn concurrent_resets_do_not_credit_charges_that_a_bucket_has_refilled() {
    simulate(async {
        let world = World::new(2, 1, &rules(&["limit: 100/hour"]));
        world.cluster.cut.lock().extend([(0, 1), (1, 0)]);
        for _ in 0..50 {
            world.cluster.clock.skip(Nanos::from_secs(36));
            record(&world, 0, Usage::Report, 1).await;
        }
        Call::check("a", 0).reset(&world.processes[0]).await;
        record(&world, 1, Usage::Report, 50).await;
        Call::check("a", 0).reset(&world.processes[1]).await;
        record(&world, 0, Usage::Report, 60).await;
        world.cluster.cut.lock().clear();
        pause(3_000).await;
        let left = world.remaining("a").await;
        assert!(left.iter().all(|left| (39..=41).contains(left)), "{left:?}");
    });
}

#[test]
fn a_named_rule_is_reset_without_the_attributes_of_its_conditions() {
    simulate(async {
        let world = World::new(1, 1, &rules(&["when: { path: /login }, limit: 1/day, block_for: 1h"]));
        let login = Call { path: Some("/login"), ..Call::check("a", 1) };
        world.send(0, &login).await;
        assert!(!world.send(0, &login).await.is_allowed());
        let attributes = &[Attribute { name: "user", value: b"a" }];
        let reset = |rule| world.processes[0].reset(ResetTarget { domain: "api", attributes, rule });

        assert_eq!([reset(None).await, reset(Some("r0")).await], [Ok(0), Ok(1)]);
        assert!(world.send(0, &login).await.is_allowed());
    });
}
