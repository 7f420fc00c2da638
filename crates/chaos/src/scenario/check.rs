//! Validates a parsed scenario: unknown names, impossible faults and numbers out of range.

use leasehold_limit::KeySecret;
use leasehold_limit::rules::parse;

use super::settings::NODES_PER_REGION;
use super::{
    EndpointKind, FaultKind, FaultSpec, LimitSpec, LoadSpec, NumberOrRange, Phases, Scenario, Target,
    Topology, rules_yaml,
};
use crate::check::reached::STATES;
use crate::workload::RATE_MAX;

/// The most processes in one run. They share one machine, whose scheduler is not what is tested.
const PROCESSES_MAX: usize = 16;

/// The longest phase, because a run's history is checked in memory.
const PHASE_S_MAX: u64 = 3_600;

/// The most checks in flight, and the most keys, of one load.
const WORKERS_MAX: u64 = 64;
const KEYS_MAX: u64 = 100_000;

/// The most datagrams or requests per second of a flood.
const FLOOD_MAX: f64 = 5_000.0;

/// The field, what is wrong with it, and what to write instead.
type FieldError = (String, String, String);

pub(super) fn mistake<T>(
    field: impl Into<String>,
    message: impl Into<String>,
    fix: impl Into<String>,
) -> Result<T, FieldError> {
    Err((field.into(), message.into(), fix.into()))
}

/// # Errors
/// The first mistake.
pub(super) fn check(scenario: &Scenario) -> Result<(), FieldError> {
    check_topology(&scenario.topology)?;
    let Phases { faults_s, recovery_s, steady_s } = scenario.phases;
    for (name, seconds) in [("faults_s", faults_s), ("recovery_s", recovery_s), ("steady_s", steady_s)] {
        in_range(format!("phases.{name}"), seconds, 1, PHASE_S_MAX)?;
    }
    for number in 0..scenario.limits.len() {
        check_limit(&scenario.limits[..=number])?;
    }
    for (number, load) in scenario.loads.iter().enumerate() {
        check_load(scenario, number, load)?;
    }
    let rate: u64 = scenario.loads.iter().map(|load| u64::from(load.rate)).sum();
    if rate > u64::from(RATE_MAX) {
        return mistake(
            "load.rate",
            format!("{rate} checks per second in total"),
            format!("send at most {RATE_MAX}"),
        );
    }
    check_expectations(scenario)?;
    scenario.faults.iter().enumerate().try_for_each(|(number, fault)| check_fault(scenario, number, fault))
}

fn in_range(field: impl Into<String>, value: u64, least: u64, most: u64) -> Result<(), FieldError> {
    if (least..=most).contains(&value) {
        return Ok(());
    }
    mistake(field, format!("{value} is out of range"), format!("write {least} to {most}"))
}

