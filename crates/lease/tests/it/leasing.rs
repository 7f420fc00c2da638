//! The benchmark's simulation, small: leases keep to their limits and cost about what they should, and the meters by which
//! that is known see what the other policies do.

#![expect(clippy::print_stdout, reason = "figures beside a failure")]

#[path = "../../benches/leases/sim/mod.rs"]
mod sim;

use sim::{ALL, COLUMNS, PolicyKind, Report, Workload};

const SMALL: Workload = Workload {
    keys: 20,
    per_second: 3_000,
    limit_per_second: 300,
    limit_burst: 300,
    bursts: true,
    seconds: 8,
    seed: 7,
};
/// Timer wake-ups per 1,000 decisions. A wallet that spins has about a million.
const WAKES_MAX: u64 = 400;

fn run(which: PolicyKind) -> Report {
    let report = sim::run(which, SMALL, false);
    println!("{} {COLUMNS}\n{report}", which.name());
    report
}

#[test]
fn leases_by_brokers_cost_few_calls_and_little_undershoot_and_never_overshoot() {
    let report = run(PolicyKind::Brokers);
    assert_eq!(report.overshoot_ppm, 0);
    assert!(report.wan_per_1000() <= 60.0);
    assert!(report.undershoot_percent() <= 5.0);
    assert!(report.added_ms() <= 8.0);
    assert!(report.wakes * 1_000 <= WAKES_MAX * report.decisions, "{} timers rang", report.wakes);
}

#[test]
fn leases_from_the_owners_themselves_never_overshoot() {
    let report = run(PolicyKind::Leases);
    assert_eq!(report.overshoot_ppm, 0);
    assert!(report.undershoot_percent() <= 5.0);
    assert!(report.wakes * 1_000 <= WAKES_MAX * report.decisions, "{} timers rang", report.wakes);
}

#[test]
fn owners_that_crash_six_times_never_overshoot() {
    for which in [PolicyKind::Leases, PolicyKind::Brokers] {
        let report = sim::run(which, Workload { seconds: 15, ..SMALL }, true);
        assert_eq!(report.overshoot_ppm, 0, "{}", which.name());
    }
}

#[test]
fn the_meters_see_what_the_other_policies_do() {
    for which in ALL {
        let report = run(which);
        match which {
            PolicyKind::AskPerRequest => {
                assert_eq!((report.calls, report.waited), (report.decisions, report.admitted));
                assert_eq!(report.overshoot_ppm, 0);
            }
            PolicyKind::Static => {
                assert_eq!((report.calls, report.overshoot_ppm), (0, 0));
                assert!(report.undershoot_percent() > 2.0);
            }
            PolicyKind::Optimistic => assert!(report.overshoot_ppm > 100_000),
            PolicyKind::Leases | PolicyKind::Brokers => assert_eq!(report.overshoot_ppm, 0),
            // How far these go depends on the traffic.
            PolicyKind::FixedBatch(_) | PolicyKind::QuarterOfRemaining | PolicyKind::Uncoupled => {}
        }
    }
}

#[test]
fn a_seed_gives_one_table() {
    assert_eq!(run(PolicyKind::Brokers), run(PolicyKind::Brokers));
}
