//! P7, all or none: an admitted request is charged to all its limits, and a denied one is eventually charged to none. The
//! exceptions are a node that crashes during the rollback, and a shard that is down with its region for longer than the
//! retry window.

use std::collections::{BTreeMap, BTreeSet};

use leasehold_model::RequestId;
use leasehold_shard::{Refund, Reply};

use super::Findings;
use super::lease_once::Idempotency;
use crate::clocks::Time;
use crate::ctx::Verdict;

/// Tracks the verdicts of requests for the final check.
#[derive(Debug, Default)]
pub(crate) struct AllOrNone {
    replied: BTreeMap<RequestId, (Verdict, BTreeSet<usize>)>,
    /// Requests whose rollback may have been lost.
    excused: BTreeSet<RequestId>,
    /// When each group's region outage ends.
    lost_until: BTreeMap<usize, Time>,
}

impl AllOrNone {
    /// Records a client's verdict for a request that spans these groups.
    pub(crate) fn replied(
        &mut self,
        id: RequestId,
        verdict: Verdict,
        groups: BTreeSet<usize>,
        (now, retry_window): (Time, Time),
    ) {
        // An earlier attempt can be most of a retry window old.
        let is_lost = |group| self.lost_until.get(group).is_some_and(|&until| until > now + retry_window / 4);
        if groups.iter().any(is_lost) {
            self.excused.insert(id);
        }
        if !matches!(verdict, Verdict::Unknown | Verdict::ShardFull) {
            self.replied.insert(id, (verdict, groups));
        }
    }

    /// Records that a group is down with its region until `until`.
    pub(crate) fn group_unavailable(&mut self, group: usize, until: Time) {
        self.lost_until.entry(group).and_modify(|known| *known = until.max(*known)).or_insert(until);
    }

    /// A request's rollback was abandoned.
    pub(crate) fn lost_rollback(&mut self, id: RequestId) {
        self.excused.insert(id);
    }

    /// Runs the final check. `records` has each group's committed reply to each request id.
    pub(crate) fn finish(&self, records: &Idempotency, now: Time, findings: &mut Findings) {
        for (id, (verdict, groups)) in &self.replied {
            let charged = |group: &usize| {
                let record = records.lookup(*group, *id);
                record.is_some_and(
                    |record| matches!(&record.reply, Reply::Acquired(acquired) if acquired.admitted),
                )
            };
            let rollback_id = Refund::rollback_id(*id);
            let rolled_back = |group: &usize| records.lookup(*group, rollback_id).is_some();
            let broken = match verdict {
                Verdict::Allowed => groups.iter().find(|group| !charged(group) || rolled_back(group)),
                Verdict::OverLimit if !self.excused.contains(id) => {
                    groups.iter().find(|group| charged(group) && !rolled_back(group))
                }
                Verdict::OverLimit | Verdict::Unknown | Verdict::ShardFull => None,
            };
            if let Some(group) = broken {
                findings.add("all_or_none", now, || {
                    format!("{id:?} was told {verdict:?}; group {group} has it otherwise")
                });
            }
        }
    }
}
