//! A caller that is refused while its region claims tokens gets them by retrying, wherever its retries land.

use futures_util::future::join_all;

use crate::spaced::describe;
use crate::world::{Call, World, pause, rules};
use crate::{ALGORITHMS, expect, sweep, sweep_with};

#[test]
fn a_caller_that_retries_slowly_or_in_each_region_in_turn_gets_the_last_tokens() {
    sweep(120, async |mut rng| {
        let (regions, cost) = (rng.pick(&[2, 3, 3]), rng.pick(&[1, 1, 60]));
        let algorithm = rng.pick(&ALGORITHMS);
        let rule = format!("limit: {cost}/day, algorithm: {algorithm}, on_unavailable: deny");
        let world = World::new(regions, rng.below(u64::MAX), &rules(&[&rule]));
        let (first_place, is_hurried) = (rng.pick(&[0, world.processes.len() / 2]), rng.one_in(2));
        let (visited, gap_ms) = match rng.one_in(3) {
            true => (1, 500 + rng.below(5_000)),
            false => (regions, if is_hurried { 500 } else { 0 } + rng.below(1_000)),
        };
        pause(2_000).await;

        let mut tries = 0;
        while tries < 30 {
            let call = Call::check("a", cost);
            let call = if is_hurried || tries == 0 { call.hurried() } else { call };
            let answer = world.send(first_place + tries % visited, &call).await;
            tries += 1;
            if answer.is_allowed() {
                break;
            }
            pause(gap_ms).await;
        }

        expect(tries <= 2 * visited + 1, (rule, regions, first_place, visited, is_hurried, gap_ms, tries))
    });
}

#[test]
fn a_caller_that_returns_minutes_later_finds_its_claim() {
    sweep(60, async |mut rng| {
        let (regions, cost) = (rng.pick(&[2, 3, 3]), rng.pick(&[1, 1, 60]));
        let limits: Vec<_> = (0..=rng.below(3))
            .map(|_| {
                let algorithm = rng.pick(&ALGORITHMS);
                format!("limit: {}/day, algorithm: {algorithm}, on_unavailable: deny", cost + rng.below(cost))
            })
            .collect();
        let file = rules(&limits.iter().map(String::as_str).collect::<Vec<_>>());
        let world = World::new(regions, rng.below(u64::MAX), &file);
        let (place, gap_ms) = (rng.index(world.processes.len()), rng.pick(&[7_000, 20_000, 150_000]));
        pause(2_000).await;

        let mut tries = 1;
        while tries < 6 && !world.send(place, &Call::check("a", cost).hurried()).await.is_allowed() {
            tries += 1;
            pause(gap_ms).await;
        }

        expect(tries <= 1 + limits.len(), (limits, regions, place, gap_ms, tries))
    });
}

#[test]
fn a_claim_whose_caller_has_gone_gives_way_to_another_region() {
    sweep(20, async |mut rng| {
        let world = World::new(3, rng.below(u64::MAX), &rules(&["limit: 60/day, on_unavailable: deny"]));
        pause(2_000).await;
        let gone = world.send(0, &Call::check("a", 60).hurried()).await;
        pause(rng.pick(&[2_000, 20_000])).await;

        let other = world.send(1, &Call::check("a", rng.pick(&[1, 60]))).await;

        expect(!gone.is_allowed() && other.is_allowed(), (describe(&gone), describe(&other)))
    });
}

