//! What a line of a history can say: one type an event, as it is written to JSON.
//!
//! All moments are nanoseconds since the run began, on the load generator's monotonic clock; nothing here is a node's clock.
//! Fields that may be absent are left out of the line. A reader passes over fields that it doesn't know.

use serde::{Deserialize, Serialize};

/// One line. `event` names which it is, and stands first.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(crate) enum Event {
    Run(Run),
    Rules(Rules),
    Check(Check),
    Log(Resolved),
    Fault(Fault),
    State(State),
    Phase(Phase),
    Reached(Reached),
    Busy(Busy),
}

/// The first line: what was run and what it promised.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Run {
    /// The scenario's name.
    pub(crate) scenario: String,
    pub(crate) seed: u64,
    /// For people: `3 nodes, 2 sidecars`.
    pub(crate) topology: String,
    /// The product's version.
    pub(crate) commit: String,
    /// Calendar time, RFC 3339.
    pub(crate) started: String,
    /// The same moment in ns of Unix time, to tell when windows begin. Absent: not known, or clocks are set in this run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) began_unix_ns: Option<u64>,
    /// For people: cores and memory. Empty: not said.
    #[serde(default)]
    pub(crate) machine: String,
    /// By how many millionths the owners' clocks may run faster than the load generator's, the slew to wall time included.
    #[serde(default = "clock_ppm")]
    pub(crate) clock_ppm: u64,
    /// Whoever holds a lease spends nothing of it later than this after it could last ask for one.
    #[serde(default = "lease_ns")]
    pub(crate) lease_ns: u64,
    /// A leader that can't reach a quorum grants nothing later than this.
    #[serde(default = "leader_lease_ns")]
    pub(crate) leader_lease_ns: u64,
    /// After an owner was killed its keys are granted again within this, at worst.
    #[serde(default = "regrant_ns")]
    pub(crate) regrant_ns: u64,
    /// Half of the kills are over within this. Absent: not looked at.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) regrant_median_ns: Option<u64>,
    /// Resident bytes a process may take. Absent: not looked at.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) memory_max: Option<u64>,
    /// Descriptors a process may have open. Absent: not looked at.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) descriptors_max: Option<u64>,
    /// What its scenario says beside the promises.
    #[serde(default)]
    pub(crate) hold: Held,
    /// What the run does, as faults are named: without having done each of them it has no result either.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) faults: Vec<String>,
    /// States that the run is for: without one of them it has no result. Names as in [`Reached`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) must_reach: Vec<String>,
    #[serde(default)]
    pub(crate) mode: Mode,
    /// A slower answer counts as part of an outage.
    #[serde(default = "slow_ns")]
    pub(crate) slow_ns: u64,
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
    Scenario,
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
            commit: String::new(),
            started: String::new(),
            began_unix_ns: None,
            machine: String::new(),
            clock_ppm: clock_ppm(),
            lease_ns: lease_ns(),
            leader_lease_ns: leader_lease_ns(),
            regrant_ns: regrant_ns(),
            regrant_median_ns: None,
            memory_max: None,
            descriptors_max: None,
            hold: Held::default(),
            faults: Vec::new(),
            must_reach: Vec::new(),
            mode: Mode::Scenario,
            slow_ns: slow_ns(),
            warnings: Vec::new(),
        }
    }
}

/// What a scenario holds a run to that is no promise of the product. Absent: not looked at.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Held {
    /// A limit, and the longest time without a decision on any of its counters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) silence_max: Option<(String, u64)>,
    /// Of what exact limiters would have admitted, so many hundredths at most weren't.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) undershoot_max_percent: Option<f64>,
    /// These three bound the figures of each rule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) false_denials_max: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) fail_open_max: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) failover_max_ms: Option<u64>,
}

/// Longer than any healthy answer within a region, and shorter than a leader election.
const fn slow_ns() -> u64 {
    100_000_000
}

/// Slew of 0.1 % and two crystals.
const fn clock_ppm() -> u64 {
    1_200
}

/// Five seconds, and what clocks may differ.
const fn lease_ns() -> u64 {
    5_500_000_000
}

/// A leader's lease on its defaults, with room for a loaded machine.
const fn leader_lease_ns() -> u64 {
    2_000_000_000
}

/// Promise P5.
const fn regrant_ns() -> u64 {
    2_000_000_000
}

/// All rules, as of a version. The first are in force from 0.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Rules {
    pub(crate) version: u64,
    /// When the first node could have decided by them: before they were sent.
    #[serde(default)]
    pub(crate) pushed: u64,
    /// When every process was known to decide by them. Absent: never known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) in_force: Option<u64>,
    pub(crate) limits: Vec<Limit>,
}

/// One limit of the rules.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Limit {
    pub(crate) domain: String,
    pub(crate) name: String,
    #[serde(default)]
    pub(crate) algorithm: Algorithm,
    /// Units each period.
    pub(crate) amount: u64,
    pub(crate) period_ns: u64,
    /// Units at once: of a bucket its burst, of a shaper its queue. Others don't look at it.
    #[serde(default)]
    pub(crate) burst: u64,
    /// The rule's x.
    #[serde(default)]
    pub(crate) max_overshoot: f64,
    #[serde(default)]
    pub(crate) on_unavailable: OnUnavailable,
    /// Of a `local` limit: what is set aside for edges that are cut off.
    #[serde(default)]
    pub(crate) local_share: f64,
    /// Of such a limit or one with `max_overshoot`: among how many edges that is divided.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) edges: Option<u64>,
    /// Whether units may be lent: false for `lease: never`.
    #[serde(default = "leased")]
    pub(crate) leased: bool,
    /// The numbers as a rule file spells them.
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
}

