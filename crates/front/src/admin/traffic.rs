//! Admin API types for each rule's decision counts, in total and over the last minutes.

use leasehold_model::Nanos;
pub use leasehold_wire::peer::{RuleTraffic, Step};

/// The default number of rules in a response.
pub const TRAFFIC_DEFAULT: u32 = 20;
/// The maximum number of rules in a response.
pub const TRAFFIC_MAX: u32 = 200;
/// The length of a [`Step`], the time bucket in which requests are counted.
pub const TRAFFIC_STEP: Nanos = Nanos::from_secs(5);
/// Steps that are kept: ten minutes.
pub const TRAFFIC_STEPS: usize = 120;

/// Decision counts per rule.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrafficStatus {
    /// The rules with the most recent requests come first.
    pub rules: Vec<RuleTraffic>,
    /// Whether there are more.
    pub more: bool,
    /// The number of nodes covered.
    pub nodes: u32,
    /// Names of those that didn't answer.
    pub nodes_unanswered: Vec<String>,
}
