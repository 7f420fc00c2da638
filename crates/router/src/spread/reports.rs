//! Usage reports, refunds and settlements, which go on after their callers have gone.

use std::time::Duration;

use leasehold_control::FeatureLevels;
use leasehold_limit::Operation;
use leasehold_shard::{Acquire, Batch, Command, Demand};

use crate::{Host, Router, Time, late};

/// A usage report or refund is retried for this long, even after its caller has gone; then it is lost. Longer than an
/// election, and well within the default retry window.
pub(super) const REPORT_MAX: Duration = Duration::from_secs(30);
/// Rounds save commits once five reports arrive within this time, which is 160 a second.
const BUSY_WINDOW: Duration = Duration::from_millis(25);

/// When the last reports arrived, oldest first.
pub(crate) type RecentReports = [Option<Time>; 4];

impl<H: Host> Router<H> {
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
