//! When answers begin to be what stands in for counters, and when that is over: from a count that is looked at now and then.

use leasehold_front::events::EventKind;
use leasehold_model::{BootTime, Nanos};

use crate::Happened;

/// Without another such answer for so long it is over. Who asks once in a while is told of once.
pub const FALLBACK_OVER_AFTER: Nanos = Nanos::from_secs(5);

/// Looks at a count of requests that were decided so.
#[derive(Debug, Default)]
pub struct FallbackWatch {
    seen: u64,
    now: Option<Fallback>,
}

#[derive(Clone, Copy, Debug)]
struct Fallback {
    since: BootTime,
    /// The last look that found more of them.
    last: BootTime,
    seen_before: u64,
}

impl FallbackWatch {
    /// What has begun or ended since the last look.
    pub fn look(&mut self, counted: u64, now: BootTime) -> Option<Happened> {
        let more = counted > self.seen;
        let before = std::mem::replace(&mut self.seen, counted);
        match &mut self.now {
            None if more => {
                self.now = Some(Fallback { since: now, last: now, seen_before: before });
                let text = "counters are unavailable: their rules' failure modes decide";
                Some(Happened::new(EventKind::FallbackBegan, text))
            }
            Some(fallback) if more => {
                fallback.last = now;
                None
            }
            Some(fallback) if now.since(fallback.last) >= FALLBACK_OVER_AFTER => {
                let requests = counted.saturating_sub(fallback.seen_before);
                let took = fallback.last.since(fallback.since);
                self.now = None;
                let text =
                    format!("counters are available again: {requests} requests were decided without them");
                Some(Happened::new(EventKind::FallbackEnded, text).took(took))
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
    fn it_is_told_when_it_begins_and_once_it_has_been_quiet_for_a_while() {
        let mut watch = FallbackWatch::default();
        assert_eq!(watch.look(0, at(0)), None);
        let began = watch.look(3, at(1)).expect("it began");
        assert!(format!("{began:?}").contains("FallbackBegan"));
        assert_eq!(watch.look(5, at(4)), None);
        assert_eq!(watch.look(5, at(8)), None, "not long enough yet");
        let ended = watch.look(5, at(9)).expect("it ended");
        let told = format!("{ended:?}");
        assert!(told.contains("FallbackEnded") && told.contains("5 requests"), "{told}");
        assert!(told.contains("Nanos(3000000000)"), "{told}");
        assert_eq!(watch.look(5, at(20)), None);
        assert!(watch.look(6, at(21)).is_some(), "it begins anew");
    }
}
