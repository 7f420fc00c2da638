//! Checks the machine's clock and file descriptor limit.

use std::fs;

use leasehold_node::clock;
use leasehold_service::descriptors::needed;
use rustix::process::{Resource, getrlimit};

use super::Findings;
use crate::commands::config::ProcessConfig;

const CLOCK_SOURCE: &str = "/sys/devices/system/clocksource/clocksource0/current_clocksource";

/// Reading these takes about a microsecond instead of 20 ns, and every decision reads the clock.
const SLOW_SOURCES: [&str; 3] = ["hpet", "acpi_pm", "jiffies"];

/// The first of January 2025: a wall clock before it was never set.
const EARLIEST_UNIX_SECS: u64 = 1_735_689_600;

/// Checks the local clock. Skew is checked with the peers.
pub(super) fn clock(findings: &mut Findings) {
    let source = fs::read_to_string(CLOCK_SOURCE).ok();
    check_clock(source.as_deref().map(str::trim), clock::wall().epoch_seconds(), findings);
}

pub(super) fn check_clock(source: Option<&str>, unix_secs: u64, findings: &mut Findings) {
    if unix_secs < EARLIEST_UNIX_SECS {
        let message = format!("the wall clock was never set: it is {unix_secs} s after 1970");
        findings.fail(
            "clock",
            message,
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
pub(super) fn file_descriptors(process_config: &ProcessConfig, findings: &mut Findings) {
    // `intake` is the section of the configuration that limits connections and requests.
    let (connections, has_peers) = match process_config {
        ProcessConfig::Node(node) => (node.intake.connections_max, node.cluster.is_some()),
        ProcessConfig::Edge(edge) => (edge.intake.connections_max, false),
    };
    // A server raises its soft limit to the hard limit.
    let limit = getrlimit(Resource::Nofile).maximum;
    check_file_descriptors(limit, connections, needed(connections, has_peers), findings);
}

/// A `limit` of `None` is unlimited.
pub(super) fn check_file_descriptors(
    limit: Option<u64>,
    connections: u32,
    needed: u64,
    findings: &mut Findings,
) {
    let Some(limit) = limit.filter(|limit| *limit < needed) else {
        let limit = limit.map_or_else(|| "no limit".to_owned(), |limit| limit.to_string());
        return findings.ok("files", format!("{limit} open files, {needed} needed at most"));
    };
    let message = format!(
        "{limit} files may be open, and {connections} connections plus other files need {needed}: further connections are closed immediately"
    );
    let next_step = format!(
        "LimitNOFILE={needed} in its unit, ulimit -Hn {needed} in a shell, or lower intake.connections_max"
    );
    findings.warn("files", message, next_step);
}
