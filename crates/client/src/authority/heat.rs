//! Tells the keys that are worth a lease from the long tail, in fixed memory.
//!
//! Invariant: only a hint. A wrong verdict costs a round trip or an unused lease, and never changes what a limit admits.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use leasehold_model::{BootTime, Key};

/// Keys that share a slot displace each other. They are keyed hashes, so nobody can aim at one.
const SLOTS: usize = 1 << 14;
/// A window is 2^28 ns, about a quarter of a second.
const WINDOW_BITS: u32 = 28;
/// A key is hot from this many requests in one window on. Below, a lease would go back before it served two.
const HOT_REQUESTS: u32 = 4;
/// The low bits of a slot count requests. The others identify the key and the window.
const COUNT_MASK: u32 = 0b111;

/// See the module.
#[derive(Debug)]
pub(super) struct Heat(Box<[AtomicU32]>);

impl Default for Heat {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| AtomicU32::new(0)).collect())
    }
}

impl Heat {
    /// Counts a request, and returns whether its key is hot. Of two concurrent requests one may be missed.
    #[expect(clippy::cast_possible_truncation, reason = "takes some bits of a hash")]
    pub(super) fn note(&self, key: Key, now: BootTime) -> bool {
        let slot = &self.0[key.high as usize % SLOTS];
        let tag = ((key.high >> 32) as u32 ^ (((now.0 >> WINDOW_BITS) as u32) << 3)) & !COUNT_MASK;
        let before = Some(slot.load(Relaxed)).filter(|held| held & !COUNT_MASK == tag);
        let count = (before.map_or(0, |held| held & COUNT_MASK) + 1).min(HOT_REQUESTS);
        slot.store(tag | count, Relaxed);
        count == HOT_REQUESTS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(n: u64) -> Key {
        Key { high: n.wrapping_mul(0x9e37_79b9_7f4a_7c15), low: n }
    }

    #[test]
    fn a_key_is_hot_from_its_fourth_request_in_a_window_until_the_window_ends() {
        let heat = Heat::default();
        let verdicts = [0, 0, 0, 0, 0, 1].map(|window| heat.note(key(1), BootTime(window << WINDOW_BITS)));
        assert_eq!(verdicts, [false, false, false, true, true, false]);
    }

    #[test]
    fn many_keys_with_few_requests_stay_cold_and_do_not_hide_a_hot_one() {
        let (heat, now) = (Heat::default(), BootTime(0));
        let mut hot = 0;
        for n in 0..100_000 {
            assert!(!heat.note(key(2 + n), now));
            hot += u32::from(n % 100 == 0 && heat.note(key(1), now));
        }
        assert!(hot > 950, "{hot} of 1000");
    }
}
