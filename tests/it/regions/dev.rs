//! `leasehold dev --regions`: a sidecar per region, and the statistics that it prints.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use leasehold_tests::binary::leasehold;
use leasehold_tests::{Deadline, Process};
use rustix::process::Signal;

/// Enough for a debug build to bootstrap on a busy machine.
const READY_WITHIN: Duration = Duration::from_secs(90);
/// Sidecars need a few seconds to estimate demand and size their leases.
const WARM_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// One row of the statistics. `hops` is the number of owner calls per 1,000 decisions.
#[derive(Clone, Copy, Debug)]
struct Second {
    decisions: u64,
    by_lease: u64,
    hops: f64,
}

/// Parses the rows by region, skipping seconds without a decision.
fn seconds(printed: &str) -> BTreeMap<String, Vec<Second>> {
    let mut regions: BTreeMap<String, Vec<Second>> = BTreeMap::new();
    for line in printed.lines() {
        let [_, region, decisions, _, by_lease, _, _, _, hops, _, _] =
            line.split_whitespace().collect::<Vec<_>>()[..]
        else {
            continue;
        };
        if let (Ok(decisions), Ok(by_lease), Ok(hops)) = (decisions.parse(), by_lease.parse(), hops.parse()) {
            let second = Second { decisions, by_lease, hops };
            regions.entry(region.to_owned()).or_default().push(second);
        }
    }
    regions
}

/// Whether leases now decide over 90 % of checks, and owner calls have more than halved.
fn leases_took_over(seconds: &[Second]) -> bool {
    let first = seconds.first().map_or(0.0, |second| second.hops);
    let last = seconds.last().filter(|second| second.by_lease * 10 > second.decisions * 9);
    last.is_some_and(|last| last.hops * 2.0 < first)
}

#[test]
fn dev_starts_a_sidecar_per_region_and_shows_owner_calls_decreasing() {
    let mut dev = Process::spawn(
        "dev",
        Command::new(leasehold())
            .args(["dev", "--regions", "eu,us", "--rtt", "eu-us=20ms", "--nodes", "1"])
            .args(["--load", "100"])
            .args(["--http", "127.0.0.1:0", "--admin", "127.0.0.1:0"]),
    );
    dev.wait_for_text("hops/k", READY_WITHIN);
    let banner = dev.printed();
    assert!(banner.contains("eu-edge") && banner.contains("us-edge"), "{banner}");
    let deadline = Deadline::after(WARM_UP_TIMEOUT);
    while !["eu", "us"]
        .iter()
        .all(|region| seconds(&dev.printed()).get(*region).is_some_and(|it| leases_took_over(it)))
    {
        assert!(!deadline.passed(), "owner calls did not decrease:\n{}", dev.printed());
        std::thread::sleep(Duration::from_millis(100));
    }
    let printed = dev.printed();
    // Commands to paste are not wrapped, nor are the warnings that a busy machine causes.
    let unwrapped = |line: &str| ["curl", " -d ", " WARN "].iter().any(|mark| line.contains(mark));
    assert!(printed.lines().all(|line| line.chars().count() <= 80 || unwrapped(line)), "{printed}");
    assert!(!printed.contains('\x1b'), "{printed}");
    dev.signal(Signal::INT);
    assert_eq!(dev.wait(Duration::from_secs(30)).code(), Some(0), "{}", dev.printed());
}
