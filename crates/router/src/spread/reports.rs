//! Usage reports, refunds and settlements, which go on after their callers have gone.

use std::collections::BTreeSet;
use std::time::Duration;

use leasehold_control::FeatureLevels;
use leasehold_limit::Operation;
use leasehold_model::Key;
use leasehold_shard::{Acquire, Batch, Command, Demand};
use parking_lot::Mutex;

use super::split::Part;
use crate::{Host, Router, Time, late};

/// A usage report or refund is retried for this long, even after its caller has gone; then it is lost. Longer than an
/// election, and well within the default retry window.
pub(super) const REPORT_MAX: Duration = Duration::from_secs(30);
/// Rounds save commits once five reports arrive within this time, which is 160 a second.
const BUSY_WINDOW: Duration = Duration::from_millis(25);
/// When a refund first looks again for the end of the reports before it.
const REFUND_POLL: Duration = Duration::from_millis(2);

/// The counters of the reports under way, each with its report's number in the order of arrival.
#[derive(Default)]
pub(crate) struct OpenReports {
    arrivals: u64,
    counters: BTreeSet<(Key, u64)>,
}

/// Keeps a request's reports open until it is dropped.
pub(super) struct ReportsGuard<'a> {
    open: &'a Mutex<OpenReports>,
    keys: Vec<Key>,
    number: u64,
}

impl Drop for ReportsGuard<'_> {
    fn drop(&mut self) {
        for &key in &self.keys {
            self.open.lock().counters.remove(&(key, self.number));
        }
    }
}

fn keys_of(part: &Part, operation: Operation) -> impl Iterator<Item = Key> {
    let demands = part.acquire.demands.iter();
    demands.filter(move |demand| demand.operation(&part.limits) == operation).map(|demand| demand.key)
}

/// When the last reports arrived, oldest first.
pub(crate) type RecentReports = [Option<Time>; 4];

impl<H: Host> Router<H> {
    /// Makes later refunds wait for the reports of these parts.
    pub(super) fn open_reports(&self, parts: &[Part]) -> ReportsGuard<'_> {
        let keys: Vec<_> = parts.iter().flat_map(|part| keys_of(part, Operation::Report)).collect();
        let open = &self.0.open_reports;
        let OpenReports { arrivals, counters } = &mut *open.lock();
        *arrivals += 1;
        counters.extend(keys.iter().map(|&key| (key, *arrivals)));
        ReportsGuard { open, keys, number: *arrivals }
    }

    /// Waits for the earlier reports of the counters that `part` refunds. Retries are not in order, and a refund that comes first
    /// finds nothing to credit.
    pub(super) async fn await_earlier_reports(&self, part: &Part, own: &ReportsGuard<'_>, deadline: Time) {
        let open = own.open;
        let has_earlier = |key| open.lock().counters.range((key, 0)..(key, own.number)).next().is_some();
        let mut pause = REFUND_POLL;
        while keys_of(part, Operation::Refund).any(has_earlier) && self.host().now() + pause < deadline {
            self.host().sleep_until(self.host().now() + pause).await;
            pause = (pause * 2).min(BUSY_WINDOW);
        }
    }

    /// Whether a batch that holds a report permit may wait for its leaders' next round of reports. A worker that reports in a
    /// loop never does, and neither do refunds and settlements, whose tokens a request may be waiting for.
    pub(super) fn may_wait_for_round(&self, batch: &Batch, timeout: Duration, level: u32) -> bool {
        if level < FeatureLevels::WRITE_BEHIND_FOR_ALL_RULES
            || batch.limits.iter().any(|spec| spec.limit.operation() != Operation::Report)
            || late::may_be_late(&batch.limits, timeout)
        {
            return false;
        }
        let (now, mut recent) = (self.host().now(), self.0.recent_reports.lock());
        let oldest = recent[0].replace(now);
        recent.rotate_left(1);
        oldest.is_some_and(|oldest| now.since(oldest) < BUSY_WINDOW) && self.0.report_permits.taken() > 1
    }
}

/// Whether the batch is one request that only reports, refunds or settles usage.
pub(super) fn is_report(batch: &Batch) -> bool {
    let reports = |demand: &Demand| {
        matches!(
            demand.operation(&batch.limits),
            Operation::Report | Operation::Refund | Operation::Settle { .. }
        )
    };
    matches!(&batch.commands[..], [Command::Acquire(Acquire { demands, .. })] if !demands.is_empty() && demands.iter().all(reports))
}
