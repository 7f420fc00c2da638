//! The queue in front of a link of limited bandwidth. A full queue drops new packets.

use std::num::NonZeroU64;
use std::time::Duration;

/// A router's buffer, as the time that it takes to drain.
const BACKLOG_MAX: Duration = Duration::from_millis(100);

/// One direction of one link.
#[derive(Debug, Default)]
pub(super) struct Queue {
    busy_until: Duration,
}

impl Queue {
    /// How long a packet that arrives `now` takes to pass. `None` if it is dropped.
    pub(super) fn admit(&mut self, now: Duration, bytes: usize, kbit_per_s: NonZeroU64) -> Option<Duration> {
        let backlog = self.busy_until.saturating_sub(now);
        if backlog >= BACKLOG_MAX {
            return None;
        }
        let wait = backlog + Duration::from_nanos(bytes as u64 * 8_000_000 / kbit_per_s);
        self.busy_until = now + wait;
        Some(wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_leaves_at_the_links_rate_and_its_tail_is_dropped() {
        let mut queue = Queue::default();
        let waits_ms = [0, 0, 0, 0, 40, 1_000].map(|now_ms| {
            let wait = queue.admit(Duration::from_millis(now_ms), 1_000, NonZeroU64::new(200).unwrap());
            wait.map(|wait| wait.as_millis())
        });
        assert_eq!(waits_ms, [Some(40), Some(80), Some(120), None, Some(120), Some(40)]);
    }
}
