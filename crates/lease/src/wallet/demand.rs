//! Estimates a key's request rate as an exponentially weighted moving average.
//!
//! It uses integers only, so it is deterministic. With x the time since the last update over [`TIME_CONSTANT`], the old
//! rate has the weight 1/(1 + x + x²/2 + x³/6), within 2.5 % of e⁻ˣ. New demand is assumed to be spread evenly over
//! that time.

use leasehold_model::{BootTime, Nanos};

use crate::MilliRate;

/// Demand older than this counts for little.
pub(super) const TIME_CONSTANT: Nanos = Nanos::from_millis(250);
/// After this many time constants the old rate is dropped, because its weight of e⁻¹⁶ is negligible.
const FORGOTTEN_AFTER: u64 = 16;
/// Fixed point: one is 2¹⁶.
const ONE: u128 = 1 << 16;
/// Converts tokens per nanosecond to a [`MilliRate`].
const MILLIS_PER_UNIT_NANO: u128 = 1_000_000_000_000;

/// The rate at which one key's tokens are requested.
#[cfg_attr(test, derive(Hash))]
#[derive(Clone, Copy, Debug)]
pub(super) struct Demand {
    rate: MilliRate,
    at: BootTime,
}

impl Demand {
    pub(super) const fn new(now: BootTime) -> Self {
        Self { rate: MilliRate(0), at: now }
    }

    /// Adds the tokens requested since the last update.
    pub(super) fn add(&mut self, units: u64, now: BootTime) {
        self.rate = self.after(units, now);
        self.at = BootTime(self.at.0.max(now.0));
    }

    /// The rate at `now`, assuming no demand since the last update.
    pub(super) fn rate(&self, now: BootTime) -> MilliRate {
        self.after(0, now)
    }

    fn after(&self, units: u64, now: BootTime) -> MilliRate {
        let elapsed = now.since(self.at).0;
        let arrived = u128::from(units) * MILLIS_PER_UNIT_NANO;
        if elapsed >= TIME_CONSTANT.0.saturating_mul(FORGOTTEN_AFTER) {
            return saturated(arrived / u128::from(elapsed));
        }
        let x = u128::from(elapsed) * ONE / u128::from(TIME_CONSTANT.0);
        let old = u128::from(self.rate.0);
        if x == 0 {
            return saturated(old + arrived / u128::from(TIME_CONSTANT.0));
        }
        let growth = x + x * x / (2 * ONE) + x * x * x / (6 * ONE * ONE);
        saturated((old * ONE + arrived / u128::from(elapsed) * growth) / (ONE + growth))
    }
}

/// How much one request for `units` tokens raises the estimated rate.
pub(super) fn rate_increase(units: u64) -> MilliRate {
    saturated(u128::from(units) * MILLIS_PER_UNIT_NANO / u128::from(TIME_CONSTANT.0))
}

/// The tokens requested at `rate` during `over`, rounded down.
pub(super) fn tokens_during(rate: MilliRate, over: Nanos) -> u64 {
    let units = u128::from(rate.0) * u128::from(over.0) / MILLIS_PER_UNIT_NANO;
    u64::try_from(units).unwrap_or(u64::MAX)
}

fn saturated(wide: u128) -> MilliRate {
    MilliRate(u64::try_from(wide).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLI: u64 = 1_000_000;

    /// The estimate after 100 tokens a second for `seconds`, updated every `interval` milliseconds.
    fn steady(interval: u64, seconds: u64) -> u64 {
        let mut demand = Demand::new(BootTime(0));
        let updates = seconds * 1_000 / interval;
        for update in 1..=updates {
            demand.add(interval / 10, BootTime(update * interval * MILLI));
        }
        demand.rate.0
    }

    #[test]
    fn a_steady_rate_is_estimated_at_any_update_interval() {
        for interval in [10, 50, 250, 1_000] {
            let rate = steady(interval, 4);
            assert!((97_000..=101_000).contains(&rate), "looks every {interval} ms: {rate}");
        }
    }

    #[test]
    fn demand_fades_by_the_factor_e_in_a_time_constant() {
        let mut demand = Demand::new(BootTime(0));
        demand.add(1, BootTime(0));
        assert_eq!(demand.rate(BootTime(0)), rate_increase(1));
        let later = demand.rate(BootTime(TIME_CONSTANT.0)).0;
        assert!((1_400..=1_510).contains(&later), "{later}");
        assert_eq!(demand.rate(BootTime(TIME_CONSTANT.0 * 16)), MilliRate(0));
    }

    #[test]
    fn the_largest_numbers_saturate() {
        let mut demand = Demand::new(BootTime(0));
        for update in 0..3 {
            demand.add(u64::MAX, BootTime(update));
        }
        assert_eq!(demand.rate(BootTime(3)), MilliRate(u64::MAX));
        assert_eq!(tokens_during(MilliRate(u64::MAX), Nanos::MAX), u64::MAX);
    }
}