/// In every time zone, calendar windows start at a multiple of 15 minutes since 1970.
const CALENDAR_GRID_NS: u64 = 900_000_000_000;

impl Limit {
    /// The rule's name. The numbers of an override are a limit named `RULE#N`.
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
    pub(crate) fn window_grid_ns(&self) -> u64 {
        if self.calendar { self.period_ns.min(CALENDAR_GRID_NS) } else { self.period_ns }
    }
}

const fn leased() -> bool {
    true
}

/// As rule files spell them.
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

/// As rule files spell it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum OnUnavailable {
    #[default]
    Allow,
    Deny,
    Local,
}

/// One request, from when it was first sent until an answer came or it was given up. Retries under one id in one go are one
/// line. Asking again under the id later, to see whether the answer is the same, is a line of its own.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Check {
    pub(crate) invoked: u64,
    /// When its answer came or it was given up. Absent: nobody knows when.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) returned: Option<u64>,
    /// Who asked: a worker of the load.
    pub(crate) client: String,
    /// The process that answered, or the last one asked: `node-1`, `edge-2`.
    pub(crate) door: String,
    /// Every counter that the request counts on, as `domain/limit` or `domain/limit=value`.
    pub(crate) keys: Vec<String>,
    /// Units; 0 is a peek.
    pub(crate) cost: u64,
    /// The request id. Absent: it was asked under none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) id: Option<String>,
    pub(crate) outcome: Outcome,
    /// Whether the answer was a declared failure behaviour.
    #[serde(default)]
    pub(crate) degraded: bool,
    /// Who decided; of several keys, of the first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) source: Option<Source>,
    /// Units left, as the answer says for the first key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) remaining: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) retry_after_ns: Option<u64>,
    /// How often it was sent.
    #[serde(default = "once")]
    pub(crate) tries: u32,
    /// Whether its asker gave up before an answer was due: then having none says nothing about who was asked.
    #[serde(default, skip_serializing_if = "is_false")]
    pub(crate) hasty: bool,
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
    DeniedByOther,
    /// The door says that nobody could decide. It may have been charged.
    Unavailable,
    /// No answer. It may have been charged.
    #[default]
    Unknown,
}

/// Who decided, as answers spell it.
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

/// What the owners' logs say of a check whose outcome was unknown or unavailable. Those without such a line stay unresolved:
/// they count for nobody.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Resolved {
    /// When it was looked up: what was charged was charged by then.
    pub(crate) at: u64,
    /// The request id.
    pub(crate) id: String,
    /// The keys that it was charged to; empty when it is in no log, or in one as refused.
    pub(crate) charged: Vec<String>,
    /// Whether it was refused.
    #[serde(default)]
    pub(crate) refused: bool,
}

/// Something that was done to a process, its network, clock or disk.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Fault {
    pub(crate) at: u64,
    /// The kind: `kill`, `stop`, `cut`, `clock-step`, …
    pub(crate) name: String,
    /// The process, as doors are named; or what else was touched.
    pub(crate) target: String,
    pub(crate) phase: FaultPhase,
    /// Whether the target can reach no other node while it lasts.
    #[serde(default)]
    pub(crate) isolates: bool,
    /// Whether it leads some of the keys that are asked for: its keys have to be granted again.
    #[serde(default)]
    pub(crate) owner: bool,
    /// For people.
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

/// What a process says about itself on its admin port. What it doesn't say is absent.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct State {
    pub(crate) at: u64,
    /// The process, as doors are named.
    pub(crate) node: String,
    /// The shard map's version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) epoch: Option<u64>,
    /// Nodes, by their ids, and how many replicas that map gives each: none is left out that has one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) placed: Vec<(u64, u64)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rules_version: Option<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) shards: Vec<Shard>,
    /// What is out on leases of the counters that it leads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lent: Option<Lent>,
    /// Calls to owners since it started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) hops: Option<u64>,
    /// Resident bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) memory: Option<u64>,
    /// Open descriptors: its connections and some files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) descriptors: Option<u64>,
}

/// A replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Shard {
    pub(crate) shard: u32,
    /// The last entry in its state.
    pub(crate) applied: u64,
    /// Of its state just after that entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) hash: Option<String>,
    #[serde(default)]
    pub(crate) leader: bool,
}

/// What became of all units that were ever lent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lent {
    pub(crate) granted: u64,
    pub(crate) spent: u64,
    pub(crate) returned: u64,
    /// Not heard of until their lease ended.
    pub(crate) stranded: u64,
    pub(crate) outstanding: u64,
    /// Times that the owner itself found units unaccounted for.
    #[serde(default)]
    pub(crate) violations: u64,
}

/// A part of the run begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Phase {
    pub(crate) at: u64,
    pub(crate) name: PhaseName,
}

/// The parts of a run, in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PhaseName {
    /// Faults come and go.
    #[default]
    Trouble,
    /// All faults have ended; what is down starts again.
    Heal,
    /// Everything must be served by now.
    Calm,
    /// Loads have stopped: what became of requests is looked up.
    Quiet,
    End,
}

/// A state that is worth visiting, as whoever ran it knows. Some are seen in the history itself, see `check::reached`.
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
