//! A scenario from a TOML file: its topology, limits, loads, faults and expectations.
//!
//! Invariant: a scenario that loads can be run. Anything else is refused with the field and a fix. This module starts no
//! process, and takes all randomness from the run's seed.

mod check;
mod fault;
mod plan;
mod rules;
mod settings;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use serde::Deserialize;
use thiserror::Error;

pub(crate) use fault::{FaultKind, FaultSpec, NumberOrRange, OneWay, Target};
pub(crate) use plan::{Planned, plan};
pub(crate) use rules::{DOMAIN, LimitSpec, rules_yaml};
pub use settings::Settings;
pub(crate) use settings::millis;

/// The name and text of each built-in scenario.
const FILES: &[(&str, &str)] = &[
    ("clock-drift", include_str!("../scenarios/clock-drift.toml")),
    ("clock-steps", include_str!("../scenarios/clock-steps.toml")),
    ("cut-edges", include_str!("../scenarios/cut-edges.toml")),
    ("direct-streams", include_str!("../scenarios/direct-streams.toml")),
    ("disk-fails", include_str!("../scenarios/disk-fails.toml")),
    ("disk-full", include_str!("../scenarios/disk-full.toml")),
    ("flipped-byte", include_str!("../scenarios/flipped-byte.toml")),
    ("gossip-attack", include_str!("../scenarios/gossip-attack.toml")),
    ("key-flood", include_str!("../scenarios/key-flood.toml")),
    ("kill-all", include_str!("../scenarios/kill-all.toml")),
    ("kill-edges", include_str!("../scenarios/kill-edges.toml")),
    ("kill-leaders", include_str!("../scenarios/kill-leaders.toml")),
    ("kill-owners", include_str!("../scenarios/kill-owners.toml")),
    ("lapsed-leases", include_str!("../scenarios/lapsed-leases.toml")),
    ("late-rules", include_str!("../scenarios/late-rules.toml")),
    ("long-tail", include_str!("../scenarios/long-tail.toml")),
    ("lossy-network", include_str!("../scenarios/lossy-network.toml")),
    ("older-volume", include_str!("../scenarios/older-volume.toml")),
    ("partitions", include_str!("../scenarios/partitions.toml")),
    ("quiet", include_str!("../scenarios/quiet.toml")),
    ("region-cut", include_str!("../scenarios/region-cut.toml")),
    ("region-loss", include_str!("../scenarios/region-loss.toml")),
    ("region-removed", include_str!("../scenarios/region-removed.toml")),
    ("region-retired", include_str!("../scenarios/region-retired.toml")),
    ("region-shares", include_str!("../scenarios/region-shares.toml")),
    ("region-small-limits", include_str!("../scenarios/region-small-limits.toml")),
    ("replaced-node", include_str!("../scenarios/replaced-node.toml")),
    ("rolling-restart", include_str!("../scenarios/rolling-restart.toml")),
    ("rules-midway", include_str!("../scenarios/rules-midway.toml")),
    ("slow-disk", include_str!("../scenarios/slow-disk.toml")),
    ("slow-link", include_str!("../scenarios/slow-link.toml")),
    ("slow-node", include_str!("../scenarios/slow-node.toml")),
    ("spread-quotas", include_str!("../scenarios/spread-quotas.toml")),
    ("stopped-processes", include_str!("../scenarios/stopped-processes.toml")),
    ("surges", include_str!("../scenarios/surges.toml")),
    ("truncated-log", include_str!("../scenarios/truncated-log.toml")),
    ("windows", include_str!("../scenarios/windows.toml")),
];

/// The scenarios that `short` selects.
const SHORT_SUITE: &[&str] = &["kill-leaders", "cut-edges", "partitions", "clock-steps", "disk-fails"];

/// A topology, its load and its faults.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// The name of its file.
    #[serde(skip)]
    pub(crate) name: String,
    /// A description in one sentence.
    #[serde(default)]
    pub(crate) about: String,
    pub(crate) topology: Topology,
    pub(crate) phases: Phases,
    #[serde(rename = "limit", default)]
    pub(crate) limits: Vec<LimitSpec>,
    #[serde(rename = "load", default)]
    pub(crate) loads: Vec<LoadSpec>,
    #[serde(rename = "fault", default)]
    pub(crate) faults: Vec<FaultSpec>,
    #[serde(default)]
    #[serde(rename = "expect", alias = "hold")]
    pub(crate) expectations: Expectations,
}

