//! Counts outcomes and records latencies in histograms.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

/// Longer latencies are recorded as this value.
const LATENCY_NS_MAX: u64 = 60_000_000_000;
/// Significant decimal digits of a latency.
const DIGITS: u8 = 3;
/// Further kinds of error are counted as `other`.
const ERROR_KINDS_MAX: usize = 16;

/// The verdicts in one response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct VerdictCounts {
    /// Checks admitted.
    pub(super) allowed: u64,
    /// Checks over their limit.
    pub(super) denied: u64,
    /// Admitted checks that matched no rule.
    pub(super) unmatched: u64,
    /// Checks that were answered with an error of their own.
    pub(super) failed: u64,
}

/// A request that got no answer.
#[derive(Clone, Debug)]
pub(super) struct CallError {
    /// A label with few distinct values, so without addresses or keys.
    pub(super) kind: String,
    pub(super) connection_unusable: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Times {
    /// When the request was due.
    pub(super) due: Instant,
    /// When it was sent.
    pub(super) sent: Instant,
    /// When its answer was complete.
    pub(super) done: Instant,
}

/// Everything counted since the warm-up.
#[derive(Clone, Debug)]
pub(super) struct Tally {
    pub(super) requests: u64,
    pub(super) counts: VerdictCounts,
    pub(super) errors: BTreeMap<String, u64>,
    pub(super) latency_since_due: Histogram<u64>,
    pub(super) latency_since_sent: Histogram<u64>,
    /// When the last answer came.
    pub(super) last_response_at: Option<Instant>,
}

impl Default for Tally {
    fn default() -> Self {
        let histogram = || {
            Histogram::new_with_bounds(1, LATENCY_NS_MAX, DIGITS).expect("the bounds are constants in range")
        };
        Self {
            requests: 0,
            counts: VerdictCounts::default(),
            errors: BTreeMap::new(),
            latency_since_due: histogram(),
            latency_since_sent: histogram(),
            last_response_at: None,
        }
    }
}

impl Tally {
    /// Counts one request.
    pub(super) fn record(&mut self, times: Times, result: &Result<VerdictCounts, CallError>) {
        self.requests += 1;
        self.last_response_at = self.last_response_at.max(Some(times.done));
        match result {
            Ok(counts) => {
                self.counts.add(*counts);
                self.latency_since_due
                    .saturating_record(nanos(times.done.saturating_duration_since(times.due)));
                self.latency_since_sent
                    .saturating_record(nanos(times.done.saturating_duration_since(times.sent)));
            }
            Err(error) => self.count_error(&error.kind, 1),
        }
    }

    /// Counts requests that failed for one reason.
    pub(super) fn count_error(&mut self, kind: &str, count: u64) {
        let known = self.errors.contains_key(kind) || self.errors.len() < ERROR_KINDS_MAX;
        *self.errors.entry(if known { kind } else { "other" }.to_owned()).or_default() += count;
    }

    /// Adds what another worker counted.
    pub(super) fn merge(&mut self, other: &Self) {
        self.requests += other.requests;
        self.counts.add(other.counts);
        self.latency_since_due.add(&other.latency_since_due).expect("equal bounds");
        self.latency_since_sent.add(&other.latency_since_sent).expect("equal bounds");
        self.last_response_at = self.last_response_at.max(other.last_response_at);
        for (kind, count) in &other.errors {
            self.count_error(kind, *count);
        }
    }

    /// Decisions taken: checks, not messages.
    pub(super) fn decisions(&self) -> u64 {
        self.counts.allowed + self.counts.denied
    }
}

impl VerdictCounts {
    pub(super) fn add(&mut self, other: Self) {
        self.allowed += other.allowed;
        self.denied += other.denied;
        self.unmatched += other.unmatched;
        self.failed += other.failed;
    }
}

fn nanos(length: Duration) -> u64 {
    u64::try_from(length.as_nanos()).unwrap_or(u64::MAX).max(1)
}
