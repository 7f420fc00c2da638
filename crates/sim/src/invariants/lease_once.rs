//! P3, idempotency: a request with an id is applied once and always gets the same reply, on any leader and after any
//! snapshot.
//!
//! This holds within the retry window, until the sender acknowledges the reply.

use std::collections::BTreeMap;

use leasehold_limit::Decision;
use leasehold_model::{Nanos, RequestId, Stamp};
use leasehold_shard::{Refund, Reply, Settled};

use super::Findings;
use crate::clocks::Time;
use crate::ctx::Verdict;

/// How a request id was applied.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    /// The log index of its entry.
    pub(crate) index: u64,
    /// When, on the shard's clock.
    pub(crate) at: Stamp,
    /// The reply that the request got.
    pub(crate) reply: Reply,
    /// The leader and its incarnation.
    pub(crate) proposer: (usize, u64),
}

/// Tracks the reply to each request id.
#[derive(Debug, Default)]
pub(crate) struct Idempotency {
    records: BTreeMap<(usize, RequestId), Record>,
    /// Earlier replies to requests that arrived again after they were acknowledged or had expired.
    earlier: BTreeMap<(usize, RequestId), Vec<Reply>>,
    settled: BTreeMap<(usize, u128), u64>,
    verdicts: BTreeMap<RequestId, Verdict>,
}

impl Idempotency {
    /// Looks up how a group applied a request id.
    #[must_use]
    pub(crate) fn lookup(&self, group: usize, id: RequestId) -> Option<&Record> {
        self.records.get(&(group, id))
    }

    /// A session has acknowledged the replies to all sequence numbers under `settled.below`.
    pub(crate) fn settled(&mut self, group: usize, settled: &Settled) {
        let below = self.settled.entry((group, settled.session)).or_default();
        *below = (*below).max(settled.below);
    }

    /// Records an entry's reply to a request. Returns whether the request was newly applied.
    pub(crate) fn answered(
        &mut self,
        (group, id): (usize, RequestId),
        record: Record,
        window: Nanos,
        now: Time,
        findings: &mut Findings,
    ) -> bool {
        let Some(known) = self.records.get(&(group, id)) else {
            self.records.insert((group, id), record);
            return true;
        };
        // A rollback revokes the reply of its charge.
        let is_revoked = matches!(&record.reply, Reply::Acquired(acquired) if !acquired.admitted)
            && self.records.contains_key(&(group, Refund::rollback_id(id)));
        if known.reply == record.reply || is_revoked {
            return false;
        }
        let settled = self.settled.get(&(group, id.session)).is_some_and(|below| id.seq < *below);
        // A shard does not cache the reply to a rollback that finds no counter. The retry may find one, and so get
        // another reply, if the usage was in other regions' shares at first.
        let was_void =
            matches!(&known.reply, Reply::Refunded(units) if units.iter().all(|&units| units == 0));
        if record.at.since(known.at) < window
            && !settled
            && !was_void
            && !matches!(record.reply, Reply::Refused(_))
        {
            findings.add("lease_once", now, || {
                format!(
                    "{id:?} was answered {:?} by entry {} and {:?} by entry {}",
                    known.reply, known.index, record.reply, record.index
                )
            });
        }
        let earlier = self.records.insert((group, id), record);
        self.earlier.entry((group, id)).or_default().extend(earlier.map(|record| record.reply));
        true
    }

    /// Whether any committed entry gave this reply.
    pub(crate) fn is_in_log(&self, group: usize, id: RequestId, reply: &Reply) -> bool {
        let last = self.records.get(&(group, id)).is_some_and(|record| grants_alike(&record.reply, reply));
        last || self
            .earlier
            .get(&(group, id))
            .is_some_and(|all| all.iter().any(|earlier| grants_alike(earlier, reply)))
    }

    /// Checks the verdict that a client received.
    pub(crate) fn replied(&mut self, id: RequestId, verdict: Verdict, now: Time, findings: &mut Findings) {
        // Neither is final: the outcome is unknown, or the shard had no room for another key or reply.
        if matches!(verdict, Verdict::Unknown | Verdict::ShardFull) {
            return;
        }
        let known = *self.verdicts.entry(id).or_insert(verdict);
        if known != verdict {
            findings.add("lease_once", now, || format!("{id:?} was told {known:?} and {verdict:?}"));
        }
    }
}

/// A leader may change the retry times of a reply and the `remaining` of a share, but not what it grants.
fn grants_alike(logged: &Reply, replied: &Reply) -> bool {
    match (logged, replied) {
        (Reply::Leased(logged), Reply::Leased(replied)) => {
            // `sync` is the tokens that were charged at once instead of being leased.
            (logged.at, logged.lease, logged.granted, logged.sync)
                == (replied.at, replied.lease, replied.granted, replied.sync)
        }
        (Reply::Acquired(logged), Reply::Acquired(replied)) => {
            let grant = |decision: &Decision| (decision.allowed, decision.granted);
            (logged.at, logged.admitted) == (replied.at, replied.admitted)
                && logged.decisions.iter().map(grant).eq(replied.decisions.iter().map(grant))
        }
        _ => logged == replied,
    }
}
