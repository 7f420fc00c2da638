//! The faults, targets and parameters of a scenario file.

use std::fmt;
use std::time::Duration;

use rand::Rng;
use serde::{Deserialize, Deserializer};

use super::Capability;

/// A fault that is injected once or repeatedly.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct FaultSpec {
    pub(crate) kind: FaultKind,
    /// Resolved to processes each time the fault starts.
    pub(crate) target: Option<Target>,
    /// When the fault first starts, counted from the start of the fault phase.
    pub(crate) at_s: NumberOrRange,
    /// The interval between starts. `None`: the fault is injected once.
    pub(crate) every_s: Option<NumberOrRange>,
    /// How long it lasts.
    pub(crate) for_s: Option<NumberOrRange>,
    /// For `cut`: the direction, seen from the target. `None`: both.
    pub(crate) one_way: Option<OneWay>,
    /// For `clock-step`: the size of the step.
    pub(crate) seconds: Option<NumberOrRange>,
    /// For `clock-drift`: the rate error.
    pub(crate) percent: Option<NumberOrRange>,
    /// For `slow-disk`: the delay added to each sync.
    pub(crate) sync_ms: Option<NumberOrRange>,
    /// For `slow-link`: the bandwidth.
    pub(crate) kbit_per_s: Option<NumberOrRange>,
    /// For `throttle`: how much of every 100 ms the node is stopped.
    pub(crate) stopped_ms: Option<NumberOrRange>,
    /// For `flood` and `gossip-attack`: requests or datagrams per second.
    pub(crate) rate: Option<NumberOrRange>,
    /// For `bad-network`: the share of packets that are lost.
    pub(crate) loss_percent: Option<NumberOrRange>,
    /// The share that arrive twice.
    pub(crate) duplicate_percent: Option<NumberOrRange>,
    /// The share that later packets overtake.
    pub(crate) reorder_percent: Option<NumberOrRange>,
    /// The one-way delay.
    pub(crate) delay_ms: Option<NumberOrRange>,
    /// The maximum random extra delay.
    pub(crate) jitter_ms: Option<NumberOrRange>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum FaultKind {
    /// The process is killed with SIGKILL, and restarted when the fault ends.
    Kill,
    /// The process is suspended with SIGSTOP, and resumed when the fault ends.
    Stop,
    /// The process is partitioned from all others, but not from the harness.
    Cut,
    /// Packets between all processes are lost, duplicated, delayed or reordered.
    #[serde(rename = "bad-network", alias = "weather")]
    BadNetwork,
    /// The wall clock steps, and steps back at the end.
    ClockStep,
    /// All clocks run fast or slow from the next start on.
    ClockDrift,
    /// The node's disk has no free space.
    DiskFull,
    /// Every sync fails, so the node exits. It is restarted at the end.
    SyncFails,
    /// Every sync takes long.
    SlowDisk,
    /// The node is killed and loses its unsynced log writes.
    PowerLoss,
    /// The node is killed and its log corrupted, so it must refuse to start. At the end it joins as a new node.
    FlipByte,
    /// The node is killed, and its newest log segment is cut to half. It starts again at the end.
    TruncateLog,
    /// The node's data directory is copied. At the end it is killed and started on that copy.
    RestoreVolume,
    /// The target's links to the other processes have limited bandwidth.
    SlowLink,
    /// The node is stopped for part of every 100 ms, as under a CPU quota.
    Throttle,
    /// The node is killed, and started with an empty directory at the end.
    Replace,
    /// Each node is restarted gracefully in turn.
    RollingRestart,
    /// A region's nodes are decommissioned. At the end it is added again with new nodes.
    RemoveRegion,
    /// The same, but its nodes are killed and their data is given up.
    RetireRegion,
    /// Limits change to the `other_amount` that the scenario gives them, and back at the end.
    PushRules,
    /// Requests with new keys in a separate domain.
    Flood,
    /// Garbage, forged and replayed datagrams at every node's gossip port.
    GossipAttack,
}

