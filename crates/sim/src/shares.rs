//! Tests limits that are divided into regional shares, on the production leader and shard: an [exhaustive
//! model](explore) of two regions, and [runs in virtual time](Scenario) with traffic and faults.
//!
//! Admissions are judged by the definition of the whole limit, in code that the limiter does not share.

mod control;
mod model;
mod region;
mod scenario;
mod world;

pub use model::explore;
// An `Arrival` is one request of a scenario, and `Measured` holds its results.
pub use scenario::{Arrival, Measured, Outage, Scenario};

use leasehold_limit::{Algorithm, Limit};

/// One admission of tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Admitted {
    pub(crate) at_ns: u64,
    /// The time on the admitting region's clock, which determines the window.
    pub(crate) region_clock_ns: u64,
    pub(crate) units: u64,
}

/// An exact limiter for one key.
#[derive(Debug, Default)]
struct ExactLimiter {
    /// A bucket's usage, as tokens × period.
    used: u128,
    at_ns: u64,
    windows: std::collections::BTreeMap<u64, u64>,
}

impl ExactLimiter {
    /// Charges the tokens if they fit. Calls come in the order of `at_ns`.
    fn admits(&mut self, limit: &Limit, Admitted { at_ns, region_clock_ns, units }: Admitted) -> bool {
        let period = limit.period().0;
        let Algorithm::TokenBucket { burst } = *limit.algorithm() else {
            let count = self.windows.entry(region_clock_ns / period).or_default();
            let fits = *count + units <= limit.n();
            *count += if fits { units } else { 0 };
            return fits;
        };
        self.used = self.used.saturating_sub(u128::from(at_ns - self.at_ns) * u128::from(limit.n()));
        self.at_ns = at_ns;
        let used = self.used + u128::from(units) * u128::from(period);
        let fits = used <= u128::from(burst) * u128::from(period);
        self.used = if fits { used } else { self.used };
        fits
    }
}

/// The admitted tokens that an exact limiter would have refused.
pub(crate) fn overshoot(limit: &Limit, admitted: &mut [Admitted]) -> u64 {
    admitted.sort_unstable();
    let mut exact = ExactLimiter::default();
    admitted.iter().filter(|&&one| !exact.admits(limit, one)).map(|one| one.units).sum()
}

/// The feature levels of a cluster that still divides its limits into shares.
pub(crate) const FEATURE_LEVELS_WITH_SHARES: leasehold_control::FeatureLevels =
    leasehold_control::FeatureLevels { min: 1, max: leasehold_control::FeatureLevels::REPLICATED_USAGE - 1 };
