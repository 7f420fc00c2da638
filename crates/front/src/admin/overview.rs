//! Admin API types that summarize a process, its cluster's nodes, and the regions.

use std::time::Duration;

use leasehold_model::{NodeId, RulesVersion, WallTime};
pub use leasehold_wire::peer::LeaseFlow;

use crate::Status;
use crate::events::Event;

/// A summary of a process, for the status page's health panel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overview {
    /// Its configured name, or else its host name.
    pub name: String,
    /// The kind of process.
    pub role: ProcessRole,
    /// Its wall clock.
    pub now: WallTime,
    /// Its active rules version.
    pub rules_version: RulesVersion,
    /// Its statistics, without those that need a scan of all counters.
    pub status: Status,
    /// The cluster's nodes that aren't dead; none where there is no cluster.
    pub nodes: Vec<NodeSummary>,
    /// The most recent leader change in the event log.
    pub last_leader_change: Option<Event>,
}

/// The kind of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessRole {
    /// A standalone node.
    Alone,
    /// A node of a cluster.
    Node,
    /// A sidecar.
    Edge,
}

/// One node, as the responding node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSummary {
    /// Its id.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// Whether it answered.
    pub answers: bool,
    /// Its active rules version. `None` if it did not respond.
    pub rules_version: Option<RulesVersion>,
    /// Its wall clock's offset from the responding node's. `None` if it missed the last measurement.
    pub clock: Option<ClockOffset>,
}

/// How far one clock is ahead of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockOffset {
    /// In microseconds; below 0 where it is behind.
    pub micros: i64,
    /// The uncertainty of the offset.
    pub error_micros: u64,
}

/// The regions of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegionsStatus {
    /// The region of the node that answers.
    pub here: String,
    /// By name.
    pub regions: Vec<RegionStatus>,
    /// The nodes that did not respond. Their counts are missing.
    pub nodes_unanswered: Vec<String>,
}

/// One region. Counts are of the nodes that answered, since each started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegionStatus {
    /// Its name; empty where nodes name none.
    pub name: String,
    /// Its nodes that aren't dead.
    pub nodes: u32,
    /// Those of them that answered.
    pub answered: u32,
    /// The round-trip time to its nearest node, if known.
    pub round_trip: Option<Duration>,
    /// The tokens that its nodes lease from other leaders and sublease to sidecars.
    pub flow: LeaseFlow,
}

impl ProcessRole {
    /// The name in the API.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Alone => "alone",
            Self::Node => "node",
            Self::Edge => "edge",
        }
    }
}

/// The former name of [`NodeSummary`].
#[deprecated(note = "use `NodeSummary`")]
pub type NodeGlance = NodeSummary;
