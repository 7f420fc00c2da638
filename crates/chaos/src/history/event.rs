//! The events of a history. Their field names are the file format.
//!
//! Times are nanoseconds since the start of the run, on the harness's monotonic clock and never a node's. Absent fields are
//! omitted, and readers ignore unknown ones.

use serde::{Deserialize, Serialize};

/// One line. The tag `event` comes first.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(crate) enum Event {
    Run(Run),
    Rules(Rules),
    Check(Check),
    #[serde(rename = "log")]
    OutcomeLookup(OutcomeLookup),
    Fault(Fault),
    State(State),
    Phase(Phase),
    Reached(Reached),
    Busy(Busy),
}

/// The first line: the run's setup and thresholds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Run {
    /// The scenario's name.
    pub(crate) scenario: String,
    pub(crate) seed: u64,
    /// For the report, such as `3 nodes, 2 sidecars`.
    pub(crate) topology: String,
    #[serde(rename = "commit")]
    pub(crate) product_version: String,
    /// Calendar time, RFC 3339.
    pub(crate) started: String,
    /// The start in Unix time, which locates window boundaries. `None` if unknown, or if the run changes clocks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) began_unix_ns: Option<u64>,
    /// A description of the machine for the report, or empty.
    #[serde(default)]
    pub(crate) machine: String,
    /// By how many millionths the owners' clocks may run faster than the load generator's, the slew to wall time included.
    #[serde(default = "clock_drift_ppm", rename = "clock_ppm")]
    pub(crate) clock_drift_ppm: u64,
    /// How long a holder may still spend leased tokens after it is cut off.
    #[serde(default = "lease_lifetime_ns", rename = "lease_ns")]
    pub(crate) lease_lifetime_ns: u64,
    /// How long a leader may still grant after it loses its quorum.
    #[serde(default = "leader_lease_ns")]
    pub(crate) leader_lease_ns: u64,
    /// The longest allowed failover.
    #[serde(default = "failover_max_ns", rename = "regrant_ns")]
    pub(crate) failover_max_ns: u64,
    /// The longest allowed median failover. `None`: not checked.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "regrant_median_ns")]
    pub(crate) failover_p50_ns: Option<u64>,
    /// The bound on a process's resident bytes. `None`: not checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) memory_max: Option<u64>,
    /// The bound on a process's open file descriptors. `None`: not checked.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "descriptors_max")]
    pub(crate) open_fds_max: Option<u64>,
    #[serde(default, rename = "hold")]
    pub(crate) expectations: Thresholds,
    /// The kinds of fault that must occur, or the run is inconclusive.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) faults: Vec<String>,
    /// The states that must be [`Reached`], or the run is inconclusive.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) must_reach: Vec<String>,
    #[serde(default)]
    pub(crate) mode: Mode,
    /// A slower answer counts as part of an outage.
    #[serde(default = "healthy_latency_ns_max", rename = "slow_ns")]
    pub(crate) healthy_latency_ns_max: u64,
    /// What the run did not cover, for its report.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
}

/// Whose rules, traffic and faults a run has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Mode {
    /// The scenario's limits and steady loads on a few keys.
    #[default]
    #[serde(rename = "scenario")]
    ScenarioLoads,
    /// The user's rules, with many short-lived keys. A request has one line for each rule that it matches.
    UserRules,
    /// The same, against endpoints whose processes and faults the harness cannot see.
    MeasureOnly,
}

impl Default for Run {
    fn default() -> Self {
        Self {
            scenario: String::new(),
            seed: 0,
            topology: String::new(),
            product_version: String::new(),
            started: String::new(),
            began_unix_ns: None,
            machine: String::new(),
            clock_drift_ppm: clock_drift_ppm(),
            lease_lifetime_ns: lease_lifetime_ns(),
            leader_lease_ns: leader_lease_ns(),
            failover_max_ns: failover_max_ns(),
            failover_p50_ns: None,
            memory_max: None,
            open_fds_max: None,
            expectations: Thresholds::default(),
            faults: Vec::new(),
            must_reach: Vec::new(),
            mode: Mode::ScenarioLoads,
            healthy_latency_ns_max: healthy_latency_ns_max(),
            warnings: Vec::new(),
        }
    }
}

/// A scenario's own thresholds, beyond the product's guarantees. `None`: not checked.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Thresholds {
    /// A limit, and the longest time without a decision on any of its counters.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "silence_max")]
    pub(crate) stall_max: Option<(String, u64)>,
    /// The share of an exact limiter's admissions that may be refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) undershoot_max_percent: Option<f64>,
    /// These three bound the statistics of each rule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) false_denials_max: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) fail_open_max: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) failover_max_ms: Option<u64>,
}

/// Longer than any healthy answer within a region, and shorter than a leader election.
const fn healthy_latency_ns_max() -> u64 {
    100_000_000
}