/// The processes of a run.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Topology {
    pub(crate) nodes: usize,
    #[serde(default)]
    #[serde(rename = "sidecars", alias = "edges")]
    pub(crate) edges: usize,
    #[serde(default = "shards")]
    pub(crate) shards: u32,
    /// Nodes and sidecars are assigned to these round-robin.
    #[serde(default)]
    pub(crate) regions: Vec<String>,
    /// The one-way delay between regions.
    #[serde(default)]
    pub(crate) between_regions_ms: u64,
    /// One-way delays that the command line sets for pairs of regions. `between_regions_ms` is then the longest.
    #[serde(skip)]
    pair_delays_ms: Vec<([String; 2], u64)>,
    /// Extra top-level YAML for every node.
    #[serde(default)]
    pub(crate) node_config: String,
    /// More lines of every node's section `cluster:`, indented by two spaces.
    #[serde(default)]
    pub(crate) cluster_config: String,
    /// Extra YAML for every sidecar.
    #[serde(default)]
    #[serde(rename = "sidecar_config", alias = "edge_config")]
    pub(crate) edge_config: String,
}

const fn shards() -> u32 {
    8
}

/// The length of each phase.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Phases {
    /// `--duration` overrides this.
    #[serde(alias = "trouble_s")]
    pub(crate) faults_s: u64,
    /// Every process must be ready again within this.
    #[serde(default = "recovery_s")]
    #[serde(alias = "heal_s")]
    pub(crate) recovery_s: u64,
    #[serde(default = "steady_s")]
    #[serde(alias = "calm_s")]
    pub(crate) steady_s: u64,
}

const fn recovery_s() -> u64 {
    30
}

const fn steady_s() -> u64 {
    8
}

/// A stream of checks that lasts for the whole run.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LoadSpec {
    /// The limits that each check charges.
    pub(crate) limits: Vec<String>,
    /// Distinct keys, used round-robin.
    #[serde(default = "one")]
    #[serde(rename = "keys", alias = "values")]
    pub(crate) key_count: usize,
    #[serde(alias = "doors")]
    pub(crate) endpoints: EndpointKind,
    /// Whether checks have request ids and are retried until they are answered.
    #[serde(default)]
    pub(crate) ids: bool,
    /// Instead of being retried, each check times out early, and its outcome is looked up afterwards.
    #[serde(alias = "give_up_ms")]
    pub(crate) timeout_ms: Option<u64>,
    /// The most checks per second, over all workers.
    pub(crate) rate: u32,
    /// The most checks in flight.
    #[serde(default = "workers")]
    pub(crate) workers: u32,
    #[serde(default = "unit")]
    pub(crate) cost: u64,
    /// `None`: the load is continuous.
    pub(crate) surges: Option<Surges>,
}

/// A load that sends only in the last `for_ms` of each `every_ms`. Loads start 2 s before the fault phase.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Surges {
    pub(crate) every_ms: u64,
    pub(crate) for_ms: u64,
}

impl Surges {
    /// Whether a surge is on at this time after the load's start.
    pub(crate) fn is_on(self, after: Duration) -> bool {
        after.as_millis() % u128::from(self.every_ms) >= u128::from(self.every_ms - self.for_ms)
    }
}

const fn one() -> usize {
    1
}

const fn unit() -> u64 {
    1
}

const fn workers() -> u32 {
    4
}

/// The processes that a load is sent to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum EndpointKind {
    Nodes,
    #[serde(rename = "sidecars", alias = "edges")]
    Edges,
}

/// The `[expect]` section: thresholds and required states.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Expectations {
    /// The longest allowed time without a decision on the first limit. `None`: not checked.
    #[serde(alias = "silence_max_ms")]
    pub(crate) stall_max_ms: Option<u64>,
    /// How fast clocks may run, in millionths. The default covers slewing and hardware drift.
    #[serde(rename = "clock_ppm")]
    pub(crate) clock_drift_ppm: Option<u64>,
    /// The longest allowed failover, 2 s by default.
    #[serde(alias = "regrant_ms")]
    pub(crate) failover_max_ms: Option<u64>,
    /// The longest allowed median failover.
    #[serde(alias = "regrant_median_ms")]
    pub(crate) failover_p50_ms: Option<u64>,
    /// The share of an exact limiter's admissions that may be refused.
    pub(crate) undershoot_max_percent: Option<f64>,
    /// Resident memory per process. The default is four times what a run of minutes needs.
    pub(crate) memory_max_mib: Option<u64>,
    /// Open file descriptors per process. The default is twice what any scenario needs.
    #[serde(rename = "descriptors_max")]
    pub(crate) open_fds_max: Option<u64>,
    /// The most false denials per rule, in a healthy cluster.
    pub(crate) false_denials_max: Option<u64>,
    /// The most fail-open admissions per rule.
    pub(crate) fail_open_max: Option<u64>,
    /// Coverage states without which the run is inconclusive.
    #[serde(default)]
    pub(crate) must_reach: Vec<String>,
}

/// A capability that a scenario needs and a machine may lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Capability {
    Namespaces,
    Mount,
    Libfaketime,
    CCompiler,
    Linux,
}

