//! Spreads a rule change over time. Each sidecar gets all its rules again, and hundreds at once would hold up checks.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// 100 MB a second, which takes a fraction of a core to encode and encrypt.
const TIME_PER_BYTE: Duration = Duration::from_nanos(10);

/// The time at which the rule sets that have a turn will have been sent.
#[derive(Debug, Default)]
pub(super) struct RulePacer(Mutex<Option<Instant>>);

impl RulePacer {
    /// When to start sending a rule set of this size.
    pub(super) fn turn(&self, bytes: usize, now: Instant) -> Instant {
        let mut busy_until = self.0.lock();
        let turn = busy_until.map_or(now, |until| until.max(now));
        *busy_until = Some(turn + TIME_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX));
        turn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_set_waits_for_those_before_it_and_idle_time_is_not_saved_up() {
        let (pacer, start) = (RulePacer::default(), Instant::now());
        let turns = [0, 0, 5, 100, 100].map(|ms| pacer.turn(1_000_000, start + Duration::from_millis(ms)));
        assert_eq!(turns.map(|turn| (turn - start).as_millis()), [0, 10, 20, 100, 110]);
    }
}