fn check_topology(topology: &Topology) -> Result<(), FieldError> {
    if topology.nodes == 0 || topology.nodes.saturating_add(topology.edges) > PROCESSES_MAX {
        let message = format!("{} nodes and {} sidecars", topology.nodes, topology.edges);
        return mistake(
            "topology.nodes",
            message,
            format!("run at least one node, and at most {PROCESSES_MAX} processes"),
        );
    }
    if !topology.shards.is_power_of_two() {
        return mistake(
            "topology.shards",
            format!("{} is not a power of two", topology.shards),
            "write 8, for example",
        );
    }
    let is_name = |name: &&String| {
        !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    if let Some(region) = topology.regions.iter().find(|region| !is_name(region)) {
        return mistake("topology.regions", format!("{region:?} is not a name"), "use letters, digits and -");
    }
    if topology.between_regions_ms > 0 && topology.regions.len() < 2 {
        return mistake("topology.between_regions_ms", "a delay needs two regions", "name them in regions");
    }
    in_range("topology.between_regions_ms", topology.between_regions_ms, 0, 1_000)
}

/// Checks the last of these limits.
fn check_limit(limits: &[LimitSpec]) -> Result<(), FieldError> {
    let [earlier @ .., limit] = limits else { return Ok(()) };
    let field = |name: &str| format!("limit[{}].{name}", earlier.len());
    in_range(field("amount"), limit.amount, 1, u64::from(u32::MAX))?;
    in_range(field("period_s"), limit.period_s, 1, u64::from(u32::MAX))?;
    if limit.burst.is_some() && !limit.has_burst() {
        return mistake(field("burst"), "only buckets have a burst", "leave it out");
    }
    let errors = parse("rules", &rules_yaml(limits), &KeySecret::new([0; 16])).err().unwrap_or_default();
    errors.into_iter().next().map_or(Ok(()), |error| {
        mistake(field(error.field.rsplit('.').next().unwrap_or_default()), error.message, error.fix)
    })
}

/// A *load* is one stream of checks. With `ids`, each carries a request id.
fn check_load(scenario: &Scenario, number: usize, load: &LoadSpec) -> Result<(), FieldError> {
    let field = |name: &str| format!("load[{number}].{name}");
    let known = |name: &String| scenario.limits.iter().any(|limit| limit.name == *name);
    if load.limits.is_empty() {
        return mistake(field("limits"), "the list is empty", "name a [[limit]]");
    }
    if let Some(unknown) = load.limits.iter().find(|name| !known(name)) {
        return mistake(field("limits"), format!("no limit is named {unknown:?}"), "name a [[limit]]");
    }
    in_range(field("keys"), load.key_count as u64, 1, KEYS_MAX)?;
    in_range(field("rate"), load.rate.into(), 1, RATE_MAX.into())?;
    in_range(field("workers"), load.workers.into(), 1, WORKERS_MAX)?;
    in_range(field("cost"), load.cost, 1, u32::MAX.into())?;
    if load.endpoints == EndpointKind::Edges && scenario.topology.edges == 0 {
        return mistake(
            field("endpoints"),
            "there are no sidecars",
            "set topology.sidecars, or write \"nodes\"",
        );
    }
    if load.endpoints == EndpointKind::Edges && load.ids {
        return mistake(field("ids"), "a request with an id bypasses a sidecar's leases", "leave ids out");
    }
    if load.timeout_ms.is_some() && !load.ids {
        return mistake(
            field("timeout_ms"),
            "only a request with an id can be looked up afterwards",
            "set ids = true",
        );
    }
    // A load with surges sends only during the last `for_ms` of each `every_ms`.
    if load.surges.is_some_and(|surges| !(1..surges.every_ms).contains(&surges.for_ms)) {
        return mistake(
            field("surges.for_ms"),
            "it would send never or always",
            "write at least 1, and less than every_ms",
        );
    }
    Ok(())
}

fn check_expectations(scenario: &Scenario) -> Result<(), FieldError> {
    let expectations = &scenario.expectations;
    if let Some(unknown) = expectations.must_reach.iter().find(|name| !STATES.contains(&name.as_str())) {
        return mistake(
            "expect.must_reach",
            format!("{unknown:?} is not a state"),
            format!("name one of {}", STATES.join(", ")),
        );
    }
    let bounded = [
        // The longest allowed time without a decision.
        ("stall_max_ms", expectations.stall_max_ms, true),
        ("failover_p50_ms", expectations.failover_p50_ms, true),
        ("failover_max_ms", expectations.failover_max_ms, false),
        ("memory_max_mib", expectations.memory_max_mib, false),
        ("clock_ppm", expectations.clock_drift_ppm, false),
    ];
    for (name, value, needs_load) in bounded {
        in_range(format!("expect.{name}"), value.unwrap_or(0), 0, 1_000_000)?;
        if needs_load && value.is_some() && scenario.loads.is_empty() {
            return mistake(
                format!("expect.{name}"),
                "it is measured on a [[load]]",
                "add one, or leave it out",
            );
        }
    }
    Ok(())
}

fn check_fault(scenario: &Scenario, number: usize, fault: &FaultSpec) -> Result<(), FieldError> {
    let field = |name: &str| format!("fault[{number}].{name}");
    let kind = fault.kind.name();
    match (&fault.target, fault.kind.has_target()) {
        (None, true) => {
            return mistake(
                field("target"),
                format!("{kind} needs a target"),
                "write \"leader\", for example",
            );
        }
        (Some(_), false) => {
            return mistake(field("target"), format!("{kind} takes no target"), "leave it out");
        }
        (Some(target), true) => check_target(scenario, fault.kind, target, field("target"))?,
        (None, false) => {}
    }
    let is = |kind| fault.kind == kind;
    // Each parameter: whether it is given, whether this kind takes it, and whether it then must be given.
    let parameters = [
        ("one_way", fault.one_way.is_some(), is(FaultKind::Cut), false),
        ("seconds", fault.seconds.is_some(), is(FaultKind::ClockStep), true),
        ("percent", fault.percent.is_some(), is(FaultKind::ClockDrift), true),
        ("sync_ms", fault.sync_ms.is_some(), is(FaultKind::SlowDisk), true),
        ("kbit_per_s", fault.kbit_per_s.is_some(), is(FaultKind::SlowLink), true),
        // A throttled node is suspended for this much of every 100 ms, as under a CPU quota.
        ("stopped_ms", fault.stopped_ms.is_some(), is(FaultKind::Throttle), true),
        ("rate", fault.rate.is_some(), is(FaultKind::Flood) || is(FaultKind::GossipAttack), true),
        ("loss_percent", fault.loss_percent.is_some(), is(FaultKind::BadNetwork), false),
        ("duplicate_percent", fault.duplicate_percent.is_some(), is(FaultKind::BadNetwork), false),
        ("reorder_percent", fault.reorder_percent.is_some(), is(FaultKind::BadNetwork), false),
        ("delay_ms", fault.delay_ms.is_some(), is(FaultKind::BadNetwork), false),
        ("jitter_ms", fault.jitter_ms.is_some(), is(FaultKind::BadNetwork), false),
        ("for_s", fault.for_s.is_some(), true, !fault.kind.ends_by_itself()),
    ];
    for (name, given, takes, required) in parameters {
        if given && !takes {
            return mistake(field(name), format!("{kind} does not take it"), "leave it out");
        }
        if !given && takes && required {
            return mistake(field(name), format!("{kind} needs it"), "write a number, or [min, max]");
        }
    }
    check_numbers(number, fault)
}

fn check_target(
    scenario: &Scenario,
    kind: FaultKind,
    target: &Target,
    field: String,
) -> Result<(), FieldError> {
    let topology = &scenario.topology;
    if target.is_edges() && topology.edges == 0 {
        return mistake(field, "there are no sidecars", "set topology.sidecars");
    }
    if target.is_edges() && !kind.applies_to_sidecars() {
        return mistake(field, format!("{} applies to nodes only", kind.name()), "name nodes");
    }
    if let Target::ThisNode(node) = target
        && *node >= topology.nodes
    {
        return mistake(
            field,
            format!("there is no node-{node}"),
            format!("count from 0 to {}", topology.nodes - 1),
        );
    }
    if let Target::Region(region) = target {
        if !topology.regions.contains(region) {
            return mistake(field, format!("there is no region {region:?}"), "name one of topology.regions");
        }
        if !kind.applies_to_sidecars() && !kind.changes_regions() {
            return mistake(
                field,
                format!("{} does not apply to a region", kind.name()),
                "use kill, stop, cut, remove-region or retire-region",
            );
        }
    }
    if kind.changes_regions() { check_region_change(scenario, kind, target, field) } else { Ok(()) }
}

fn check_region_change(
    scenario: &Scenario,
    kind: FaultKind,
    target: &Target,
    field: String,
) -> Result<(), FieldError> {
    let (topology, name) = (&scenario.topology, kind.name());
    if !matches!(target, Target::Region(_)) {
        return mistake(field, format!("{name} applies to a region"), "write region-NAME");
    }
    // The control group must keep its quorum.
    let regions_min = if kind == FaultKind::RetireRegion { 3 } else { 2 };
    if topology.regions.len() < regions_min {
        return mistake("topology.regions", format!("{name} needs {regions_min} regions"), "name more");
    }
    let nodes_min = NODES_PER_REGION * topology.regions.len();
    if topology.nodes < nodes_min {
        let message = format!("{name} needs {NODES_PER_REGION} nodes in each region");
        return mistake("topology.nodes", message, format!("write {nodes_min}"));
    }
    match scenario.loads.iter().position(|load| load.ids) {
        Some(load) => {
            mistake(format!("load[{load}].ids"), format!("{name} forgets replies"), "leave ids out")
        }
        None => Ok(()),
    }
}

fn check_numbers(number: usize, fault: &FaultSpec) -> Result<(), FieldError> {
    let field = |name: &str| format!("fault[{number}].{name}");
    let within = |name: &str, parameter: Option<NumberOrRange>, least: f64, most: f64| {
        let (from, to) = parameter.map_or((least, most), NumberOrRange::bounds);
        if !(least <= from && from <= to && to <= most) {
            return mistake(
                field(name),
                format!("{:?} is out of range", NumberOrRange::Between([from, to])),
                format!("write {least} to {most}, as one number or as [min, max]"),
            );
        }
        Ok(())
    };
    within("at_s", Some(fault.at_s), 0.0, 3_600.0)?;
    within("every_s", fault.every_s, 0.5, 3_600.0)?;
    within("for_s", fault.for_s, 0.1, 600.0)?;
    within("seconds", fault.seconds, -1_000_000.0, 1_000_000.0)?;
    within("percent", fault.percent, -10.0, 10.0)?;
    within("sync_ms", fault.sync_ms, 1.0, 2_000.0)?;
    within("kbit_per_s", fault.kbit_per_s, 100.0, 1_000_000.0)?;
    within("stopped_ms", fault.stopped_ms, 1.0, 99.0)?;
    within("rate", fault.rate, 1.0, FLOOD_MAX)?;
    within("loss_percent", fault.loss_percent, 0.0, 50.0)?;
    within("duplicate_percent", fault.duplicate_percent, 0.0, 50.0)?;
    within("reorder_percent", fault.reorder_percent, 0.0, 50.0)?;
    within("delay_ms", fault.delay_ms, 0.0, 1_000.0)?;
    within("jitter_ms", fault.jitter_ms, 0.0, 1_000.0)
}
