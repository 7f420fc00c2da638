//! Answers the [registrations](crate::spread) of request ids from memory. They join the shard's next entry, so a request
//! waits only for the commits of its own counters.
//!
//! Invariant: no limit depends on a registration. A failover loses those that are not committed.

use std::collections::BTreeMap;
use std::mem;

use leasehold_limit::Operation;
use leasehold_model::{RequestId, Stamp};
use leasehold_shard::{Acquire, Batch, Command, Demand, LimitSpec, Refusal, Reply, Settled, limit_index};

use super::prediction::SEARCHED_MAX;
use super::{Leader, Replica};
use crate::merge::BATCH_COMMANDS_MAX;

/// The registrations that the shard does not have yet. The key of each demand is its request's digest.
#[derive(Debug, Default)]
pub(super) struct Registrations {
    queued: BTreeMap<RequestId, (Demand, LimitSpec)>,
    in_flight: BTreeMap<RequestId, (Demand, LimitSpec)>,
    /// When the queued ones get an entry of their own.
    due: Option<Stamp>,
}

/// Whether it only binds a caller's id to a request.
pub(crate) fn is_registration(limits: &[LimitSpec], acquire: &Acquire) -> bool {
    acquire.remember_denial
        && matches!(acquire.demands[..], [demand] if demand.operation(limits) == Operation::Bind)
}

impl Registrations {
    pub(super) const fn is_scheduled(&self) -> bool {
        self.due.is_some()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queued.is_empty() && self.in_flight.is_empty()
    }

    pub(super) fn is_unscheduled(&self) -> bool {
        !self.queued.is_empty() && self.due.is_none()
    }

    /// When the queued ones are committed, if there are any.
    pub(super) fn schedule(&mut self, next_flush: Stamp) -> Option<Stamp> {
        self.due = (!self.queued.is_empty()).then(|| self.due.unwrap_or(next_flush));
        self.due
    }

    /// Appends the queued ones to an entry's commands.
    pub(super) fn start_entry(&mut self, batch: &mut Batch) {
        (self.in_flight, self.due) = (mem::take(&mut self.queued), None);
        for (&id, (demand, spec)) in &self.in_flight {
            let demands = vec![Demand { limit: limit_index(&mut batch.limits, spec), ..*demand }];
            batch.commands.push(Command::Acquire(Acquire { id: Some(id), remember_denial: true, demands }));
        }
    }

    /// The entry in flight was applied, or has failed.
    pub(super) fn end_entry(&mut self) {
        self.in_flight.clear();
    }

    /// Drops the queued ones that are acknowledged, as the shard drops the committed ones.
    pub(super) fn withdraw(&mut self, settled: &[Settled]) {
        self.queued.retain(|&id, _| !acknowledges(settled, id));
    }
}

fn acknowledges(settled: &[Settled], id: RequestId) -> bool {
    settled.iter().any(|one| one.session == id.session && id.seq < one.below)
}

impl<T> Leader<T> {
    /// Whether an uncommitted batch frees the id of this registration.
    pub(super) fn awaits_withdrawal(&self, acquire: &Acquire) -> bool {
        let in_flight = self.in_flight.iter().map(|(entry, _)| &entry.batch);
        let mut batches =
            in_flight.chain(self.waiting.iter().map(|waiter| &*waiter.batch).take(SEARCHED_MAX));
        acquire.id.is_some_and(|id| batches.any(|batch| acknowledges(&batch.settled, id)))
    }

    /// The reply to a registration that the shard would store. `None`: it commits first.
    pub(super) fn register(
        &mut self,
        replica: Replica<'_>,
        limits: &[LimitSpec],
        acquire: &Acquire,
    ) -> Option<Reply> {
        let (id, demand) = (acquire.id?, *acquire.demands.first()?);
        let reply = self.uncommitted.preview(replica.shard, limits, acquire, replica.at);
        let Registrations { queued, in_flight, .. } = &mut self.registrations;
        match queued.get(&id).or_else(|| in_flight.get(&id)) {
            Some((first, _)) if first.key != demand.key => Some(Reply::Refused(Refusal::RequestIdReused)),
            Some(_) => Some(reply),
            None if queued.len() >= BATCH_COMMANDS_MAX || replica.at < self.closed_until => None,
            None => {
                queued.insert(id, (demand, demand.spec(limits)?.clone()));
                Some(reply)
            }
        }
    }
}
