//! Interrupts a node's run of rule changes, so that nodes in other regions get a turn.
//!
//! A change is a compare-and-swap on the cluster's rules version. The node that is nearer to the control group's leader wins
//! every such race, so an import of overrides there would keep all others from changing any rule.

use std::time::Duration;

use tokio::time::Instant;

/// Leaves a loser time to learn of its conflict, and to propose again from the farthest region.
const PAUSE: Duration = Duration::from_millis(750);
/// With a pause and the change itself, this fits the CLI's default timeout.
const STREAK_MAX: Duration = Duration::from_millis(2_250);

/// When the changes without a pause between them began, and when the last one ended.
#[derive(Debug, Default)]
pub(super) struct Streak(Option<(Instant, Instant)>);

impl Streak {
    /// When the next change may begin, if a pause is due.
    pub(super) fn pause_end(&self) -> Option<Instant> {
        self.0.filter(|&(began, ended)| ended - began >= STREAK_MAX).map(|(_, ended)| ended + PAUSE)
    }

    /// Records the attempt that made a change.
    pub(super) fn record(&mut self, began: Instant, ended: Instant) {
        let continued = self.0.filter(|&(_, last_ended)| began < last_ended + PAUSE);
        self.0 = Some((continued.map_or(began, |(first_began, _)| first_began), ended));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pauses before 100 changes that take 100 ms each, and are asked for `gap_ms` after the previous one.
    fn pauses(gap_ms: u64) -> Vec<(u32, Duration)> {
        let (mut streak, mut now) = (Streak::default(), Instant::now());
        let pause_before = |nth| {
            let began = streak.pause_end().unwrap_or(now).max(now);
            let (pause, ended) = (began - now, began + Duration::from_millis(100));
            streak.record(began, ended);
            now = ended + Duration::from_millis(gap_ms);
            (!pause.is_zero()).then_some((nth, pause))
        };
        (0..100).filter_map(pause_before).collect()
    }

    #[test]
    fn only_changes_that_leave_others_no_turn_are_paused() {
        assert_eq!(pauses(0), [23, 46, 69, 92].map(|nth| (nth, PAUSE)));
        assert_eq!(pauses(50)[0], (16, Duration::from_millis(700)));
        assert_eq!(pauses(750), []);
    }
}
