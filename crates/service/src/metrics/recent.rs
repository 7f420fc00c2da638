//! The ratio of two counters' recent increases, as a gauge that is readable without a query.

use std::collections::VecDeque;

use leasehold_model::{BootTime, Nanos};
use parking_lot::Mutex;

/// The ratio covers this long, extended back to the previous reading.
const WINDOW: Nanos = Nanos::from_secs(60);
/// A reading is not stored if it is closer than this to the last one.
const SPACING_MIN: Nanos = Nanos::from_secs(1);

/// Recent readings of both counters. They are sampled only when the ratio is read.
#[derive(Debug, Default)]
pub struct RecentRatio(Mutex<VecDeque<Reading>>);

/// Both counters at a moment.
#[derive(Clone, Copy, Debug)]
struct Reading {
    at: BootTime,
    part: u64,
    whole: u64,
}

impl RecentRatio {
    /// Records both counters, and returns the increase of `part` divided by that of `whole` over about the last minute.
    /// Returns 0 if `whole` has not risen.
    #[expect(clippy::cast_precision_loss, reason = "an approximate gauge")]
    pub fn ratio(&self, now: BootTime, part: u64, whole: u64) -> f64 {
        let mut readings = self.0.lock();
        // A counter was reset, so the earlier readings are useless.
        if readings.back().is_some_and(|last| last.part > part || last.whole > whole) {
            readings.clear();
        }
        while readings.get(1).is_some_and(|second| now.since(second.at) >= WINDOW) {
            readings.pop_front();
        }
        let first = readings.front().copied();
        if readings.back().is_none_or(|last| now.since(last.at) >= SPACING_MIN) {
            readings.push_back(Reading { at: now, part, whole });
        }
        let Reading { part: part_then, whole: whole_then, .. } =
            first.unwrap_or(Reading { at: now, part: 0, whole: 0 });
        match whole - whole_then {
            0 => 0.0,
            whole => (part - part_then) as f64 / whole as f64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64) -> BootTime {
        BootTime(second * 1_000_000_000)
    }

    #[track_caller]
    fn check(recent: &RecentRatio, second: u64, part: u64, whole: u64, expected: f64) {
        let ratio = recent.ratio(at(second), part, whole);
        assert!((ratio - expected).abs() < 1e-9, "{ratio}");
    }

    #[test]
    fn the_ratio_covers_the_last_minute() {
        let recent = RecentRatio::default();
        check(&recent, 0, 500, 1_000, 0.5);
        check(&recent, 30, 510, 2_000, 0.01);
        check(&recent, 60, 520, 3_000, 0.01);
        // The first reading within a minute, or the last before it.
        check(&recent, 95, 520, 4_000, 0.005);
    }

    #[test]
    fn idle_counters_give_zero_and_a_reset_restarts_the_window() {
        let recent = RecentRatio::default();
        check(&recent, 0, 0, 0, 0.0);
        check(&recent, 1, 5, 10, 0.5);
        check(&recent, 2, 1, 4, 0.25);
    }

    #[test]
    fn frequent_reads_use_bounded_memory() {
        let recent = RecentRatio::default();
        for tick in 0..10_000 {
            let _ = recent.ratio(BootTime(tick * 50_000_000), tick, tick);
        }
        assert!(recent.0.lock().len() <= 62, "{}", recent.0.lock().len());
    }
}
