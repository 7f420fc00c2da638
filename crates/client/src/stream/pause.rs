//! Exponential backoff with jitter for reconnects. The caller supplies the randomness.

use std::time::Duration;

/// Even the first reconnect is delayed, because all of a node's clients lose it at the same moment.
const FIRST: Duration = Duration::from_millis(50);
/// All clients reconnect within this time after a node comes back.
const LONGEST: Duration = Duration::from_secs(2);

/// A delay that doubles with each failed attempt.
#[derive(Debug, Default)]
pub(super) struct Pauses {
    in_vain: u32,
}

impl Pauses {
    /// Call after a successful connection.
    pub(super) fn served(&mut self) {
        self.in_vain = 0;
    }

    /// The next delay, with jitter.
    pub(super) fn next(&mut self, chance: u8) -> Duration {
        let due = FIRST.saturating_mul(1 << self.in_vain.min(16)).min(LONGEST);
        self.in_vain = self.in_vain.saturating_add(1);
        spread(due, chance)
    }
}

/// Scales `due` to between 50 % and 100 %, so that clients do not retry in lockstep.
pub(super) fn spread(due: Duration, chance: u8) -> Duration {
    due / 2 + due / 2 * u32::from(chance) / 255
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_to_the_longest_and_begin_anew_after_service() {
        let mut pauses = Pauses::default();
        let millis: Vec<_> = (0..8).map(|_| pauses.next(255).as_millis()).collect();
        assert_eq!(millis, [50, 100, 200, 400, 800, 1_600, 2_000, 2_000]);
        pauses.served();
        assert_eq!(pauses.next(255), FIRST);
    }

    #[test]
    fn chance_spreads_a_pause_over_its_second_half() {
        assert_eq!(Pauses::default().next(0), FIRST / 2);
        assert_eq!(Pauses::default().next(255), FIRST);
    }
}
