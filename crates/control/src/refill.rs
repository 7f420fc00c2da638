//! Refill leases: which regions may refill their shares of global token buckets, and how fast. A region's
//! *refill* is its part of a limit's rate. That of a lost region is reassigned to the others.
//!
//! A node acts on this state for [`LEASE`] from the moment it asked the control leader to confirm it. Without a confirmation
//! its shards refill at [`RefillRate::FLOOR`].
//!
//! Invariant: the rates in use add up to at most the limit's. A region's refill changes hands in two steps, and the
//! [`Planner`] takes the second only after every lease from before the first has expired.

mod planner;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use leasehold_model::{Nanos, RefillRate, ShardId, Stamp};
use leasehold_placement::ShareMap;

pub use self::planner::Planner;
use crate::{Control, FeatureLevels};

/// How long a confirmation lasts. It spans an election of the control group, and bounds how soon a refill is reassigned.
pub const LEASE: Nanos = Nanos::from_secs(15);
/// How often a node asks for a confirmation.
pub const RENEW_INTERVAL: Nanos = Nanos::from_secs(1);
/// With only two regions, the one with the control quorum cannot tell the other's loss from its own.
const REGIONS_MIN: u8 = 3;

/// Who has a region's refill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The region itself.
    Held,
    /// Nobody. The region has stopped renewing, and its leases may not have expired yet.
    Expiring,
    /// The other regions.
    Reassigned,
    /// Nobody. The region is back, and the others' leases may not have expired yet.
    Returning,
}

/// The replicated state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Refills {
    /// Counts the changes.
    pub version: u64,
    /// By region index. A region is absent until all its nodes are known to use leases, and keeps its refill until then.
    pub phases: BTreeMap<u8, Phase>,
}

/// An entry of the control group's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    /// It is ignored unless this is the current [`Refills::version`].
    pub version: u64,
    /// The region's index.
    pub region: u8,
    /// Its next phase.
    pub phase: Phase,
}

/// The refill lease that a shard's leader may put into its log entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// How many regions have a share.
    pub regions: u8,
    /// The refill rate of the shares on this shard.
    pub rate: RefillRate,
    /// The lease's remaining lifetime.
    pub lasts: Nanos,
}

impl Refills {
    /// The refill rate of `region`, out of `regions`. A region in the phase `Expiring` or `Returning` adds
    /// nothing to the others' rates.
    #[must_use]
    pub fn rate(&self, region: u8, regions: u8) -> RefillRate {
        if self.phases.get(&region).is_some_and(|&phase| phase != Phase::Held) {
            return RefillRate::FLOOR;
        }
        let lost: u32 = self.phases.values().map(|&phase| u32::from(phase == Phase::Reassigned)).sum();
        let (normal, floor) =
            (u32::from(RefillRate::NORMAL.percent()), u32::from(RefillRate::FLOOR.percent()));
        RefillRate::from_percent(
            normal + (normal - floor) * lost / u32::from(regions).saturating_sub(lost).max(1),
        )
    }
}

impl Control {
    /// Who has each region's refill.
    #[must_use]
    pub const fn refills(&self) -> &Refills {
        &self.refills
    }

    /// A [restored](Self::restore) machine with the refills that were stored beside its snapshot.
    #[must_use]
    pub fn with_refills(self, refills: Refills) -> Self {
        Self { refills, ..self }
    }

    /// The share map, if its regions lease their refill.
    #[must_use]
    pub fn leased_shares(&self) -> Option<ShareMap> {
        let map = (self.feature_level() >= FeatureLevels::REFILL_LEASES).then(|| self.share_map())??;
        (map.regions() >= REGIONS_MIN && !map.is_replicated()).then_some(map)
    }

    /// A shard's refill lease, for a node whose last confirmed request was sent `age` ago. That confirmation
    /// may be of this state or an earlier one. `None`: the cluster uses no refill leases.
    #[must_use]
    pub fn refill_grant(&self, shard: ShardId, age: Nanos) -> Option<Grant> {
        let map = self.leased_shares()?;
        let (regions, lasts) = (map.regions(), Nanos(LEASE.0.saturating_sub(age.0)));
        let rate = self.refills.rate(map.region_of(shard)?, regions);
        Some(Grant { regions, rate: if lasts == Nanos::ZERO { RefillRate::FLOOR } else { rate }, lasts })
    }

    /// Applies a change at `max(at, last)`. Returns whether it was current.
    pub fn change_refill(&mut self, change: Change, at: Stamp) -> bool {
        let at = self.clock.advance(at);
        let name = self.region_name(change.region).filter(|_| change.version == self.refills.version);
        let Some(name) = name.filter(|_| self.leased_shares().is_some()) else { return false };
        self.refills.version = self.refills.version.saturating_add(1);
        let what = match (self.refills.phases.insert(change.region, change.phase), change.phase) {
            (None, _) => "leased",
            (_, Phase::Reassigned) => "reassigned to the other regions",
            (Some(Phase::Returning), Phase::Held) => "restored",
            _ => return true,
        };
        self.append_audit(at, "control leader", format!("refill of region {name} {what}"));
        true
    }

    /// The name of the region with this index among the shards' homes.
    #[must_use]
    pub fn region_name(&self, region: u8) -> Option<Arc<str>> {
        let names: BTreeSet<_> = self.map.shards.iter().filter_map(|shard| shard.home.as_ref()).collect();
        names.into_iter().nth(region.into()).cloned()
    }

    /// Forgets all phases, because new home regions change the shares and region indexes. Does nothing below
    /// the feature level of refill leases, where the state must equal that of older binaries.
    pub(crate) fn reset_refills(&mut self) {
        if self.feature_level() >= FeatureLevels::REFILL_LEASES {
            self.refills = Refills { version: self.refills.version.saturating_add(1), ..Refills::default() };
        }
    }
}

#[cfg(test)]
mod tests;
