//! What the command line changes in a scenario.

use std::time::Duration;

use super::{Expectations, FaultKind, Scenario, ScenarioError, Topology, check};

/// A region needs this many nodes to be the home of a shard.
pub(super) const NODES_PER_REGION: usize = 3;

/// Changes to a scenario. `None` keeps the scenario's value.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Settings {
    /// Whether a user's rules and traffic replace its limits and loads.
    pub user_rules: bool,
    /// How long faults are injected.
    pub duration: Option<Duration>,
    /// Nodes. With `regions`, the default is three in each.
    pub nodes: Option<usize>,
    /// Sidecars. With `regions`, the default is at least one in each.
    pub sidecars: Option<usize>,
    /// Region names.
    pub regions: Vec<String>,
    /// The round trip between regions.
    pub round_trip: Option<Duration>,
    /// Other round trips for particular pairs of regions, in either order.
    pub pair_round_trips: Vec<([String; 2], Duration)>,
    /// The run fails if a rule has more false denials.
    pub false_denials_max: Option<u64>,
    /// The run fails if a rule has more fail-open admissions.
    pub fail_open_max: Option<u64>,
    /// The run fails if a failover takes longer.
    pub failover_max: Option<Duration>,
}

pub(crate) fn millis(length: Duration) -> u64 {
    u64::try_from(length.as_millis()).unwrap_or(u64::MAX)
}

impl Topology {
    /// The one-way delay between two regions.
    pub(crate) fn delay_ms(&self, from: &str, to: &str) -> u64 {
        let own = self.pair_delays_ms.iter().find(|(pair, _)| *pair == [from, to] || *pair == [to, from]);
        if from == to { 0 } else { own.map_or(self.between_regions_ms, |(_, ms)| *ms) }
    }

    fn set_round_trips(&mut self, given: &[([String; 2], Duration)]) {
        self.pair_delays_ms = given.iter().map(|(pair, rtt)| (pair.clone(), millis(*rtt) / 2)).collect();
        let pairs = self.regions.iter().flat_map(|from| self.regions.iter().map(move |to| (from, to)));
        let distinct = pairs.filter(|(from, to)| from < to);
        self.pair_delays_ms =
            distinct.map(|(from, to)| ([from.clone(), to.clone()], self.delay_ms(from, to))).collect();
        self.between_regions_ms =
            self.pair_delays_ms.iter().map(|(_, ms)| *ms).max().unwrap_or(self.between_regions_ms);
    }
}

impl Scenario {
    /// The scenario with these changes.
    ///
    /// # Errors
    /// When the result cannot be run.
    pub fn with(mut self, settings: &Settings) -> Result<Self, ScenarioError> {
        let topology = &mut self.topology;
        if !settings.regions.is_empty() {
            topology.regions.clone_from(&settings.regions);
            topology.nodes = NODES_PER_REGION * settings.regions.len();
            topology.edges = topology.edges.max(settings.regions.len());
        }
        topology.nodes = settings.nodes.unwrap_or(topology.nodes);
        topology.edges = settings.sidecars.unwrap_or(topology.edges);
        topology.between_regions_ms =
            settings.round_trip.map_or(topology.between_regions_ms, |rtt| millis(rtt) / 2);
        topology.set_round_trips(&settings.pair_round_trips);
        self.phases.faults_s = settings.duration.map_or(self.phases.faults_s, |length| length.as_secs());
        if settings.user_rules && !self.loads.is_empty() {
            // The other expectations apply to the loads that are replaced.
            let Expectations { clock_drift_ppm, memory_max_mib, open_fds_max, .. } = self.expectations;
            self.expectations =
                Expectations { clock_drift_ppm, memory_max_mib, open_fds_max, ..Expectations::default() };
            (self.limits, self.loads) = (Vec::new(), Vec::new());
        }
        self.expectations.false_denials_max =
            settings.false_denials_max.or(self.expectations.false_denials_max);
        self.expectations.fail_open_max = settings.fail_open_max.or(self.expectations.fail_open_max);
        self.expectations.failover_max_ms =
            settings.failover_max.map(millis).or(self.expectations.failover_max_ms);
        let checked = if !settings.user_rules && self.loads.is_empty() {
            check::mistake("load", "there is no traffic", "add a [[limit]] and a [[load]], or pass --rules")
        } else if settings.user_rules && self.has(FaultKind::PushRules) {
            check::mistake(
                "fault.kind",
                "push-rules changes the scenario's own limits",
                "run it without --rules",
            )
        } else {
            check::check(&self)
        };
        checked.map_err(|(field, message, fix)| ScenarioError {
            file: self.name.clone(),
            field,
            message,
            fix,
        })?;
        Ok(self)
    }
}