impl FaultKind {
    /// The fault's name in scenarios and histories.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Stop => "stop",
            Self::Cut => "cut",
            Self::BadNetwork => "bad-network",
            Self::ClockStep => "clock-step",
            Self::ClockDrift => "clock-drift",
            Self::DiskFull => "disk-full",
            Self::SyncFails => "sync-fails",
            Self::SlowDisk => "slow-disk",
            Self::PowerLoss => "power-loss",
            Self::FlipByte => "flip-byte",
            Self::TruncateLog => "truncate-log",
            Self::RestoreVolume => "restore-volume",
            Self::SlowLink => "slow-link",
            Self::Throttle => "throttle",
            Self::Replace => "replace",
            Self::RollingRestart => "rolling-restart",
            Self::RemoveRegion => "remove-region",
            Self::RetireRegion => "retire-region",
            Self::PushRules => "push-rules",
            Self::Flood => "flood",
            Self::GossipAttack => "gossip-attack",
        }
    }

    /// What the machine must provide for it.
    pub(crate) const fn required_capability(self) -> Option<Capability> {
        match self {
            Self::BadNetwork | Self::SlowLink | Self::GossipAttack => Some(Capability::Namespaces),
            Self::ClockStep | Self::ClockDrift => Some(Capability::Libfaketime),
            Self::DiskFull => Some(Capability::Mount),
            // These preload a C library into the node, which intercepts its syncs.
            Self::SyncFails | Self::SlowDisk | Self::PowerLoss => Some(Capability::CCompiler),
            Self::Cut => Some(Capability::Linux),
            Self::Kill
            | Self::Stop
            | Self::FlipByte
            | Self::Replace
            | Self::RollingRestart
            | Self::RemoveRegion
            | Self::RetireRegion
            | Self::PushRules
            | Self::TruncateLog
            | Self::RestoreVolume
            | Self::Throttle
            | Self::Flood => None,
        }
    }

    /// Whether it takes a `target`.
    pub(crate) const fn has_target(self) -> bool {
        match self {
            Self::BadNetwork | Self::RollingRestart | Self::PushRules | Self::Flood | Self::GossipAttack => {
                false
            }
            Self::Kill
            | Self::Stop
            | Self::Cut
            | Self::ClockStep
            | Self::ClockDrift
            | Self::DiskFull
            | Self::SyncFails
            | Self::SlowDisk
            | Self::PowerLoss
            | Self::FlipByte
            | Self::Replace
            | Self::RemoveRegion
            | Self::RetireRegion
            | Self::TruncateLog
            | Self::RestoreVolume
            | Self::SlowLink
            | Self::Throttle => true,
        }
    }

    /// Whether it can target sidecars too.
    pub(crate) const fn applies_to_sidecars(self) -> bool {
        matches!(self, Self::Kill | Self::Stop | Self::Cut)
    }

    /// Whether it takes a region out of the cluster.
    pub(crate) const fn changes_regions(self) -> bool {
        matches!(self, Self::RemoveRegion | Self::RetireRegion)
    }

    /// Whether it needs no step that ends it.
    pub(crate) const fn ends_by_itself(self) -> bool {
        matches!(self, Self::RollingRestart)
    }
}

/// The processes that a fault affects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// The owner of the first load's first counter. Under a user's rules: the node that leads the most shards not yet hit.
    Leader,
    /// A random node other than the `Leader` target.
    Follower,
    /// A random node.
    Node,
    /// The node with this index.
    ThisNode(usize),
    AllNodes,
    /// A random sidecar.
    Edge,
    AllEdges,
    /// Every process of a region.
    Region(String),
}

impl<'de> Deserialize<'de> for Target {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let numbered = || text.strip_prefix("node-")?.parse().ok().map(Self::ThisNode);
        let region = || text.strip_prefix("region-").map(|region| Self::Region(region.to_owned()));
        match text.as_str() {
            "leader" => Some(Self::Leader),
            "follower" => Some(Self::Follower),
            "node" => Some(Self::Node),
            "all-nodes" => Some(Self::AllNodes),
            "sidecar" | "edge" => Some(Self::Edge),
            "all-sidecars" | "all-edges" => Some(Self::AllEdges),
            _ => numbered().or_else(region),
        }
        .ok_or_else(|| {
            serde::de::Error::custom(format!(
                "{text:?} is not one of leader, follower, node, node-N, all-nodes, sidecar, all-sidecars or region-NAME"
            ))
        })
    }
}

impl Target {
    /// Whether it selects only sidecars.
    pub(crate) const fn is_edges(&self) -> bool {
        matches!(self, Self::Edge | Self::AllEdges)
    }
}

/// Which direction is cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum OneWay {
    /// Traffic to the target.
    In,
    /// Traffic from the target.
    Out,
}

/// A fixed number, or a range to sample from.
#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(untagged, expecting = "expected a number, or [min, max]")]
pub(crate) enum NumberOrRange {
    Whole(i64),
    Exact(f64),
    /// An inclusive range.
    Between([f64; 2]),
}

impl NumberOrRange {
    /// The minimum and the maximum.
    #[expect(clippy::cast_precision_loss, reason = "a scenario's numbers are small")]
    pub(crate) const fn bounds(self) -> (f64, f64) {
        match self {
            Self::Whole(number) => (number as f64, number as f64),
            Self::Exact(number) => (number, number),
            Self::Between([least, most]) => (least, most),
        }
    }

    /// Samples uniformly.
    pub(crate) fn sample(self, rng: &mut impl Rng) -> f64 {
        let (least, most) = self.bounds();
        if least < most { rng.random_range(least..=most) } else { least }
    }

    /// Samples a number of seconds.
    pub(crate) fn sample_seconds(self, rng: &mut impl Rng) -> Duration {
        Duration::from_secs_f64(self.sample(rng).max(0.0))
    }

    /// Samples and rounds to a non-negative integer.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "from f64 `as` saturates, and a scenario's numbers are small"
    )]
    pub(crate) fn sample_integer(self, rng: &mut impl Rng) -> u64 {
        self.sample(rng).round() as u64
    }
}

impl fmt::Debug for NumberOrRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (least, most) = self.bounds();
        if least.total_cmp(&most).is_ne() { write!(f, "[{least}, {most}]") } else { write!(f, "{least}") }
    }
}
