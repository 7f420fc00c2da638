//! Planted bugs: deliberate faults that prove that the simulators and the chaos harness can detect them.
//!
//! Invariant: without the feature `planted`, [`is`] is a constant `false` and costs nothing. The feature compiles only
//! with debug assertions, so never in a release. Each bug is a plausible mistake of a line or two.

pub mod shares;
mod switch;
pub mod write_behind;

use std::fmt;
use std::str::FromStr;

#[cfg(all(feature = "planted", not(debug_assertions)))]
compile_error!(
    "the feature `planted` puts bugs back: build with the profile `planted` or `dev`, never `release`"
);

/// A bug that can be enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Bug {
    /// A lease holder measures a lease's lifetime from the reply instead of the request.
    TtlFromReply = 1,
    /// A lease holder spends from a lease without checking its expiry.
    NoExpiryCheck,
    /// An owner credits a lease's unreported tokens when it expires.
    CreditAtExpiry,
    /// A snapshot omits the reply cache.
    ReplyCacheNotInSnapshot,
    /// A retry after an unknown outcome uses a new request id.
    RetryUnderNewId,
    /// A leader timestamps entries with its wall clock.
    LeaderUsesWallClock,
    /// An entry is acknowledged before it is on disk.
    AckBeforeSync,
    /// A vote is given before it is on disk.
    VoteNotSynced,
    /// A replica that doesn't lead, or leads no longer, grants from its own state.
    FollowerGrants,
    /// The shard map changes and its epoch doesn't.
    EpochNotBumped,
    /// A rule set of an older version replaces a newer one.
    RulesOutOfOrder,
    /// The eviction pass evicts counters that still have usage.
    NonFreshEvicted,
    /// The node that gossip names as a shard's leader decides for the shard.
    GossipPicksOwner,
    /// Part of the refill is lost.
    RefillDropped,
    /// A bucket's refill ignores outstanding leased tokens.
    UncoupledRefill,
}

impl Bug {
    /// Every variant.
    pub const ALL: [Self; 15] = [
        Self::TtlFromReply,
        Self::NoExpiryCheck,
        Self::CreditAtExpiry,
        Self::ReplyCacheNotInSnapshot,
        Self::RetryUnderNewId,
        Self::LeaderUsesWallClock,
        Self::AckBeforeSync,
        Self::VoteNotSynced,
        Self::FollowerGrants,
        Self::EpochNotBumped,
        Self::RulesOutOfOrder,
        Self::NonFreshEvicted,
        Self::GossipPicksOwner,
        Self::RefillDropped,
        Self::UncoupledRefill,
    ];

    /// Its name on command lines and in reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::TtlFromReply => "ttl-from-reply",
            Self::NoExpiryCheck => "no-expiry-check",
            Self::CreditAtExpiry => "credit-at-expiry",
            Self::ReplyCacheNotInSnapshot => "reply-cache-not-in-snapshot",
            Self::RetryUnderNewId => "retry-under-new-id",
            Self::LeaderUsesWallClock => "leader-uses-wall-clock",
            Self::AckBeforeSync => "ack-before-sync",
            Self::VoteNotSynced => "vote-not-synced",
            Self::FollowerGrants => "follower-grants",
            Self::EpochNotBumped => "epoch-not-bumped",
            Self::RulesOutOfOrder => "rules-out-of-order",
            Self::NonFreshEvicted => "non-fresh-evicted",
            Self::GossipPicksOwner => "gossip-picks-owner",
            Self::RefillDropped => "refill-dropped",
            Self::UncoupledRefill => "uncoupled-refill",
        }
    }
}

impl fmt::Display for Bug {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// No bug has this name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no bug is called `{0}`")]
pub struct UnknownBug(String);

impl FromStr for Bug {
    type Err = UnknownBug;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        Self::ALL.into_iter().find(|bug| bug.name() == name).ok_or_else(|| UnknownBug(name.to_owned()))
    }
}

switch::switch!();

/// Enables the named bug of this module, [`shares`] or [`write_behind`], and disables all others.
///
/// # Errors
/// No bug has the name.
#[cfg(feature = "planted")]
pub fn plant_named(name: &str) -> Result<(), UnknownBug> {
    let behind = write_behind::Bug::ALL.iter().copied().find(|bug| bug.name() == name);
    let share = shares::Bug::ALL.iter().copied().find(|bug| bug.name() == name);
    plant(if behind.is_some() || share.is_some() { None } else { Some(name.parse::<Bug>()?) });
    write_behind::plant(behind);
    shares::plant(share);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bug_is_found_by_its_name_alone() {
        for bug in Bug::ALL {
            assert_eq!(bug.name().parse(), Ok(bug));
        }
        assert_eq!("".parse::<Bug>(), Err(UnknownBug(String::new())));
    }

    #[cfg(not(feature = "planted"))]
    #[test]
    fn nothing_is_planted_in_a_build_without_the_feature() {
        assert!(!Bug::ALL.into_iter().any(is));
    }

    #[cfg(feature = "planted")]
    #[test]
    fn one_bug_is_in_at_a_time() {
        plant(Bug::RefillDropped);
        plant(Bug::AckBeforeSync);
        assert_eq!(Bug::ALL.into_iter().filter(|&bug| is(bug)).collect::<Vec<_>>(), [Bug::AckBeforeSync]);
        plant(None);
        assert!(!Bug::ALL.into_iter().any(is));
    }
}
