//! A sidecar loses its connections or its node, while all owners stay healthy.

use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::join_all;
use leasehold_client::NodeStream;
use leasehold_decide::Usage;

use crate::world::{Call, World, pause, rules};
use crate::{Rng, expect, ratelimit, sweep};

const CALLS: u64 = 600;
/// A call takes up to 4 ms.
const IN_FLIGHT_MAX: u64 = 2;
/// Under this option, the calls are usage reports.
const REPORTS: &str = "post_paid: true";

#[derive(Clone, Copy)]
enum Fault {
    /// A proxy in between breaks all connections.
    Reset,
    PlannedStop,
    /// The node's connections deliver nothing for half a second.
    Freeze,
}

impl Fault {
    async fn inject(self, world: &World, node: usize) {
        match self {
            Self::Reset => world.listeners.iter().for_each(|listener| listener.reset_connections()),
            Self::PlannedStop => world.listeners[node].service.drain(),
            Self::Freeze => {
                world.listeners[node].set_frozen(true);
                pause(500).await;
                world.listeners[node].set_frozen(false);
            }
        }
    }
}

#[derive(Debug)]
struct Outcome {
    option: &'static str,
    /// The calls that got an error or their failure mode.
    undecided: usize,
    /// By rule, over all users.
    used: Vec<u64>,
}

impl Outcome {
    /// A check that is sent again can be charged twice, but a report cannot.
    fn has_counted_all(&self, resent: u64) -> bool {
        let most = if self.option == REPORTS { CALLS } else { CALLS + resent };
        self.undecided == 0 && self.used.iter().all(|used| (CALLS..=most).contains(used))
    }
}

/// Sends a legal call every 2 ms through one sidecar, with the fault after half of them.
async fn run(fault: Fault, is_hurried: bool, mut rng: Rng) -> Outcome {
    let option = rng.pick(&["", "lease: never", "on_unavailable: deny", REPORTS]);
    let limits = ["10000/day", "100000/month"]
        .map(|limit| format!("limit: {limit}, algorithm: fixed_window, {option}"));
    let (count, users) = (1 + rng.index(2), rng.pick(&[3, 150]));
    let world = World::with_all_addresses(rng.below(u64::MAX), &rules(&[&*limits[0], &limits[1]][..count]));
    world.cluster.reply_ms.store(2, Relaxed);
    let send = async |nth: u64| {
        pause(100 + 2 * nth).await;
        let call = Call::check(&(nth % users).to_string(), 1);
        let call = if is_hurried { call.hurried() } else { call };
        let call = if option == REPORTS { call.recording(Usage::Report) } else { call };
        call.send(&world.processes[0]).await.ok()
    };
    let inject = async {
        pause(700 + rng.below(50)).await;
        let link = world.processes[0].authority().upstream();
        let primary = link.stream.as_ref().and_then(NodeStream::peer).expect("a connection").node;
        let node = usize::try_from(primary.0).expect("an index") + usize::from(rng.one_in(3));
        fault.inject(&world, node % world.listeners.len()).await;
    };

    let (answers, ()) = tokio::join!(join_all((0..CALLS).map(send)), inject);

    pause(3_000).await;
    let mut used = vec![0; count];
    for user in 0..users {
        let usage = Call::check(&user.to_string(), 0).used(&world.processes[3]).await;
        used.iter_mut().zip(usage).for_each(|(sum, (used, ..))| *sum += used);
    }
    let undecided =
        answers.iter().filter(|answer| answer.as_ref().is_none_or(|answer| answer.degraded)).count();
    Outcome { option, undecided, used }
}

#[test]
fn a_planned_stop_changes_no_answer_and_no_count() {
    sweep(12, async |mut rng| {
        let outcome = run(Fault::PlannedStop, rng.one_in(2), rng).await;
        expect(outcome.has_counted_all(0), outcome)
    });
}

#[test]
fn a_reset_connection_makes_no_call_late() {
    sweep(12, async |mut rng| {
        let outcome = run(Fault::Reset, !rng.one_in(3), rng).await;
        expect(outcome.has_counted_all(IN_FLIGHT_MAX), outcome)
    });
}

#[test]
fn a_resent_check_is_not_refused_by_its_own_charge_of_a_small_limit() {
    sweep(12, async |mut rng| {
        let hits = ratelimit::file(1_000, "minute")
            .replace("minute, requests_per_unit: 10 ", "day, requests_per_unit: 1 ");
        let text = if rng.one_in(2) { hits } else { rules(&["limit: 100/min", "limit: 1/day"]) };
        let world = World::with_all_addresses(rng.below(u64::MAX), &text);
        pause(500).await;
        world.cluster.reply_ms.store(20, Relaxed);
        let call = Call { second: Some(("b", 1)), ..Call::check("a", 1) };
        let (answer, ()) = tokio::join!(world.send(0, &call), async {
            pause(10).await;
            Fault::Reset.inject(&world, 0).await;
        });
        expect(answer.is_allowed() && !answer.degraded, text)
    });
}

#[test]
fn a_resent_check_starts_no_lockout() {
    sweep(16, async |mut rng| {
        let (limit, rest) = rng.pick(&[("2/s", 1), ("1000/day", 999), ("100/min, burst: 1000", 999)]);
        let text = rules(&["limit: 10000/min", &format!("limit: {limit}, block_for: 1h")]);
        let world = World::with_all_addresses(rng.below(u64::MAX), &text);
        pause(500).await;
        world.cluster.reply_ms.store(20, Relaxed);
        let call = Call::check("a", 1);
        tokio::join!(world.send(0, &call), async {
            pause(10).await;
            Fault::Reset.inject(&world, 0).await;
        });
        expect(world.send(0, &Call::check("a", rest)).await.is_allowed(), text)
    });
}

#[test]
fn calls_that_have_time_outlast_a_frozen_node() {
    sweep(8, async |rng| {
        let outcome = run(Fault::Freeze, false, rng).await;
        expect(outcome.has_counted_all(IN_FLIGHT_MAX), outcome)
    });
}

#[test]
fn a_sidecar_behind_a_proxy_leaves_a_frozen_node_within_a_quarter_of_a_second() {
    sweep(8, async |rng| {
        let outcome = run(Fault::Freeze, true, rng).await;
        expect(outcome.undecided <= 125, outcome)
    });
}
