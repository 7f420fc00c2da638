//! A caller that its own limit refuses takes nothing from a limit that it shares with others.

use futures_util::future::join_all;
use leasehold_decide::Usage;

use crate::spaced::describe;
use crate::world::{Call, World, pause, rules};
use crate::{ALGORITHMS, expect, sweep};

const OPTIONS: [&str; 7] =
    ["", "", "", ", block_for: 1s", ", post_paid: true", ", lease: never", ", on_unavailable: deny"];

#[test]
fn a_burst_beyond_a_post_paid_quota_takes_nothing_from_a_shared_limit() {
    sweep(40, async |mut rng| {
        let (algorithm, cost) = (rng.pick(&ALGORITHMS), rng.pick(&[10, 100, 1_000]));
        let is_in_debt = cost == 10 || rng.one_in(2);
        let quota = format!("limit: 1000/day, algorithm: {algorithm}, post_paid: true");
        let shared =
            format!("  - {{ name: all, limit: {}/s{} }}", 50 * cost, rng.pick(&["", ", block_for: 1m"]));
        let world = World::new(1, rng.below(u64::MAX), &(rules(&[&quota]) + &shared));
        if is_in_debt {
            world
                .send(0, &Call { usage: Some((Usage::Report, Some("r0"))), ..Call::check("a", 1_500) })
                .await;
            pause(2_000).await;
        }
        let (place, flood) = (1 + rng.index(world.processes.len() - 1), Call::check("a", cost));
        let legal = async |nth: u64| {
            pause(nth).await;
            world.send(0, &Call::check(&nth.to_string(), cost)).await.is_allowed()
        };

        let (_, legal) =
            tokio::join!(join_all((0..300).map(|_| world.send(place, &flood))), join_all((0..15).map(legal)));

        expect(legal.iter().all(|&is_allowed| is_allowed), (quota, cost, is_in_debt, place, legal))
    });
}

#[test]
fn a_steady_flood_takes_nothing_from_a_shared_limit() {
    sweep(40, async |mut rng| {
        let mut rule = |limits: &[(u64, &str)]| {
            let ((tokens, period), algorithm) = (rng.pick(limits), rng.pick(&ALGORITHMS));
            (tokens, format!("limit: {tokens}/{period}, algorithm: {algorithm}{}", rng.pick(&OPTIONS)))
        };
        let (_, own) = rule(&[(45, "s"), (60, "s"), (100, "min"), (200, "day")]);
        let (tokens, shared) = rule(&[(400, "s"), (3_000, "min"), (6_000, "min"), (5_000, "day")]);
        let (file, regions) =
            (format!("{}  - {{ name: all, {shared} }}", rules(&[&own])), rng.pick(&[1, 1, 3]));
        let world = World::new(regions, rng.below(u64::MAX), &file);
        let (cost, gap_ms) = rng.pick(&[(40, 20), (40, 100), (7, 20), (1, 5)]);
        let (places, has_ids) = ([0; 2].map(|_| rng.index(world.processes.len())), rng.one_in(5));
        let is_hurried = regions == 1 && rng.one_in(2);
        let send = async |user, cost, nth: u64, gap_ms| {
            pause(nth * gap_ms).await;
            let call = Call { id: (has_ids && user == "a").then_some(nth), ..Call::check(user, cost) };
            let place = places[usize::from(nth.is_multiple_of(2))];
            world.send(place, &if is_hurried { call.hurried() } else { call }).await
        };

        let (flood, legal) = tokio::join!(
            join_all((0..4_000 / gap_ms).map(|nth| send("a", cost, nth, gap_ms))),
            join_all((0..40).map(|nth| send("b", 1, nth, 100)))
        );

        pause(2_000).await;
        let admitted = 40 + cost * flood.iter().filter(|answer| answer.is_allowed()).count() as u64;
        let peek = world.send(0, &Call::check("c", 0)).await;
        let used = tokens - peek.matched().nth(1).expect("the shared rule").remaining();
        let refused: Vec<_> = legal.iter().filter(|answer| !answer.is_allowed()).map(describe).collect();
        expect(
            used <= admitted && refused.is_empty(),
            (
                own,
                shared,
                regions,
                (cost, gap_ms, has_ids, is_hurried),
                (admitted, used),
                refused.len(),
                refused.first(),
            ),
        )
    });
}