#[test]
fn callers_that_keep_retrying_get_the_whole_of_several_limits() {
    sweep_with(150, &[647, 1_336, 2_242, 3_253, 9_362, 13_335], async |mut rng| {
        let (regions, cost_max) = (rng.pick(&[1, 2, 3, 3]), rng.pick(&[1, 1, 40]));
        let callers: Vec<_> = (0..=rng.below(3))
            .map(|_| Caller {
                place: rng.index(6),
                step: rng.pick(&[0, 0, 1]),
                cost: 1 + rng.below(cost_max),
                requests: 1 + rng.below(3),
                gap_ms: rng.pick(&[500, 1_000]) + rng.below(300),
                is_hurried: rng.one_in(2),
                first_id: rng.one_in(3).then(|| rng.below(1 << 60)),
            })
            .collect();
        let total: u64 = callers.iter().map(|caller| caller.cost * caller.requests).sum();
        let limits: Vec<_> = (0..=rng.below(3))
            .map(|_| {
                let algorithm = rng.pick(&ALGORITHMS);
                let (n, mode) =
                    (total + rng.pick(&[0, 0, 1, 100]), rng.pick(&["deny", "deny", "deny", "allow"]));
                let option = rng.pick(&["", "", "", ", post_paid: true", ", block_for: 1h"]);
                format!("limit: {n}/day, algorithm: {algorithm}, on_unavailable: {mode}{option}")
            })
            .collect();
        let file = rules(&limits.iter().map(String::as_str).collect::<Vec<_>>());
        let world = World::new(regions, rng.below(u64::MAX), &file);
        pause(2_000).await;

        let results = join_all(callers.iter().map(|caller| caller.run(&world))).await;

        expect(results.iter().all(Result::is_ok), (regions, limits, &callers, results))
    });
}

#[derive(Debug)]
struct Caller {
    place: usize,
    /// How many processes further each try goes.
    step: usize,
    cost: u64,
    requests: u64,
    gap_ms: u64,
    is_hurried: bool,
    first_id: Option<u64>,
}

impl Caller {
    /// Fails with the last answer if its requests have not all passed after 100 tries.
    async fn run(&self, world: &World) -> Result<(), String> {
        let (mut left, mut id, mut last) = (self.requests, self.first_id, String::new());
        for nth in 0..100 {
            let call = Call { id, ..Call::check("a", self.cost) };
            let call = if self.is_hurried { call.hurried() } else { call };
            let answer = world.send((self.place + nth * self.step) % world.processes.len(), &call).await;
            left -= u64::from(answer.is_allowed());
            if left == 0 {
                return Ok(());
            }
            // Only a request that may have been charged is retried under its id.
            id = id.map(|id| id + u64::from(answer.is_allowed() || !answer.degraded));
            last = describe(&answer);
            pause(self.gap_ms).await;
        }
        Err(format!("{left} left, after {last}"))
    }
}

#[test]
fn concurrent_checks_with_ids_wait_for_their_claims() {
    sweep(100, async |mut rng| {
        let beside = rng.pick(&["", ", lease: never", ", on_unavailable: deny"]);
        let file = rules(&["limit: 10/day, on_unavailable: deny", &format!("limit: 1000/month{beside}")]);
        let world = World::new(3, rng.below(u64::MAX), &file);
        let (place, gap_ms) = (rng.index(6), rng.pick(&[0, 0, 1, 20]));
        pause(2_000).await;
        let send = async |nth: u64| {
            pause(nth * gap_ms).await;
            world.send(place, &Call { id: Some(nth), ..Call::check("a", 1) }).await.is_allowed()
        };

        let allowed = join_all((0..8).map(send)).await;

        let left = world.remaining("a").await;
        expect(allowed == [true; 8] && left == [2], (beside, place, gap_ms, allowed, left))
    });
}

#[test]
fn requests_that_another_limit_refuses_claim_nothing() {
    sweep(24, async |mut rng| {
        let (own, shared) = (rules(&["limit: 700/hour"]), "  - { name: all, limit: 1000/hour }");
        let world = World::new(3, rng.below(u64::MAX), &format!("on_unavailable: deny\n{own}{shared}"));
        let (place, has_ids) = (rng.index(world.processes.len()), rng.one_in(3));
        pause(2_000).await;
        world.send(place, &Call::check("flood", 200)).await;
        pause(4_000).await;
        let refused = async |nth| {
            pause(50 * nth).await;
            world.send(place, &Call { id: has_ids.then_some(nth), ..Call::check("flood", 600) }).await
        };
        let legal = async {
            pause(2_000).await;
            world.send((place + 1 + rng.index(2)) % 3, &Call::check("a", 700)).await
        };

        let (_, answer) = tokio::join!(join_all((0..80).map(refused)), legal);

        expect(answer.is_allowed(), (place, has_ids, describe(&answer)))
    });
}

