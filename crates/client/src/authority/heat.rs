//! Detects the keys that are hot enough for a lease, in fixed memory.
//!
//! Invariant: only a hint. A wrong verdict costs a round trip or an unused lease, and never changes what a limit
//! admits.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use leasehold_lease::recall::RefillSpeed;
use leasehold_limit::Limit;
use leasehold_model::{BootTime, Key};

/// Keys that share a slot displace each other. They are keyed hashes, so an attacker cannot force a collision.
const SLOTS: usize = 1 << 14;
/// The low bits of a slot count requests. The others identify the key and the window.
const COUNT_MASK: u32 = 0b1111;

/// A key is hot from this many requests in one window on.
#[derive(Clone, Copy, Debug)]
struct Threshold {
    requests: u32,
    /// A window is 2 to this power nanoseconds.
    window_bits: u32,
}

impl Threshold {
    /// Four requests in a quarter of a second. At a lower rate, a lease would be returned before it served two.
    const WRITE_BEHIND: Self = Self { requests: 4, window_bits: 28 };
    /// Twelve in that time, under a slow limit whose allowance covers several requests. Its leases are small and
    /// short-lived, and their commits cost more than answers from the owner's memory.
    const SLOW: Self = Self { requests: 12, window_bits: 28 };
    /// Two in half a second. Each request without a lease costs a commit, so even a short lease saves work.
    const WRITE_THROUGH: Self = Self { requests: 2, window_bits: 29 };

    fn of(limit: &Limit, cost: u64) -> Self {
        if limit.fits_allowance(cost.saturating_mul(2)) && RefillSpeed::of(limit) == RefillSpeed::Slow {
            Self::SLOW
        } else if limit.fits_allowance(1) {
            Self::WRITE_BEHIND
        } else {
            Self::WRITE_THROUGH
        }
    }
}

#[derive(Debug)]
pub(super) struct HotKeyDetector(Box<[AtomicU32]>);

impl Default for HotKeyDetector {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| AtomicU32::new(0)).collect())
    }
}

impl HotKeyDetector {
    /// Counts a request, and returns whether its key is hot. Of two concurrent requests one may be missed.
    pub(super) fn count_and_is_hot(&self, key: Key, limit: &Limit, cost: u64, now: BootTime) -> bool {
        self.count(key, Threshold::of(limit, cost), now)
    }

    /// Whether a key that writes behind has had more requests in this window than a slot can count.
    pub(super) fn is_very_hot(&self, key: Key, now: BootTime) -> bool {
        let (slot, tag) = self.slot(key, Threshold::WRITE_BEHIND, now);
        slot.load(Relaxed) == tag | COUNT_MASK
    }

    fn count(&self, key: Key, threshold: Threshold, now: BootTime) -> bool {
        let (slot, tag) = self.slot(key, threshold, now);
        let before = Some(slot.load(Relaxed)).filter(|held| held & !COUNT_MASK == tag);
        let count = (before.map_or(0, |held| held & COUNT_MASK) + 1).min(COUNT_MASK);
        slot.store(tag | count, Relaxed);
        count >= threshold.requests
    }

    /// A key's slot, and the bits that identify the key and the current window there.
    #[expect(clippy::cast_possible_truncation, reason = "takes some bits of a hash")]
    fn slot(&self, key: Key, threshold: Threshold, now: BootTime) -> (&AtomicU32, u32) {
        let window = (now.0 >> threshold.window_bits) as u32;
        let tag = ((key.high >> 32) as u32 ^ (window << COUNT_MASK.count_ones())) & !COUNT_MASK;
        (&self.0[key.high as usize % SLOTS], tag)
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
        let heat = HotKeyDetector::default();
        let verdicts = [0, 0, 0, 0, 0, 1]
            .map(|window| heat.count(key(1), Threshold::WRITE_BEHIND, BootTime(window << 28)));
        assert_eq!(verdicts, [false, false, false, true, true, false]);
    }

    #[test]
    fn a_key_that_commits_each_request_is_hot_from_its_second_in_half_a_second() {
        let heat = HotKeyDetector::default();
        let note = |ms: u64| heat.count(key(1), Threshold::WRITE_THROUGH, BootTime(ms * 1_000_000));
        assert_eq!([0, 500, 1_500, 2_500].map(note), [false, true, false, false]);
    }

    #[test]
    fn many_keys_with_few_requests_stay_cold_and_do_not_hide_a_hot_one() {
        let (heat, now) = (HotKeyDetector::default(), BootTime(0));
        let mut hot = 0;
        for n in 0..100_000 {
            assert!(!heat.count(key(2 + n), Threshold::WRITE_BEHIND, now));
            hot += u32::from(n % 100 == 0 && heat.count(key(1), Threshold::WRITE_BEHIND, now));
        }
        assert!(hot > 950, "{hot} of 1000");
    }
}
