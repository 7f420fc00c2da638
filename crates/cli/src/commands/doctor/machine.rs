//! The machine: its clocks and how many files a process may have open.

use std::fs;

use leasehold_node::clock;
use leasehold_service::descriptors::needed;
use rustix::process::{Resource, getrlimit};

use super::Findings;
use crate::commands::config::Read;

/// Where Linux says what it reads time from.
const CLOCK_SOURCE: &str = "/sys/devices/system/clocksource/clocksource0/current_clocksource";

/// Sources that are read by a device or an interrupt: each reading takes a microsecond, not some twenty nanoseconds, and a
/// decision reads a clock.
const SLOW_SOURCES: [&str; 3] = ["hpet", "acpi_pm", "jiffies"];

/// The first of January 2025: a wall clock before it was never set.
const EARLIEST_UNIX_SECS: u64 = 1_735_689_600;

/// Clocks, as far as one machine can tell.
pub(super) fn clock(findings: &mut Findings) {
    let source = fs::read_to_string(CLOCK_SOURCE).ok();
    judge_clock(source.as_deref().map(str::trim), clock::wall().0 / 1_000_000_000, findings);
}

pub(super) fn judge_clock(source: Option<&str>, unix_secs: u64, findings: &mut Findings) {
    if unix_secs < EARLIEST_UNIX_SECS {
        let says = format!("the wall clock was never set: it is {unix_secs} s after 1970");
        findings.fail(
            "clock",
            says,
            "start a time service, such as chrony; calendar windows count by this clock",
        );
    }
    match source {
        Some(slow) if SLOW_SOURCES.contains(&slow) => findings.warn(
            "clock",
            format!("the machine reads time from {slow}, which takes microseconds a reading"),
            "choose tsc or kvm-clock: boot with clocksource=tsc",
        ),
        Some(source) => findings.ok("clock", format!("boot-time clock read from {source}")),
        None => findings.ok("clock", "boot-time clock can be read; the system does not say from what"),
    }
}

/// Whether there are descriptors for all connections that the configuration lets in.
pub(super) fn descriptors(read: &Read, findings: &mut Findings) {
    let (connections, has_peers) = match read {
        Read::Node(node) => (node.intake.connections_max, node.cluster.is_some()),
        Read::Edge(edge) => (edge.intake.connections_max, false),
    };
    // What serves raises its limit as far as it may.
    let limit = getrlimit(Resource::Nofile).maximum;
    judge_descriptors(limit, connections, needed(connections, has_peers), findings);
}

/// `limit`: `None` is without one.
pub(super) fn judge_descriptors(limit: Option<u64>, connections: u32, needed: u64, findings: &mut Findings) {
    let Some(limit) = limit.filter(|limit| *limit < needed) else {
        let limit = limit.map_or_else(|| "no limit".to_owned(), |limit| limit.to_string());
        return findings.ok("files", format!("{limit} open files, {needed} needed at most"));
    };
    let says = format!(
        "{limit} files may be open, and {connections} connections plus other files need {needed}: further connections are closed immediately"
    );
    let next = format!(
        "LimitNOFILE={needed} in its unit, ulimit -Hn {needed} in a shell, or lower intake.connections_max"
    );
    findings.warn("files", says, next);
}
