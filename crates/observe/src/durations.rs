//! A lock-free histogram of durations, with power-of-two buckets.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use leasehold_model::Nanos;

/// The first bucket ends at 2^8 ns, about the cost of a decision, the fastest operation that is timed.
const FIRST_BITS: u32 = 8;

/// The last finite bucket ends at 2^32 ns, about four seconds. The one after it is unbounded.
const BUCKETS: usize = 26;

/// A histogram of durations.
#[derive(Debug, Default)]
pub struct Durations {
    counts: [AtomicU64; BUCKETS],
    sum_ns: AtomicU64,
}

/// A snapshot of [`Durations`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DurationsSnapshot {
    /// Each bucket's upper bound and its non-cumulative count, in ascending order. The last is unbounded.
    pub buckets: Vec<(Option<Nanos>, u64)>,
    /// The sum of all observations. It wraps after five centuries.
    pub sum: Nanos,
}

impl Durations {
    /// Records one duration.
    pub fn observe(&self, took: Nanos) {
        self.counts[bucket(took)].fetch_add(1, Relaxed);
        self.sum_ns.fetch_add(took.0, Relaxed);
    }

    /// The current counts.
    #[must_use]
    pub fn read(&self) -> DurationsSnapshot {
        let ends = (0..BUCKETS).map(|index| (index < BUCKETS - 1).then(|| Nanos(1 << index << FIRST_BITS)));
        let buckets = ends.zip(&self.counts).map(|(end, count)| (end, count.load(Relaxed))).collect();
        DurationsSnapshot { buckets, sum: Nanos(self.sum_ns.load(Relaxed)) }
    }
}

/// The first bucket whose end is not below `took`.
fn bucket(took: Nanos) -> usize {
    let bits = u64::BITS - took.0.saturating_sub(1).leading_zeros();
    let index = usize::try_from(bits.saturating_sub(FIRST_BITS)).unwrap_or(BUCKETS);
    index.min(BUCKETS - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_falls_into_the_first_bucket_that_ends_at_or_after_it() {
        for (nanos, index) in [(0, 0), (1, 0), (256, 0), (257, 1), (512, 1), (513, 2), (1 << 32, 24)] {
            assert_eq!(bucket(Nanos(nanos)), index, "{nanos} ns");
        }
        assert_eq!(bucket(Nanos((1 << 32) + 1)), 25);
        assert_eq!(bucket(Nanos::MAX), 25);
    }

    #[test]
    fn a_snapshot_has_the_bucket_bounds_and_the_sum() {
        let durations = Durations::default();
        durations.observe(Nanos(300));
        durations.observe(Nanos(u64::MAX / 2));
        let DurationsSnapshot { buckets, sum } = durations.read();
        assert_eq!((buckets[0], buckets[1]), ((Some(Nanos(256)), 0), (Some(Nanos(512)), 1)));
        assert_eq!(buckets.last(), Some(&(None, 1)));
        assert_eq!(sum, Nanos(300 + u64::MAX / 2));
    }
}
