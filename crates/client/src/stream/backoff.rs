//! Exponential backoff with jitter for reconnects. The caller supplies the randomness.

use std::time::Duration;

/// Even the first reconnect is delayed, because all of a node's clients lose it at the same moment.
const FIRST: Duration = Duration::from_millis(50);
/// All clients reconnect within this time after a node comes back.
const LONGEST: Duration = Duration::from_secs(2);

/// A delay that doubles with each failed attempt.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    failures: u32,
}

impl Backoff {
    /// Call after a successful connection.
    pub(super) fn reset(&mut self) {
        self.failures = 0;
    }

    /// The next delay, with jitter.
    pub(super) fn next(&mut self, random: u8) -> Duration {
        let due = FIRST.saturating_mul(1 << self.failures.min(16)).min(LONGEST);
        self.failures = self.failures.saturating_add(1);
        jitter(due, random)
    }
}

/// Scales `due` to between 50 % and 100 %, so that clients do not retry in lockstep.
pub(super) fn jitter(due: Duration, random: u8) -> Duration {
    due / 2 + due / 2 * u32::from(random) / 255
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_cap_and_reset_after_a_connection() {
        let mut backoff = Backoff::default();
        let millis: Vec<_> = (0..8).map(|_| backoff.next(255).as_millis()).collect();
        assert_eq!(millis, [50, 100, 200, 400, 800, 1_600, 2_000, 2_000]);
        backoff.reset();
        assert_eq!(backoff.next(255), FIRST);
    }

    #[test]
    fn jitter_scales_a_delay_between_half_and_full() {
        assert_eq!(Backoff::default().next(0), FIRST / 2);
        assert_eq!(Backoff::default().next(255), FIRST);
    }
}
