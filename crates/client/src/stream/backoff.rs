//! Exponential backoff with jitter for reconnects. The caller supplies the randomness.

use std::ops::RangeInclusive;
use std::time::Duration;

/// A delay that doubles with each failed attempt.
#[derive(Debug)]
pub(super) struct Backoff {
    bounds: RangeInclusive<Duration>,
    failures: u32,
}

impl Backoff {
    pub(super) const fn new(bounds: RangeInclusive<Duration>) -> Self {
        Self { bounds, failures: 0 }
    }

    /// Call after a successful connection.
    pub(super) fn reset(&mut self) {
        self.failures = 0;
    }

    /// The next delay, with jitter.
    pub(super) fn next(&mut self, random: u16) -> Duration {
        let due = self.bounds.start().saturating_mul(1 << self.failures.min(16)).min(*self.bounds.end());
        self.failures = self.failures.saturating_add(1);
        jitter(due, random)
    }
}

/// Scales `due` to between 50 % and 100 %, so that clients do not retry in lockstep.
pub(super) fn jitter(due: Duration, random: u16) -> Duration {
    due / 2 + due / 2 * u32::from(random) / u32::from(u16::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Duration = Duration::from_millis(50);

    #[test]
    fn delays_double_up_to_the_cap_and_reset_after_a_connection() {
        let mut backoff = Backoff::new(FIRST..=Duration::from_secs(2));
        let millis: Vec<_> = (0..8).map(|_| backoff.next(u16::MAX).as_millis()).collect();
        assert_eq!(millis, [50, 100, 200, 400, 800, 1_600, 2_000, 2_000]);
        backoff.reset();
        assert_eq!(backoff.next(u16::MAX), FIRST);
    }

    #[test]
    fn jitter_scales_a_delay_between_half_and_full() {
        assert_eq!(jitter(FIRST, 0), FIRST / 2);
        assert_eq!(jitter(FIRST, u16::MAX), FIRST);
    }
}