/// A slew of 0.1 %, plus the drift of two hardware clocks.
const fn clock_drift_ppm() -> u64 {
    1_200
}

/// A lease's five seconds, plus the margin for clocks.
const fn lease_lifetime_ns() -> u64 {
    5_500_000_000
}

/// The default leader lease, with room for a loaded machine.
const fn leader_lease_ns() -> u64 {
    2_000_000_000
}

const fn failover_max_ns() -> u64 {
    2_000_000_000
}

/// One version of the rules. The first is in force from time 0.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Rules {
    pub(crate) version: u64,
    /// Just before they were sent: the earliest time at which a node can have used them.
    #[serde(default, rename = "pushed")]
    pub(crate) sent_at: u64,
    /// When every process was known to use them, if ever.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "in_force")]
    pub(crate) in_force_at: Option<u64>,
    pub(crate) limits: Vec<Limit>,
}

/// One limit of the rules.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Limit {
    pub(crate) domain: String,
    pub(crate) name: String,
    #[serde(default)]
    pub(crate) algorithm: Algorithm,
    /// Tokens per period.
    pub(crate) amount: u64,
    pub(crate) period_ns: u64,
    /// A bucket's burst or a shaper's queue. Other algorithms ignore it.
    #[serde(default)]
    pub(crate) burst: u64,
    #[serde(default)]
    pub(crate) max_overshoot: f64,
    #[serde(default)]
    pub(crate) on_unavailable: OnUnavailable,
    /// Under `local`, the fraction that is the fallback reserve.
    #[serde(default)]
    pub(crate) local_share: f64,
    /// The number of shares into which the reserve and `max_overshoot` are divided.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) edges: Option<u64>,
    /// False for `lease: never`.
    #[serde(default = "leased")]
    pub(crate) leased: bool,
    /// The limit as a rule file spells it, such as `5/min`.
    #[serde(default)]
    pub(crate) text: String,
    /// Whether its fixed windows follow a calendar instead of starting at multiples of the period.
    #[serde(default, skip_serializing_if = "is_false")]
    pub(crate) calendar: bool,
    /// How long a denial locks a key out.
    #[serde(default)]
    pub(crate) block_for_ns: u64,
    /// Whether a request is admitted while one token is left, and charged in full.
    #[serde(default, skip_serializing_if = "is_false")]
    pub(crate) post_paid: bool,
    /// Under an eventually consistent rule, the regions that may each admit the limit before they hear of each other.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) eventual_regions: Option<u64>,
}

/// In every time zone, calendar windows start at a multiple of 15 minutes since 1970.
const CALENDAR_GRID_NS: u64 = 900_000_000_000;

impl Limit {
    /// The rule's name. An override's limit is named `RULE#N`.
    pub(crate) fn rule(&self) -> &str {
        self.name.split('#').next().unwrap_or_default()
    }

    /// Whether tokens come back at a steady rate.
    pub(crate) const fn is_bucket(&self) -> bool {
        matches!(self.algorithm, Algorithm::TokenBucket | Algorithm::LeakyBucket | Algorithm::Shaper)
    }

    /// The tokens that an unused key admits at once.
    pub(crate) const fn capacity(&self) -> u64 {
        if self.is_bucket() { self.burst } else { self.amount }
    }

    /// The most debt that requests of up to `cost_max` tokens can leave.
    pub(crate) const fn debt_max(&self, cost_max: u64) -> u64 {
        if self.post_paid { cost_max.saturating_sub(1) } else { 0 }
    }

    /// No fixed window starts between two multiples of this since 1970.
    pub(crate) fn window_alignment_ns(&self) -> u64 {
        if self.calendar { self.period_ns.min(CALENDAR_GRID_NS) } else { self.period_ns }
    }
}

const fn leased() -> bool {
    true
}

/// A limit's algorithm, named as in rule files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Algorithm {
    #[default]
    TokenBucket,
    LeakyBucket,
    Shaper,
    FixedWindow,
    SlidingLog,
    SlidingCounter,
}

/// A rule's failure mode, named as in rule files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum OnUnavailable {
    #[default]
    Allow,
    Deny,
    Local,
}

/// One request, from its first attempt until its response or timeout. Immediate retries belong to the same line. A later
/// retry that tests idempotency has its own.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Check {
    pub(crate) invoked: u64,
    /// When it was answered or timed out, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) returned: Option<u64>,
    /// The load worker that sent it.
    pub(crate) client: String,
    /// The process that answered, or the last one tried: `node-1`, `edge-2`.
    #[serde(rename = "door")]
    pub(crate) endpoint: String,
    /// The request's counters, as `domain/limit` or `domain/limit=value`.
    pub(crate) keys: Vec<String>,
    /// In tokens. 0 is a peek.
    pub(crate) cost: u64,
    /// The request id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) id: Option<String>,
    pub(crate) outcome: Outcome,
    /// Whether a failure mode decided.
    #[serde(default)]
    pub(crate) degraded: bool,
    /// The source of the first key's decision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) source: Option<Source>,
    /// The first key's remaining tokens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) remaining: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) retry_after_ns: Option<u64>,
    /// How often it was sent.
    #[serde(default = "once")]
    pub(crate) tries: u32,
    /// Whether the caller gave up early on purpose. A missing response then says nothing about the server.
    #[serde(default, skip_serializing_if = "is_false", rename = "hasty")]
    pub(crate) gave_up_early: bool,
}