impl Capability {
    /// The capability's name in messages.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Namespaces => "root, for network namespaces (with ip, nsenter, unshare and setpriv)",
            Self::Mount => "root, to mount a small file system in a namespace",
            Self::Libfaketime => "libfaketime on Linux",
            Self::CCompiler => "a C compiler (cc) on Linux",
            Self::Linux => "Linux, to cut or delay connections",
        }
    }
}

/// Why a scenario can't be run.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{file}: {field}: {message}; {fix}")]
pub struct ScenarioError {
    pub(crate) file: String,
    pub(crate) field: String,
    pub(crate) message: String,
    pub(crate) fix: String,
}

impl Scenario {
    /// Reads and checks the text of a file.
    ///
    /// # Errors
    /// The first mistake: where it is and what to write instead.
    pub fn read(file: &str, text: &str) -> Result<Self, ScenarioError> {
        let text = text.trim_start_matches('\u{feff}');
        let wrong = |field: String, error: &toml::de::Error, fix: &str| {
            let before = error.span().and_then(|span| text.get(..span.start));
            let line =
                before.map(|before| format!(":{}", before.matches('\n').count() + 1)).unwrap_or_default();
            ScenarioError {
                file: format!("{file}{line}"),
                field,
                message: one_line(error),
                fix: fix.to_owned(),
            }
        };
        let reader = toml::Deserializer::parse(text).map_err(|error| {
            wrong("syntax".to_owned(), &error, "write TOML, with texts in straight quotes")
        })?;
        let scenario: Self = serde_path_to_error::deserialize(reader).map_err(|error| {
            let field = Some(error.path().to_string()).filter(|field| field != ".");
            let fix = "`leasehold chaos --print kill-owners` shows a commented example";
            wrong(field.unwrap_or_else(|| "top level".to_owned()), error.inner(), fix)
        })?;
        let name = Path::new(file).file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let scenario = Self { name, ..scenario };
        check::check(&scenario).map_err(|(field, message, fix)| ScenarioError {
            file: file.to_owned(),
            field,
            message,
            fix,
        })?;
        Ok(scenario)
    }

    /// A built-in scenario.
    ///
    /// # Errors
    /// When there is none of that name.
    pub fn named(name: &str) -> Result<Self, ScenarioError> {
        Self::read(name, Self::text(name)?)
    }

    /// The file of a built-in scenario.
    ///
    /// # Errors
    /// When there is none of that name.
    pub fn text(name: &str) -> Result<&'static str, ScenarioError> {
        let found = FILES.iter().find(|(known, _)| *known == name);
        found.map(|(_, text)| *text).ok_or_else(|| ScenarioError {
            file: name.to_owned(),
            field: "scenario".to_owned(),
            message: "there is no such file or built-in scenario".to_owned(),
            fix: "`leasehold chaos --list` shows the built-in ones".to_owned(),
        })
    }

    /// The names of the built-in scenarios that a word stands for: `all`, `short`, or else itself.
    #[must_use]
    pub fn expand(word: &str) -> Vec<&str> {
        match word {
            "all" => FILES.iter().map(|(name, _)| *name).collect(),
            "short" => SHORT_SUITE.to_vec(),
            one => vec![one],
        }
    }

    /// Its name: that of its file.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// What it does, in one sentence.
    #[must_use]
    pub fn about(&self) -> &str {
        &self.about
    }

    /// The capabilities that the scenario needs and a machine may lack.
    #[must_use]
    pub fn requirements(&self) -> Vec<&'static str> {
        self.needs().into_iter().map(Capability::name).collect()
    }

    /// The names of its regions.
    #[must_use]
    pub fn regions(&self) -> &[String] {
        &self.topology.regions
    }

    /// The longest round trip between two regions.
    #[must_use]
    pub const fn round_trip(&self) -> Duration {
        Duration::from_millis(2 * self.topology.between_regions_ms)
    }

    pub(crate) fn needs(&self) -> BTreeSet<Capability> {
        let mut needs: BTreeSet<Capability> =
            self.faults.iter().filter_map(|fault| fault.kind.required_capability()).collect();
        if self.topology.between_regions_ms > 0 {
            needs.insert(Capability::Linux);
        }
        needs
    }

    /// How long faults are injected.
    pub(crate) const fn fault_phase(&self) -> Duration {
        Duration::from_secs(self.phases.faults_s)
    }

    /// The region of the node or sidecar with this index.
    pub(crate) fn region(&self, index: usize) -> Option<&str> {
        let regions = &self.topology.regions;
        index.checked_rem(regions.len()).map(|region| regions[region].as_str())
    }

    pub(crate) fn has(&self, kind: FaultKind) -> bool {
        self.faults.iter().any(|fault| fault.kind == kind)
    }
}

/// Joins the lines of a TOML error.
fn one_line(error: &toml::de::Error) -> String {
    error.message().lines().map(str::trim).collect::<Vec<_>>().join(" ")
}
