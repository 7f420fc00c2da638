//! Admin API types for outstanding leases. Counters appear as hashes, without attribute values.

use leasehold_model::{Key, Nanos, ShardId};
use leasehold_shard::LeaseStats;

/// The default number of leases in a response.
pub const LEASES_DEFAULT: u32 = 50;
/// The maximum number of leases in a response.
pub const LEASES_MAX: u32 = 1_000;

/// The outstanding leases.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeasesStatus {
    /// In descending order of outstanding tokens.
    pub leases: Vec<LeaseStatus>,
    /// Whether there are more.
    pub more: bool,
    /// All leases together, whatever their domain.
    pub totals: LeaseStats,
    /// Shards whose leader did not respond. Their leases are missing.
    pub shards_unanswered: u64,
}

/// One lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseStatus {
    /// The counter's key.
    pub key: Key,
    /// The counter's domain. `None` if this node has no rules for it.
    pub domain: Option<String>,
    /// The counter's shard.
    pub shard: ShardId,
    /// The holder's id, chosen at random when its process started.
    pub edge: u128,
    /// The holder's name, if known.
    pub edge_name: Option<String>,
    /// Tokens granted.
    pub granted: u64,
    /// Tokens reported as spent.
    pub spent: u64,
    /// Tokens returned unused.
    pub returned: u64,
    /// The time until expiry, when the outstanding tokens count as spent.
    pub expires_in: Nanos,
}

impl LeaseStatus {
    /// The outstanding tokens: neither spent nor returned.
    #[must_use]
    pub const fn outstanding(&self) -> u64 {
        self.granted.saturating_sub(self.spent).saturating_sub(self.returned)
    }
}