const fn once() -> u32 {
    1
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
const fn is_false(value: &bool) -> bool {
    !*value
}

/// How a check ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Outcome {
    Allowed,
    OverLimit,
    /// Another rule refused the request, so this counter was not charged, or was refunded.
    #[serde(rename = "denied_by_other")]
    DeniedByOtherRule,
    /// The server could not decide. The request may have been charged.
    Unavailable,
    /// No answer. It may have been charged.
    #[default]
    Unknown,
}

/// The `source` field of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Source {
    Owner,
    Lease,
    DenyCache,
    Fallback,
    /// A fallback that counts in one process only, outside the bound.
    BestEffort,
}

/// The true outcome of an unanswered or undecided check, from the owners' reply caches. A check without such a line is not
/// counted as a charge.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct OutcomeLookup {
    /// When it was looked up. Any charge happened before.
    pub(crate) at: u64,
    /// The request id.
    pub(crate) id: String,
    /// The keys that it was charged to. Empty if it was refused or not found.
    pub(crate) charged: Vec<String>,
    #[serde(default)]
    pub(crate) refused: bool,
}

/// A fault injected into a process or its network, clock or disk.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Fault {
    pub(crate) at: u64,
    /// The kind: `kill`, `stop`, `cut`, `clock-step`, …
    pub(crate) name: String,
    /// The process, such as `node-1`, or whatever else the fault affects.
    pub(crate) target: String,
    pub(crate) phase: FaultPhase,
    /// Whether the target can reach no other node while it lasts.
    #[serde(default)]
    pub(crate) isolates: bool,
    /// Whether the target owns keys under load, which must then fail over.
    #[serde(default, rename = "owner")]
    pub(crate) targets_owner: bool,
    /// A description for the report.
    #[serde(default)]
    pub(crate) note: String,
}

/// Whether a fault begins or ends. `once` is both.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FaultPhase {
    #[default]
    Begin,
    End,
    Once,
}

/// A sample of a process's admin API. Fields that it does not report are absent.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct State {
    pub(crate) at: u64,
    /// The process, such as `node-1` or `edge-2`.
    pub(crate) node: String,
    /// The shard map's version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) epoch: Option<u64>,
    /// The id and replica count of every node that has replicas in that map.
    #[serde(default, skip_serializing_if = "Vec::is_empty", rename = "placed")]
    pub(crate) replicas_by_node: Vec<(u64, u64)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rules_version: Option<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) shards: Vec<Shard>,
    /// Lease totals of the counters that it owns.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "lent")]
    pub(crate) lease_totals: Option<LeaseTotals>,
    /// Calls to owners since it started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) hops: Option<u64>,
    /// Resident bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) memory: Option<u64>,
    /// Open descriptors: its connections and some files.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "descriptors")]
    pub(crate) open_fds: Option<u64>,
}

/// A replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Shard {
    pub(crate) shard: u32,
    /// The index of the last applied entry.
    pub(crate) applied: u64,
    /// The state hash at that entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) hash: Option<String>,
    #[serde(default)]
    pub(crate) leader: bool,
}

/// All tokens ever leased, by their state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaseTotals {
    pub(crate) granted: u64,
    pub(crate) spent: u64,
    pub(crate) returned: u64,
    /// Expired unreported.
    #[serde(rename = "stranded")]
    pub(crate) wasted: u64,
    pub(crate) outstanding: u64,
    /// How often the owner found tokens unaccounted for.
    #[serde(default)]
    pub(crate) violations: u64,
}

/// The start of a phase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Phase {
    pub(crate) at: u64,
    pub(crate) name: PhaseName,
}

/// The phases of a run, in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PhaseName {
    /// Faults are injected.
    #[default]
    #[serde(rename = "trouble")]
    Faults,
    /// All faults have ended, and stopped processes are restarted.
    #[serde(rename = "heal")]
    Recovery,
    /// Every request must be decided.
    #[serde(rename = "calm")]
    Steady,
    /// The load has stopped, and unknown outcomes are looked up.
    #[serde(rename = "quiet")]
    OutcomeLookups,
    End,
}

/// A coverage state that the harness observed. `check::reached` derives others from the history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reached {
    pub(crate) at: u64,
    pub(crate) name: String,
    #[serde(default)]
    pub(crate) note: String,
}

/// A period in which the machine kept the run waiting for a CPU or for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Busy {
    pub(crate) from: u64,
    pub(crate) to: u64,
}
