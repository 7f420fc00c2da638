//! Finds the counters that keep using up their allowance, in fixed memory. Their next check would wait for a commit, unless
//! their usage is flushed first.
//!
//! Invariant: only a hint. A wrong verdict costs one log entry or one wait, and changes no answer.

use leasehold_model::{Key, Nanos, Stamp};

/// Keys that share a slot displace each other.
const SLOTS: usize = 1 << 10;
/// A counter is busy if it uses up its allowance for the third time within this period. A longer one would take many
/// entries for each wait that it prevents.
const PERIOD: Nanos = Nanos::from_millis(400);

/// Empty until the first counter is noted.
#[derive(Debug, Default)]
pub(super) struct BusyCounters(Vec<Slot>);

#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    key_high: u64,
    /// The last two times, oldest first.
    used_up: [Stamp; 2],
}

impl BusyCounters {
    /// Notes that a counter has used up its allowance, and returns whether it is busy.
    #[expect(clippy::cast_possible_truncation, reason = "takes some bits of a hash")]
    pub(super) fn note(&mut self, key: Key, at: Stamp) -> bool {
        self.0.resize(SLOTS, Slot::default());
        let slot = &mut self.0[(key.high ^ key.low) as usize % SLOTS];
        let [oldest, last] = if slot.key_high == key.high { slot.used_up } else { [Stamp::ZERO; 2] };
        *slot = Slot { key_high: key.high, used_up: [last, at] };
        at.since(oldest) < PERIOD
    }
}
