//! Detects when failure modes start and stop deciding requests, by polling the count of *degraded* answers,
//! which a failure mode decided.

use leasehold_front::events::EventKind;
use leasehold_model::{BootTime, Nanos};

use crate::NewEvent;

/// A fallback period ends after this long without a degraded answer, so sparse traffic still yields one pair of events.
pub const FALLBACK_OVER_AFTER: Nanos = Nanos::from_secs(5);

/// Tracks the current fallback period, if any.
#[derive(Debug, Default)]
pub struct FallbackWatch {
    last_count: u64,
    current: Option<Fallback>,
}

#[derive(Clone, Copy, Debug)]
struct Fallback {
    since: BootTime,
    /// The last poll at which the count had risen.
    last: BootTime,
    count_at_start: u64,
}

impl FallbackWatch {
    /// The former name of [`Self::poll`].
    #[deprecated(note = "use `poll`")]
    pub fn look(&mut self, count: u64, now: BootTime) -> Option<NewEvent> {
        self.poll(count, now)
    }

    /// Takes the total of degraded answers, and returns an event if a fallback period has begun or ended.
    pub fn poll(&mut self, count: u64, now: BootTime) -> Option<NewEvent> {
        let has_risen = count > self.last_count;
        let before = std::mem::replace(&mut self.last_count, count);
        match &mut self.current {
            None if has_risen => {
                self.current = Some(Fallback { since: now, last: now, count_at_start: before });
                let text = "counters are unavailable: their rules' failure modes decide";
                Some(NewEvent::new(EventKind::FallbackBegan, text))
            }
            Some(fallback) if has_risen => {
                fallback.last = now;
                None
            }
            Some(fallback) if now.since(fallback.last) >= FALLBACK_OVER_AFTER => {
                let requests = count.saturating_sub(fallback.count_at_start);
                let took = fallback.last.since(fallback.since);
                self.current = None;
                let quiet = FALLBACK_OVER_AFTER.secs_ceil();
                let text =
                    format!("failure modes decided {requests} requests, and none in the last {quiet} s");
                Some(NewEvent::new(EventKind::FallbackEnded, text).took(took))
            }
            Some(_) | None => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64) -> BootTime {
        BootTime(second * 1_000_000_000)
    }

    #[test]
    fn a_fallback_is_reported_at_its_start_and_after_a_quiet_period() {
        let mut watch = FallbackWatch::default();
        assert_eq!(watch.poll(0, at(0)), None);
        let began = watch.poll(3, at(1)).expect("it began");
        assert!(format!("{began:?}").contains("FallbackBegan"));
        assert_eq!(watch.poll(5, at(4)), None);
        assert_eq!(watch.poll(5, at(8)), None, "not long enough yet");
        let ended = watch.poll(5, at(9)).expect("it ended");
        let text = format!("{ended:?}");
        assert!(text.contains("FallbackEnded") && text.contains("5 requests"), "{text}");
        assert!(text.contains("Nanos(3000000000)"), "{text}");
        assert_eq!(watch.poll(5, at(20)), None);
        assert!(watch.poll(6, at(21)).is_some(), "it begins anew");
    }
}
