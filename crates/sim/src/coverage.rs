//! Coverage: rare states that a sweep over many seeds must reach, or it fails.

use std::fmt;

pub use crate::renamed::in_coverage::*;

/// A rare state that the simulations must cover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// The owner was killed after an entry was committed and before anybody was answered; the retry was answered from the
    /// reply cache.
    KilledBeforeReply,
    /// The same, by a replica that had the reply from a snapshot.
    KilledBeforeReplyThenSnapshot,
    /// A sidecar resumed from suspend with leases that had expired meanwhile.
    ResumedPastExpiry,
    /// A request reached a leader that did not know that it was deposed.
    DeposedAsked,
    /// A limit was lowered below what was used of it.
    LoweredBelowUsage,
    /// A request with an unknown outcome had been committed.
    UnknownCommitted,
    /// A request with an unknown outcome had not been committed.
    UnknownAbsent,
    /// A write was torn, and the log was truncated there.
    TornTail,
    /// A replica that lagged started from another's snapshot.
    SnapshotInstalled,
    /// A multi-shard request was denied by a later shard, and rolled back.
    ReturnedAcrossShards,
    /// A tenant reached its limit on counters.
    TenantFull,
    /// A sub-lease was spent after its broker had died.
    OutlivedBroker,
    /// A leader took over while its predecessor had usage that was never committed.
    UsageLost,
    /// Usage moved between two regions' shares.
    UsageMoved,
    /// A shard's shares refilled faster, because they had taken over part of an unreachable region's rate.
    RefillReassigned,
}

impl State {
    /// Every coverage state.
    pub const ALL: [Self; 15] = [
        Self::KilledBeforeReply,
        Self::KilledBeforeReplyThenSnapshot,
        Self::ResumedPastExpiry,
        Self::DeposedAsked,
        Self::LoweredBelowUsage,
        Self::UnknownCommitted,
        Self::UnknownAbsent,
        Self::TornTail,
        Self::SnapshotInstalled,
        Self::ReturnedAcrossShards,
        Self::TenantFull,
        Self::OutlivedBroker,
        Self::UsageLost,
        Self::UsageMoved,
        Self::RefillReassigned,
    ];

    const fn name(self) -> &'static str {
        match self {
            Self::KilledBeforeReply => {
                "owner killed between commit and reply, retry answered from the reply cache"
            }
            Self::KilledBeforeReplyThenSnapshot => "the same, from a reply cache that came with a snapshot",
            Self::ResumedPastExpiry => "an edge resumed past expiry, holding tokens",
            Self::DeposedAsked => "a deposed leader asked",
            Self::LoweredBelowUsage => "a limit lowered with usage above it",
            Self::UnknownCommitted => "an unknown outcome found committed",
            Self::UnknownAbsent => "an unknown outcome found absent",
            Self::TornTail => "a torn write cut",
            Self::SnapshotInstalled => "a lagging replica started from another's snapshot",
            Self::ReturnedAcrossShards => "what a refused request took on another shard came back",
            Self::TenantFull => "a tenant's bound of counters reached",
            Self::OutlivedBroker => "a sub-lease spent after its broker died",
            Self::UsageLost => "usage that was admitted from memory and never committed",
            Self::UsageMoved => "usage moved between regional shares",
            Self::RefillReassigned => "a lost region's refill reassigned",
        }
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// How often each state was reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Coverage([u64; State::ALL.len()]);

impl Coverage {
    /// Counts a visit.
    pub const fn note(&mut self, state: State) {
        self.0[state as usize] += 1;
    }

    /// The number of visits.
    #[must_use]
    pub const fn times(&self, state: State) -> u64 {
        self.0[state as usize]
    }

    /// Adds one to each state that `world` visited.
    pub fn add_world(&mut self, world: &Self) {
        for (sum, times) in self.0.iter_mut().zip(world.0) {
            *sum += u64::from(times > 0);
        }
    }
}
