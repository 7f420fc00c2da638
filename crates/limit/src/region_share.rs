//! One region's share of a global limit: a counter of its own, with a part of the capacity and of the rate.
//!
//! Invariant: the capacities of all shares add up to exactly the limit's, and so do the rates.

use leasehold_model::Nanos;

use crate::{Algorithm, Limit};

/// Capacity cannot move between regions, and usage takes a round trip. A limit that refills completely in less than this
/// would lose throughput if one region carried all of its traffic.
const REFILL_TIME_MIN: Nanos = Nanos::from_secs(1);

/// Which of a limit's equal shares a counter is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RegionShare {
    region: u8,
    regions: u8,
}

impl RegionShare {
    /// The share of the region with this index. `None` unless it is one of `regions`.
    #[must_use]
    pub const fn new(region: u8, regions: u8) -> Option<Self> {
        if region < regions { Some(Self { region, regions }) } else { None }
    }

    /// The index of its region.
    #[must_use]
    pub const fn region(self) -> u8 {
        self.region
    }

    /// How many regions have a share.
    #[must_use]
    pub const fn regions(self) -> u8 {
        self.regions
    }

    /// All shares of the same limit, by region.
    pub fn all(self) -> impl Iterator<Item = Self> + Clone {
        (0..self.regions).map(move |region| Self { region, ..self })
    }

    /// Its part of `units`. The first regions get the remainder, so a part never shrinks when `units` grows.
    #[must_use]
    pub fn part_of(self, units: u64) -> u64 {
        let regions = u64::from(self.regions);
        units / regions + u64::from(u64::from(self.region) < units % regions)
    }
}

impl Limit {
    /// Whether this many regions can each count a share of it.
    ///
    /// A shaper's turns and a lockout need one owner. Usage that moves between sliding logs would count for too long, and
    /// sliding counters would each round their estimate down.
    #[must_use]
    pub fn divides_among(&self, regions: u8) -> bool {
        let period = u128::from(self.period().0);
        let is_slow_enough = match self.algorithm() {
            Algorithm::TokenBucket { burst } | Algorithm::LeakyBucket { burst } => {
                u128::from(*burst) * period >= u128::from(REFILL_TIME_MIN.0) * u128::from(self.n())
            }
            Algorithm::FixedWindow(_) => self.period() >= REFILL_TIME_MIN,
            Algorithm::Shaper { .. } | Algorithm::SlidingLog | Algorithm::SlidingCounter => false,
        };
        is_slow_enough
            && self.block_for().is_none()
            && self.whole_cap() >= u64::from(regions)
            && self.period().0.checked_mul(u64::from(regions)).is_some()
    }

    /// Whether it is a region's share of a token bucket or leaky bucket, whose refill other regions take over in part
    /// while its region is unreachable.
    #[must_use]
    pub const fn is_shared_bucket(&self) -> bool {
        self.region_share().is_some()
            && matches!(self.algorithm(), Algorithm::TokenBucket { .. } | Algorithm::LeakyBucket { .. })
    }

    /// The capacity of all shares together. Without a share it is [`Self::cap`].
    #[must_use]
    pub fn whole_cap(&self) -> u64 {
        match self.algorithm() {
            Algorithm::TokenBucket { burst } | Algorithm::LeakyBucket { burst } => *burst,
            Algorithm::FixedWindow(_) => self.n(),
            Algorithm::Shaper { .. } | Algorithm::SlidingLog | Algorithm::SlidingCounter => self.cap(),
        }
    }

    /// This counter's part of the limit's `units`.
    pub(crate) fn region_part(&self, units: u64) -> u64 {
        self.region_share().map_or(units, |share| share.part_of(units))
    }

    /// The nanoseconds in which this counter earns [`Self::n`] units.
    pub(crate) fn nanos_per_n_tokens(&self) -> u64 {
        self.period().0 * self.region_share().map_or(1, |share| u64::from(share.regions))
    }
}

#[cfg(test)]
mod tests;
