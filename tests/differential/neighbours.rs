//! A caller that its own limit refuses takes nothing from a limit that it shares with others.

use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::join_all;
use leasehold_decide::{Decider as _, ResetTarget, Usage};

use crate::spaced::describe;
use crate::world::{Call, World, pause, rules};
use crate::{ALGORITHMS, Rng, expect, sweep, sweep_with};

const OPTIONS: [&str; 7] =
    ["", "", "", ", block_for: 1s", ", post_paid: true", ", lease: never", ", on_unavailable: deny"];

#[test]
fn a_burst_of_a_post_paid_caller_in_debt_takes_nothing_from_a_shared_limit() {
    sweep(40, async |mut rng| {
        let (algorithm, cost) = (rng.pick(&ALGORITHMS), rng.pick(&[2, 10, 100]));
        let quota = format!("limit: 10000/day, algorithm: {algorithm}, post_paid: true");
        let shared =
            format!("  - {{ name: all, limit: {}/s{} }}", 50 * cost, rng.pick(&["", ", block_for: 1m"]));
        let world = World::new(1, rng.below(u64::MAX), &(rules(&[&quota]) + &shared));
        world.send(0, &Call { usage: Some((Usage::Report, Some("r0"))), ..Call::check("a", 15_000) }).await;
        pause(2_000).await;
        let (place, flood) = (1 + rng.index(world.processes.len() - 1), Call::check("a", cost));
        let legal = async |nth: u64| {
            pause(nth).await;
            world.send(0, &Call::check(&nth.to_string(), cost)).await.is_allowed()
        };

        let (_, legal) =
            tokio::join!(join_all((0..300).map(|_| world.send(place, &flood))), join_all((0..15).map(legal)));

        expect(legal.iter().all(|&is_allowed| is_allowed), (quota, cost, place, legal))
    });
}

#[test]
fn a_steady_flood_takes_nothing_from_a_shared_limit() {
    sweep_with(40, &[1_421], async |mut rng| {
        let mut rule = |limits: &[&str]| {
            format!("limit: {}, algorithm: {}{}", rng.pick(limits), rng.pick(&ALGORITHMS), rng.pick(&OPTIONS))
        };
        let (own, shared) = (
            rule(&["45/s", "60/s", "100/min", "200/day"]),
            rule(&["400/s", "3000/min", "6000/min", "5000/day"]),
        );
        let (regions, (cost, gap_ms)) =
            (rng.pick(&[1, 1, 3]), rng.pick(&[(40, 20), (40, 100), (7, 20), (1, 5)]));
        let (has_ids, is_hurried) = (rng.one_in(5), regions == 1 && rng.one_in(2));
        Flood { own, shared, regions, cost, gap_ms, has_ids, is_hurried, ..Flood::default() }
            .run(&mut rng)
            .await
    });
}

/// Its leases are never used up, so they last until they expire. Under a sliding counter the last one ends with the window.
#[test]
fn a_long_flood_loses_no_leased_tokens_on_a_slow_network() {
    sweep_with(12, &[39, 128], async |mut rng| {
        let (own, algorithm) = ("limit: 25/s, burst: 100".to_owned(), rng.pick(&ALGORITHMS));
        let shared = format!("limit: 6000/min, algorithm: {algorithm}");
        let flood = Flood { own, shared, cost: 100, gap_ms: 20, seconds: 12, ..Flood::default() };
        let starts_ms = if algorithm == "sliding_counter" { 48_000 } else { 0 };
        Flood { reply_ms: rng.pick(&[15, 30]), starts_ms, ..flood }.run(&mut rng).await
    });
}

#[test]
fn a_flood_that_best_effort_refuses_for_a_late_owner_takes_no_leased_tokens() {
    sweep(12, async |mut rng| {
        let [own, shared] = ["limit: 100/day", "limit: 6000/min, algorithm: sliding_counter"]
            .map(|limit| format!("{limit}, on_unavailable: best_effort"));
        let (burst, gap_ms) = rng.pick(&[(1, 20), (10, 200)]);
        let flood = Flood { own, shared, cost: 20, burst, gap_ms, is_hurried: true, ..Flood::default() };
        Flood { reply_ms: 15, ..flood }.run(&mut rng).await
    });
}

#[test]
fn a_caller_that_is_locked_out_stops_draining_a_shared_bucket() {
    sweep(12, async |mut rng| {
        let own = format!("limit: {}, block_for: 1h", rng.pick(&["2000/day", "2000/min", "600/min"]));
        let flood = Flood {
            own,
            shared: format!("limit: 500/s{}", rng.pick(&["", ", lease: never"])),
            cost: 100,
            burst: 12,
            gap_ms: 150,
            ..Flood::default()
        };
        Flood { seconds: 12, legal_cost: 10, legal_from_ms: 7_000, ..flood }.run(&mut rng).await
    });
}

#[test]
fn late_requests_that_best_effort_admits_are_charged() {
    sweep(12, async |mut rng| {
        let lease = rng.pick(&["auto", "never"]);
        let limits = ["limit: 1000/day, algorithm: fixed_window", "limit: 10/s"]
            .map(|limit| format!("{limit}, lease: {lease}, on_unavailable: best_effort"));
        let world = World::new(1, rng.below(u64::MAX), &rules(&[&limits[0], &limits[1]]));
        let gap_ms = rng.pick(&[7, 23, 47]);
        world.cluster.commit_ms.store(15, Relaxed);
        world.cluster.reply_ms.store(15, Relaxed);
        let send = async |nth: u64| {
            pause(nth * gap_ms).await;
            u64::from(world.send(0, &Call::check("a", 1).hurried()).await.is_allowed())
        };

        let admitted: u64 = join_all((0..5_000 / gap_ms).map(send)).await.iter().sum();

        let used = 1_000 - world.remaining("a").await[0];
        expect(used.abs_diff(admitted) <= 3, (lease, gap_ms, admitted, used))
    });
}

