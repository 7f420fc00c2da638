//! Commits [unhurried](late::is_unhurried) usage reports in rounds, which all shards of a node share. Any earlier entry
//! takes them along.
//!
//! Invariant: no check or peek that this leader decides alone passes on the tokens that such a report has used, because Envoy does
//! not wait for its reports. Leases, and checks of strict rules across regions, see only committed ones.

use leasehold_model::{Nanos, Stamp};
use leasehold_shard::{Acquire, Command, LimitSpec, QueuedCommand, Reply};

use super::entries::next_round;
use super::prediction::sharing_a_counter;
use super::urgent::{may_refuse_early, passes_behind};
use super::{Leader, Replica, Waiter};
use crate::late;

/// A quarter of the flush interval. Longer rounds save little more CPU, and slow down the callers that wait.
const REPORT_INTERVAL: Nanos = Nanos::from_millis(25);

impl<T> Waiter<T> {
    pub(super) fn is_unhurried(&self) -> bool {
        late::is_unhurried(&self.batch.limits)
    }
}

impl<T> Leader<T> {
    /// When the waiting reports are committed, if there are any.
    pub(super) fn schedule_reports(&mut self, at: Stamp) -> Option<Stamp> {
        let next = || next_round(at, self.flush_round.unwrap_or(Stamp::ZERO), REPORT_INTERVAL);
        self.reports_due = (!self.waiting.is_empty()).then(|| self.reports_due.unwrap_or_else(next));
        self.reports_due
    }

    /// The refusal that `acquire` gets after the uncommitted reports on its counters. A retry keeps its first reply.
    pub(super) fn refusal_behind_reports(
        &mut self,
        replica: Replica<'_>,
        limits: &[LimitSpec],
        command: &Command,
        acquire: &Acquire,
    ) -> Option<Reply> {
        let Replica { shard, at, .. } = replica;
        let is_new = || acquire.id.is_none_or(|id| shard.cached_reply(id).is_none());
        let ahead = may_refuse_early(limits, acquire)
            .then(|| sharing_a_counter(self.queued_of(replica, Waiter::is_unhurried), acquire))
            .filter(|ahead| !ahead.is_empty() && is_new())?;
        // Replaying them for every peek would take quadratic time on a hot key.
        if let Reply::Acquired(alone) = self.uncommitted.preview(shard, limits, acquire, at)
            && passes_behind(&ahead, limits, acquire, &alone)
        {
            return None;
        }
        let projected = self.uncommitted.projected(shard, &ahead, QueuedCommand { limits, command, at });
        let reply = projected.reviewed_preview(&mut self.recalls, limits, acquire, at);
        matches!(&reply, Reply::Acquired(acquired) if !acquired.admitted).then_some(reply)
    }
}
