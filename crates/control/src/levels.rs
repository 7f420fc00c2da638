//! Feature levels, which let different versions run side by side in a rolling upgrade.
//!
//! Invariant: a cluster runs at one level, which all its nodes support and only an operator raises. Each command belongs to
//! the first level that understands it, and is refused below that.

use std::fmt;

/// The levels that a program supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeatureLevels {
    /// The lowest.
    pub min: u32,
    /// The highest.
    pub max: u32,
}

impl FeatureLevels {
    /// The levels assumed for a node that reports none.
    pub const FIRST: Self = Self { min: 1, max: 1 };
    /// The levels of this build.
    pub const SUPPORTED: Self = Self { min: 1, max: 10 };
    /// The first level at which nodes can be decommissioned.
    pub const DECOMMISSION: u32 = 2;
    /// The first level at which lease holders request and release fallback slots explicitly.
    pub const SLOT_REQUESTS: u32 = 3;
    /// The first level with usage reports and refunds, request ids that are bound to a whole request, and the rule syntax
    /// and lease messages that were added with them.
    pub const USAGE_REPORTS: u32 = 4;
    /// The first level at which a dead node can rejoin with its data.
    pub const REINSTATE: u32 = 4;
    /// The first level at which leaders answer from memory under a standing lease.
    pub const WRITE_BEHIND: u32 = 5;
    /// The first level at which shards store regional shares, so that used quota can be copied to them.
    pub const SHARE_FORMATS: u32 = 6;
    /// The first level at which regions count shares of global limits, and can be added and retired.
    pub const REGION_SHARES: u32 = 7;
    /// The first level at which a lost region's refill is reassigned to the others.
    pub const REFILL_LEASES: u32 = 8;
    /// The first level at which a leader resigns, so that its successor need not wait for its lease to expire.
    pub const RESIGNATION: u32 = 9;
    /// The first level at which nodes name shard leaders to sidecars, which then open direct streams to them.
    pub const DIRECT_STREAMS: u32 = 9;
    /// The first level at which files of envoyproxy/ratelimit may have long domain names, and more than
    /// 10,000 limits.
    pub const LARGE_DOMAINS: u32 = 10;
    /// The first level at which regions replicate the usage of global limits, in place of shares and refill leases.
    pub const REPLICATED_USAGE: u32 = 10;
    /// The first level at which limits with long periods, lockout rules and post-paid checks are answered
    /// from memory.
    pub const WRITE_BEHIND_FOR_ALL_RULES: u32 = 10;
    /// A leader sends an entry while it writes it, which is safe only if it cannot restart as an older release.
    pub const EARLY_APPENDS: u32 = 10;
    /// The log may hold writes that only its journals have synced, which an older release would lose.
    pub const OVERLAPPING_SYNCS: u32 = 10;
    /// The first level at which two nodes that cannot reach each other connect through a third.
    pub const RELAYS: u32 = 10;
    /// The first level with reservations, usage queries and overrides that are set through the API.
    pub const QUOTAS: u32 = 10;
    /// The first level at which any death of a leaving node counts as its decommission, and the audit log keeps
    /// the deaths of nodes that are still dead.
    pub const FINAL_REMOVALS: u32 = 10;

    /// Whether `level` is in this range.
    #[must_use]
    pub const fn contains(self, level: u32) -> bool {
        self.min <= level && level <= self.max
    }
}

impl fmt::Display for FeatureLevels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.min == self.max {
            write!(f, "{}", self.max)
        } else {
            write!(f, "{} to {}", self.min, self.max)
        }
    }
}
