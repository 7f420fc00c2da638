//! Scenarios of traffic and outages for a limit that is divided into regional shares. Regions are 60 to 150
//! ms apart in virtual time, and callers cannot wait for another region.

use std::collections::BTreeMap;
use std::ops::Range;

use leasehold_limit::{Algorithm, Limit, Window};
use leasehold_model::Nanos;

use super::world::{MILLI, START_NS, World};
use super::{Admitted, ExactLimiter};
use crate::rng::Rng;

/// One request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Arrival {
    /// The time since the scenario's start.
    pub at_ms: u64,
    /// The region that receives the request.
    pub region: u8,
    /// Whose counter it is charged to.
    pub user: u64,
}

/// A time in which a region exchanges no message with the others or the control group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outage {
    /// The region.
    pub region: u8,
    /// The period, measured from the scenario's start.
    pub during_ms: Range<u64>,
    /// Whether it is stopped, and not only cut off.
    pub is_stopped: bool,
}

impl Outage {
    fn random(rng: &mut Rng, regions: u8, starts_ms: Range<u64>) -> Self {
        let start_ms = rng.between(starts_ms.start, starts_ms.end);
        let during_ms = start_ms..start_ms + rng.between(1_000, 80_000);
        let region = u8::try_from(rng.below(regions.into())).unwrap_or_default();
        Self { region, during_ms, is_stopped: rng.chance_per_mille(500) }
    }
}

/// Traffic under one limit.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The whole limit.
    pub limit: Limit,
    /// How many regions share it.
    pub regions: u8,
    /// The requests, in any order.
    pub arrivals: Vec<Arrival>,
    /// The outages, which may overlap.
    pub outages: Vec<Outage>,
    /// The seed of lost and late messages, elections and clock offsets. `None`: there are none.
    pub faults: Option<u64>,
}

/// The results of a scenario.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Measured {
    /// Requests that were admitted.
    pub admitted: u64,
    /// Requests that an *exact* limiter, one undivided counter per user, admits of the same traffic.
    pub exact: u64,
    /// Admitted requests beyond the limit.
    pub overshoot: u64,
    /// Requests that were denied while a transfer was in progress.
    pub provisional: u64,
    /// Denials with a retry time of a second or more.
    pub long_denials: u64,
    /// Requests between regions.
    pub transfers: u64,
    /// The most by which the regions' refill rates together exceeded the limit's, in percent of one share's.
    pub excess_refill: u64,
}

impl Measured {
    /// Whether the limit held, and would have under any traffic.
    #[must_use]
    pub const fn is_safe(&self) -> bool {
        self.overshoot == 0 && self.excess_refill == 0
    }
}

impl Scenario {
    /// Bursts of a few users in random regions, under a random limit and faults.
    #[must_use]
    pub fn random(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let regions = *rng.pick(&[2, 3, 5]);
        let (n, seconds) = (*rng.pick(&[5, 7, 20, 100]), *rng.pick(&[1, 3, 10]));
        let algorithm =
            rng.pick(&[Algorithm::TokenBucket { burst: n }, Algorithm::FixedWindow(Window::Epoch)]).clone();
        let mut arrivals = Vec::new();
        for _ in 0..60 {
            let (start_ms, user) = (rng.below(20_000 * seconds), rng.below(2));
            let (length_ms, first) = (rng.between(1, 1_500), rng.below(regions));
            let spread = rng.between(1, regions);
            for _ in 0..rng.between(1, 2 * n) {
                let region = u8::try_from((first + rng.below(spread)) % regions).unwrap_or_default();
                arrivals.push(Arrival { at_ms: start_ms + rng.below(length_ms), region, user });
            }
        }
        let limit = Limit::new(algorithm, n, Nanos::from_secs(seconds)).expect("a valid limit");
        Self {
            limit,
            regions: u8::try_from(regions).unwrap_or(2),
            arrivals,
            outages: Vec::new(),
            faults: Some(seed),
        }
    }

    /// One user who is over the limit in every region for four minutes, while regions are cut off, stop and return.
    #[must_use]
    pub fn random_outages(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let (regions, burst) = (*rng.pick(&[3_u8, 4]), *rng.pick(&[30, 200, 1_000]));
        let limit =
            Limit::new(Algorithm::TokenBucket { burst }, 10, Nanos::from_secs(1)).expect("a valid limit");
        let outages = (0..4).map(|_| Outage::random(&mut rng, regions, 5_000..150_000)).collect();
        let arrivals = (0..240_000).step_by(50).zip((0..regions).cycle());
        let arrivals = arrivals.map(|(at_ms, region)| Arrival { at_ms, region, user: 0 }).collect();
        Self { limit, regions, arrivals, outages, faults: Some(seed) }
    }

    /// One user of a small limit, who alternates between a steady pace in one region and bursts in all, during outages.
    #[must_use]
    pub fn random_small(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let regions = *rng.pick(&[2_u8, 3, 3, 5]);
        let (n, seconds) = (rng.between(regions.into(), 3 * u64::from(regions)), *rng.pick(&[2, 10, 30]));
        let (token_ms, mut at_ms, mut arrivals) = (seconds * 1_000 / n, 0, Vec::new());
        for _ in 0..20 {
            let (region, step_ms) = (rng.below(regions.into()), rng.between(token_ms / 2, 2 * token_ms));
            for _ in 0..rng.between(1, 3 * n) {
                at_ms += step_ms;
                arrivals.push(Arrival { at_ms, region: u8::try_from(region).unwrap_or_default(), user: 0 });
            }
            at_ms += rng.below(2 * seconds * 1_000);
            for region in (0..regions).cycle().take(10 * usize::from(regions)) {
                at_ms += 3;
                arrivals.push(Arrival { at_ms, region, user: 0 });
            }
        }
        let outages = (0..seed % 4).map(|_| Outage::random(&mut rng, regions, 0..at_ms)).collect();
        let limit = Limit::new(Algorithm::TokenBucket { burst: n }, n, Nanos::from_secs(seconds));
        Self { limit: limit.expect("a valid limit"), regions, arrivals, outages, faults: Some(seed) }
    }

    /// Runs the scenario to its end.
    ///
    /// # Panics
    /// If the limit does not divide among the regions.
    #[must_use]
    pub fn run(&self) -> Measured {
        Measured { exact: self.exact(), ..World::new(self).run() }
    }

    fn exact(&self) -> u64 {
        let mut arrivals = self.arrivals.clone();
        arrivals.sort_unstable();
        let mut limiters = BTreeMap::<u64, ExactLimiter>::new();
        let admits = |arrival: &Arrival| {
            let at_ns = START_NS + arrival.at_ms * MILLI;
            u64::from(
                limiters
                    .entry(arrival.user)
                    .or_default()
                    .admits(&self.limit, Admitted { at_ns, region_clock_ns: at_ns, units: 1 }),
            )
        };
        arrivals.iter().map(admits).sum()
    }
}