#[test]
fn a_shared_quota_that_refused_one_large_cost_does_not_go_before_a_floods_own_limit() {
    sweep(12, async |mut rng| {
        let shared = "  - { name: all, limit: 100000/day, algorithm: fixed_window }";
        let world = World::new(1, rng.below(u64::MAX), &(rules(&["limit: 100/min"]) + shared));
        let place = rng.index(world.processes.len());
        let use_up = Call { usage: Some((Usage::Report, Some("all"))), ..Call::check("a", 99_000) };
        for call in [use_up, Call::check("a", 100), Call::check("a", 100), Call::check("b", 950)] {
            world.send(place, &call).await;
        }
        let send = async |at_ms: u64, user: String, cost| {
            pause(at_ms).await;
            world.send(place, &Call::check(&user, cost)).await.is_allowed()
        };

        let (_, legal) = tokio::join!(
            join_all((0..120).map(|nth| send(nth / 12 * 100, "a".into(), 100))),
            join_all((0..70).map(|nth| send(nth / 7 * 100 + nth % 7, nth.to_string(), 1)))
        );

        expect(legal.iter().all(|&is_allowed| is_allowed), (place, legal))
    });
}

#[test]
fn a_shared_limit_whose_lockout_was_reset_does_not_go_before_a_floods_own_limit() {
    sweep(12, async |mut rng| {
        let shared = "  - { name: all, limit: 1000/hour, block_for: 1h }";
        let world = World::new(1, rng.below(u64::MAX), &(rules(&["limit: 200/hour"]) + shared));
        let place = rng.index(world.processes.len());
        let send = async |at_ms: u64, user: String, cost| {
            pause(at_ms).await;
            world.send(place, &Call::check(&user, cost)).await.is_allowed()
        };
        for user in 0..7 {
            assert_eq!(send(0, format!("early-{user}"), 200).await, user < 5);
        }
        let all = ResetTarget { domain: "api", attributes: &[], rule: Some("all") };
        world.processes[place].reset(all).await.expect("a reset");
        assert_eq!([send(2_000, "a".into(), 200).await, send(0, "a".into(), 200).await], [true, false]);

        let (_, legal) = tokio::join!(
            join_all((0..120).map(|nth| send(nth / 12 * 100, "a".into(), 200))),
            join_all((0..70).map(|nth| send(nth / 7 * 100 + nth % 7, nth.to_string(), 1)))
        );

        expect(legal.iter().all(|&is_allowed| is_allowed), (place, legal))
    });
}

/// One caller's bursts at two processes, beside a legal caller.
#[derive(Debug)]
struct Flood {
    own: String,
    shared: String,
    regions: usize,
    reply_ms: u64,
    cost: u64,
    burst: u64,
    gap_ms: u64,
    has_ids: bool,
    is_hurried: bool,
    starts_ms: u64,
    seconds: u64,
    legal_cost: u64,
    legal_from_ms: u64,
}

impl Default for Flood {
    fn default() -> Self {
        Self {
            own: String::new(),
            shared: String::new(),
            regions: 1,
            reply_ms: 0,
            cost: 1,
            burst: 1,
            gap_ms: 20,
            has_ids: false,
            is_hurried: false,
            starts_ms: 0,
            seconds: 4,
            legal_cost: 1,
            legal_from_ms: 0,
        }
    }
}

impl Flood {
    /// Fails if the legal caller is refused, or the shared limit has counted more than was admitted.
    async fn run(self, rng: &mut Rng) -> Result<(), String> {
        let file = format!("{}  - {{ name: all, {} }}", rules(&[&self.own]), self.shared);
        let world = World::new(self.regions, rng.below(u64::MAX), &file);
        world.cluster.reply_ms.store(self.reply_ms, Relaxed);
        let left =
            async || world.send(0, &Call::check("c", 0)).await.matched().last().expect("a rule").remaining();
        let (tokens, places) = (left().await, [0; 2].map(|_| rng.index(world.processes.len())));
        pause(self.starts_ms).await;
        let send = async |at_ms: u64, nth: u64, call: Call| {
            pause(at_ms).await;
            world.send(places[usize::from(nth.is_multiple_of(2))], &call).await
        };
        let flood = (0..self.seconds * 1_000 / self.gap_ms * self.burst).map(|nth| {
            let call = Call { id: self.has_ids.then_some(nth), ..Call::check("a", self.cost) };
            let burst = nth / self.burst;
            send(burst * self.gap_ms, burst, if self.is_hurried { call.hurried() } else { call })
        });
        let legal = (self.legal_from_ms / 50..self.seconds * 20)
            .map(|nth| send(nth * 50 + nth % 7, nth, Call::check(&nth.to_string(), self.legal_cost)));

        let (flood, legal) = tokio::join!(join_all(flood), join_all(legal));

        pause(2_000).await;
        let passed = flood.iter().filter(|answer| answer.is_allowed()).count();
        let admitted = self.legal_cost * legal.len() as u64 + self.cost * passed as u64;
        let used = tokens - left().await;
        let late = flood.iter().filter(|answer| answer.degraded).count();
        let refused: Vec<_> = legal.iter().filter(|answer| !answer.is_allowed()).map(describe).collect();
        expect(
            used <= admitted && refused.is_empty(),
            (admitted, used, late, refused.len(), refused.first(), places, self),
        )
    }
}
