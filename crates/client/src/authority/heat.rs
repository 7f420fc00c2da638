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
/// The lowest bits of a slot count requests.
const COUNT_MASK: u32 = 0b1111;
/// The next ones have the eighth of the window in which the first came.
const START_MASK: u32 = 0b111_0000;
/// The others identify the key and the window.
const TAG_MASK: u32 = !(START_MASK | COUNT_MASK);

/// A key is hot from this many requests in one window on.
#[derive(Clone, Copy, Debug)]
struct Threshold {
    requests: u32,
    /// The same within two consecutive eighths of the window. A page load's burst is over before a lease could serve it.
    in_burst: u32,
    /// A window is 2 to this power nanoseconds.
    window_bits: u32,
}

impl Threshold {
    /// Four requests in a quarter of a second. At a lower rate, a lease would be returned before it served two.
    const WRITE_BEHIND: Self = Self { requests: 4, in_burst: 4, window_bits: 28 };
    /// If the allowance covers several requests. A short-lived lease's commits cost more than answers from the owner's memory.
    const FROM_MEMORY: Self = Self { requests: 6, in_burst: 12, ..Self::WRITE_BEHIND };
    /// The same under a slow limit, whose leases are small.
    const SLOW: Self = Self { requests: 12, ..Self::FROM_MEMORY };
    /// Two in half a second. Each request without a lease costs a commit, so even a short lease saves work.
    const WRITE_THROUGH: Self = Self { requests: 2, in_burst: 2, window_bits: 29 };

    fn of(limit: &Limit, cost: u64) -> Self {
        match limit.fits_allowance(cost.saturating_mul(2)) {
            true if RefillSpeed::of(limit) == RefillSpeed::Slow => Self::SLOW,
            true => Self::FROM_MEMORY,
            false if limit.fits_allowance(1) => Self::WRITE_BEHIND,
            false => Self::WRITE_THROUGH,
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
        let (slot, empty) = self.slot(key, Threshold::WRITE_BEHIND, now);
        slot.load(Relaxed) & !START_MASK == (empty & TAG_MASK) | COUNT_MASK
    }

    fn count(&self, key: Key, threshold: Threshold, now: BootTime) -> bool {
        let (slot, empty) = self.slot(key, threshold, now);
        let before =
            Some(slot.load(Relaxed)).filter(|held| held & TAG_MASK == empty & TAG_MASK).unwrap_or(empty);
        let count = ((before & COUNT_MASK) + 1).min(COUNT_MASK);
        slot.store((before & !COUNT_MASK) | count, Relaxed);
        let eighths = (empty & START_MASK).saturating_sub(before & START_MASK) >> COUNT_MASK.count_ones();
        count >= if eighths < 2 { threshold.in_burst } else { threshold.requests }
    }

    /// A key's slot, and its value for a count that starts now.
    #[expect(clippy::cast_possible_truncation, reason = "takes some bits of a hash")]
    fn slot(&self, key: Key, threshold: Threshold, now: BootTime) -> (&AtomicU32, u32) {
        let eighths = (now.0 >> (threshold.window_bits - START_MASK.count_ones())) as u32;
        let empty = ((key.high >> 32) as u32 & TAG_MASK) ^ (eighths << COUNT_MASK.count_ones());
        (&self.0[key.high as usize % SLOTS], empty)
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
    fn a_burst_needs_more_requests_than_steady_demand() {
        for (gap_ms, cold) in [(0, 11), (5, 11), (15, 5), (40, 5)] {
            let heat = HotKeyDetector::default();
            let note =
                |nth: u64| heat.count(key(1), Threshold::FROM_MEMORY, BootTime(nth * gap_ms * 1_000_000));
            assert_eq!((0..20).position(note), Some(cold), "{gap_ms} ms apart");
        }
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