#[test]
fn a_first_refusal_by_the_callers_own_limit_leaves_no_claim_on_a_shared_one() {
    sweep(60, async |mut rng| {
        let ((limit, cost), algorithm) = (rng.pick(&[(10, 8), (1_000, 700)]), rng.pick(&ALGORITHMS));
        let options = rng.pick(&["", ", on_unavailable: allow", ", block_for: 1h"]);
        let own = rules(&[&format!("limit: {limit}/hour{options}")]);
        let shared =
            format!("  - {{ name: all, when: {{ path: /a }}, limit: {limit}/hour, algorithm: {algorithm} }}");
        let world = World::new(3, rng.below(u64::MAX), &format!("on_unavailable: deny\n{own}{shared}"));
        let on_both = |user, cost| Call { path: Some("/a"), ..Call::check(user, cost) };
        let (place, is_hurried, id) = (rng.index(6), rng.one_in(2), rng.one_in(3).then_some(1));
        pause(2_000).await;
        world.send(place, &Call::check("a", limit)).await;
        pause(2_000).await;
        let call = Call { id, ..on_both("a", cost) };
        let refused = world.send(place, &if is_hurried { call.hurried() } else { call }).await;
        pause(400).await;

        let legal = world.send((place + 1) % 3, &on_both("b", limit / 4).hurried()).await;

        let seen = (own, algorithm, place, is_hurried, id, describe(&legal));
        expect(!refused.is_allowed() && legal.is_allowed(), seen)
    });
}

#[test]
fn a_flood_in_all_regions_leaves_others_the_rest_of_a_shared_limit() {
    sweep_with(6, &[162], async |mut rng| {
        let (own, shared) = (rules(&["limit: 60/s"]), "  - { name: all, limit: 180/s }");
        let world = World::new(3, rng.below(u64::MAX), &format!("on_unavailable: deny\n{own}{shared}"));
        let (has_ids, places) = (rng.one_in(2), rng.pick(&[1, 3]));
        let send = async |at_ms, place, call| {
            pause(at_ms).await;
            world.send(place, &call).await
        };
        let flood =
            (0..750).map(|_| send(rng.below(5_000), rng.index(3), Call::check("b", rng.pick(&[1, 2, 5]))));
        let flood = join_all(flood);
        let legal = (0..150).map(|nth| {
            send(nth * 33, rng.index(places), Call { id: has_ids.then_some(nth), ..Call::check("a", 1) })
        });

        let (_, answers) = tokio::join!(flood, join_all(legal));

        let refused: Vec<_> = answers.iter().filter(|answer| !answer.is_allowed()).map(describe).collect();
        expect(refused.is_empty(), (has_ids, places, refused.len(), refused.last()))
    });
}

/// A sliding log dates leased tokens by their report, so its first window also holds some that were spent before it.
#[test]
fn a_caller_in_all_regions_gets_three_quarters_of_a_limit_even_if_it_was_just_lowered() {
    sweep_with(16, &[18], async |mut rng| {
        let (algorithm, first_rate) = (rng.pick(&ALGORITHMS), rng.pick(&[35, 1_000]));
        let text = rules(&[&format!("limit: {first_rate}/s, algorithm: {algorithm}, on_unavailable: deny")]);
        let (world, change_ms) = (World::new(3, rng.below(u64::MAX), &text), 3_000 + rng.below(1_000));
        let first_place = rng.pick(&[0, 3]);
        let send = async |at_ms: u64, place| {
            pause(at_ms).await;
            let answer = world.send(place, &Call::check("a", 1)).await;
            (!answer.is_allowed()).then(|| (at_ms, describe(&answer)))
        };

        let calls = join_all((0..180).map(|nth| send(nth * 38, first_place + rng.index(3))));
        let (refused, ()) = tokio::join!(calls, async {
            pause(change_ms).await;
            world.set_override("a", "35/s");
        });

        let refused: Vec<_> = refused.into_iter().flatten().collect();
        let refused_max = if algorithm == "sliding_log" && first_rate > 35 { 7 } else { 0 };
        let is_in_first_window = |(at_ms, _): &(u64, _)| (change_ms..change_ms + 1_000).contains(at_ms);
        expect(
            refused.len() <= refused_max && refused.iter().all(is_in_first_window),
            (algorithm, first_rate, first_place, change_ms, refused),
        )
    });
}
