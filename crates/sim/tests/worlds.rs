//! A short sweep, regression seeds, and checks that a seed reproduces its run exactly.

use std::process::Command;

use leasehold_sim::sweep::sweep;
use leasehold_sim::{Outcome, replay, run};

/// Long enough for faults, recovery, and a healthy period after it.
const SECONDS: u64 = 40;

fn describe(outcome: &Outcome) -> String {
    let again = format!("leasehold-sim replay --seed {} --seconds {SECONDS}", outcome.seed);
    format!("{:?}; again: {again}", outcome.findings)
}

#[test]
fn every_promise_holds_in_a_few_dozen_worlds() {
    let swept = sweep(0, 32, SECONDS, 2, false);
    let failed: Vec<String> = swept.failed.iter().map(describe).collect();
    assert!(failed.is_empty(), "{failed:#?}");
    assert_eq!(swept.worlds, 32);
    assert!(swept.units > 10_000, "{} units admitted: that tries nothing", swept.units);
}

#[test]
fn how_many_worlds_run_at_a_time_changes_nothing() {
    let (one, two) = (sweep(500, 4, SECONDS, 1, false), sweep(500, 4, SECONDS, 2, false));
    assert_eq!((one.hash, one.events, one.units), (two.hash, two.events, two.units));
}

#[test]
fn a_seed_is_one_world_and_another_seed_another() {
    assert_eq!(run(7, SECONDS).hash, run(7, SECONDS).hash);
    assert_ne!(run(7, SECONDS).hash, run(8, SECONDS).hash);
}

#[test]
fn the_same_happens_in_two_processes() {
    let twice = Command::new(env!("CARGO_BIN_EXE_leasehold-sim"))
        .args(["twice", "--seed", "11", "--seconds", "40"])
        .output()
        .expect("the simulator runs");
    let output =
        String::from_utf8_lossy(&twice.stdout).into_owned() + &String::from_utf8_lossy(&twice.stderr);
    assert!(twice.status.success() && output.contains("twice the same"), "{output}");
}

#[test]
fn recording_a_trace_does_not_change_the_run() {
    let (silent, traced) = (run(3, SECONDS), replay(3, SECONDS));
    assert_eq!(silent.hash, traced.hash);
    assert!(silent.story.is_empty() && traced.story.iter().any(|(_, what)| what.contains("leads group 0")));
}

/// Seeds that once found a bug, the last two in the checker. A seed gives another world at another length, so each has its
/// own.
#[test]
fn worlds_that_found_something_once_find_nothing_now() {
    for (seed, seconds) in [(0, 120), (6, 120), (9, 120), (11, 120), (39, 60), (1239, 120), (1240, 120)] {
        let outcome = run(seed, seconds);
        assert_eq!(outcome.findings, [], "seed {seed} of {seconds} s");
    }
}

#[test]
fn no_order_of_a_few_steps_around_a_standing_lease_overshoots() {
    let explored = leasehold_sim::standing_model::explore(5);
    assert_eq!(explored.counterexample, None);
    assert!(explored.sequences > 40_000, "{explored:?}");
}

#[test]
fn messages_per_decision_do_not_grow_with_the_fleet() {
    let per_thousand = |nodes, sidecars| {
        let (outcome, traffic) = leasehold_sim::run_fleet(3, nodes, sidecars, SECONDS);
        assert_eq!(outcome.findings, []);
        traffic.per_thousand().iter().sum::<u64>()
    };
    let (small, large) = (per_thousand(9, 30), per_thousand(24, 120));
    assert!(small > 0 && large <= small + small / 5, "{small}, {large}");
}
