//! Passes the commands of each committed entry to the invariants.

use std::collections::BTreeSet;

use leasehold_lease::owner_lifetime;
use leasehold_limit::{Limit, Operation, State as Counter};
use leasehold_model::{RefillRate, RequestId, Stamp};
use leasehold_shard::{Batch, Command, LimitSpec, Refund, Reply, Shard};

use super::Checker;
use crate::clocks::Time;
use crate::coverage::State;
use crate::invariants::bounded_overshoot::{Consumed, PARTS};
use crate::invariants::lease_once::Record;
use crate::log::{Body, Entry};

impl Checker {
    /// Checks an entry when the first replica applies it.
    pub(super) fn committed(
        &mut self,
        group: usize,
        entry: &Entry,
        batch: &Batch,
        replies: &[Reply],
        shard: &Shard,
        now: Time,
    ) {
        for settled in &batch.settled {
            self.idempotency.settled(group, settled);
        }
        let mut touched = BTreeSet::new();
        for (command, reply) in batch.commands.iter().zip(replies) {
            self.check_command(group, entry, command, reply, shard, now, &mut touched);
        }
        // `standing()` has the shard's refill lease. Above the normal rate, it has taken over an unreachable region's refill.
        if shard.standing().refill.is_some_and(|lease| lease.rate > RefillRate::NORMAL) {
            self.reached.note(State::RefillReassigned);
        }
        // No rule set changes a counter that is divided among regions, and all its shares are metered as one.
        touched.retain(|&key| !self.plan.keys[key].has_regional_shares);
        for key in touched {
            self.touched(key, entry, shard, now);
        }
    }

    #[expect(clippy::too_many_arguments, reason = "one call site; a struct of these would only rename them")]
    fn check_command(
        &mut self,
        group: usize,
        entry: &Entry,
        command: &Command,
        reply: &Reply,
        shard: &Shard,
        now: Time,
        touched: &mut BTreeSet<usize>,
    ) {
        let (index, proposer) = (entry.index, (entry.proposed.node, entry.proposed.incarnation));
        let record = |at| Record { index, at, reply: reply.clone(), proposer };
        let window = self.plan.bounds.retry_window;
        match (command, reply) {
            (Command::Acquire(acquire), Reply::Acquired(acquired)) => {
                // The reply cache need not keep a reply without decisions, which only registers a request id,
                // or a denial repeated from another shard (`BindRefused`).
                let last_operation =
                    acquire.demands.last().and_then(|last| limit_of(entry, last.limit)).map(Limit::operation);
                let is_kept = acquire.remember_denial && last_operation != Some(Operation::BindRefused);
                if acquired.decisions.is_empty() || (!acquired.admitted && !is_kept) {
                    return;
                }
                if let Some(id) = acquire.id
                    && !self.idempotency.answered(
                        (group, id),
                        record(acquired.at),
                        window,
                        now,
                        &mut self.findings,
                    )
                {
                    return;
                }
                let request = acquire.id.filter(|_| acquire.remember_denial).map(|id| (group, id));
                for (demand, decision) in acquire.demands.iter().zip(&acquired.decisions) {
                    let Some(key) = self.plan.index_of(demand.key) else { continue };
                    let operation = limit_of(entry, demand.limit).map(Limit::operation);
                    let is_transfer =
                        matches!(operation, Some(Operation::TransferIn { .. } | Operation::TransferOut(_)));
                    if is_transfer {
                        self.reached.note(State::UsageMoved);
                    }
                    let units = if acquired.admitted && !is_transfer { decision.granted } else { 0 };
                    if units > 0 {
                        self.consume(key, (units, demand.limit), entry, request);
                    }
                    touched.insert(key);
                }
            }
            (Command::Refund(refund), Reply::Refunded(_)) => {
                let first = self.idempotency.lookup(group, refund.id).is_none();
                self.idempotency.answered(
                    (group, refund.id),
                    record(shard.last()),
                    window,
                    now,
                    &mut self.findings,
                );
                for item in &refund.items {
                    if let Some(key) = self.plan.index_of(item.key) {
                        touched.insert(key);
                        self.rules.rolled_back(item.key);
                        if first && self.idempotency.lookup(group, Refund::rollback_id(refund.id)).is_none() {
                            self.overshoot.rolled_back(key, item.charged_at, item.cost);
                        }
                    }
                }
                if first {
                    // A later shard denied the request, so this one rolled its charge back.
                    self.reached.note(State::ReturnedAcrossShards);
                }
            }
            (Command::Lease(lease), Reply::Leased(leased)) => {
                let Some(key) = self.plan.index_of(lease.ask.key) else { return };
                touched.insert(key);
                let Some(id) = lease.id.filter(|_| leased.granted > 0 || leased.sync > 0) else {
                    if let Some(limit) = limit_of(entry, lease.limit) {
                        self.overshoot.usage_reported(key, limit);
                    }
                    return;
                };
                if !self.idempotency.answered((group, id), record(leased.at), window, now, &mut self.findings)
                {
                    return;
                }
                self.consume(key, (leased.sync, lease.limit), entry, None);
                self.conservation.charged_for_waiters(lease.ask.key, leased.sync);
                if let Some(id) = leased.lease {
                    // The owner keeps a lease slightly longer than its holder, to allow for clock drift.
                    let expires = leased.at.after(owner_lifetime(leased.lifetime));
                    self.lease_expiry.granted(group, lease.ask.key, id, expires);
                    self.conservation.granted_lease(lease.ask.key, id, leased.granted);
                    self.granted_at.insert((lease.ask.key, id), leased.at);
                }
            }
            (command, Reply::Refused(refusal)) => {
                if matches!(refusal, leasehold_shard::Refusal::KeysFull(_)) {
                    self.reached.note(State::TenantFull);
                }
                let is_planned_tenant = match command {
                    Command::Acquire(acquire) => {
                        acquire.demands.iter().any(|d| self.plan.index_of(d.key).is_some())
                    }
                    Command::Lease(_) => true,
                    Command::Refund(_) | Command::Reset(_) => false,
                };
                if is_planned_tenant {
                    self.resources.refused(*refusal, crate::plan::REGULAR_TENANT, now, &mut self.findings);
                }
            }
            (Command::Acquire(_) | Command::Refund(_) | Command::Reset(_) | Command::Lease(_), _) => {}
        }
    }

    /// Records the tokens that a command used at once. `limit` is an index into its batch's limits.
    /// `request` is the group and request whose rollback would undo that use.
    fn consume(
        &mut self,
        key: usize,
        (units, limit): (u64, u32),
        entry: &Entry,
        request: Option<(usize, RequestId)>,
    ) {
        self.units += units;
        let consumed = Consumed { at: entry.proposed.true_time, units, shard_time: entry.stamp, request };
        // Meter by the limit as a counter stores it, without per-request options such as the operation.
        let stored = limit_of(entry, limit).map(Limit::stored);
        let version = self.rules.version(self.plan.keys[key].key);
        let is_newer = spec_of(entry, limit).is_some_and(|spec| spec.version > version);
        self.overshoot.charged(key, consumed, stored.as_ref(), is_newer);
    }

    /// Records a counter's state after an entry.
    fn touched(&mut self, index: usize, entry: &Entry, shard: &Shard, now: Time) {
        let key = self.plan.keys[index].key;
        let Some((stored_limit, state)) = shard.counter(key) else {
            return self.rules.counter(key, shard.last(), None, now, &mut self.findings);
        };
        let held = Some((stored_limit.spec.version, fresh_at(&stored_limit.spec.limit, &state)));
        self.rules.counter(key, shard.last(), held, now, &mut self.findings);
        let out = shard.leases().filter(|lease| lease.key == key);
        let out = out.fold(0, |sum, lease| sum + lease.granted - lease.spent - lease.returned);
        let limit = &stored_limit.spec.limit;
        let used = match &state {
            Counter::Bucket(bucket) => {
                let drained = u128::from(shard.last().since(bucket.at).0) * u128::from(limit.n());
                (bucket.used.saturating_sub(drained) * u128::from(PARTS))
                    .div_ceil(u128::from(limit.period().0))
            }
            Counter::Queue(_) | Counter::Window(_) | Counter::Log(_) | Counter::Counter(_) => 0,
        };
        let used = u64::try_from(used).unwrap_or(u64::MAX).saturating_sub(out * PARTS);
        let at = (entry.proposed.true_time, shard.last());
        if self.overshoot.end_entry(index, at, &stored_limit.spec.limit, out, used) {
            self.reached.note(State::LoweredBelowUsage);
        }
    }
}

fn limit_of(entry: &Entry, index: u32) -> Option<&Limit> {
    spec_of(entry, index).map(|spec| &spec.limit)
}

fn spec_of(entry: &Entry, index: u32) -> Option<&LimitSpec> {
    let Body::Shard(entry) = &entry.body else { return None };
    entry.batch.limits.get(usize::try_from(index).ok()?)
}

/// The earliest time at which a counter can have refilled completely. Usage above a lowered limit is dropped.
fn fresh_at(limit: &Limit, state: &Counter) -> Stamp {
    match state {
        Counter::Bucket(bucket) => {
            let cap = u128::from(limit.cap()) * u128::from(limit.period().0);
            limit.fresh_at(&Counter::Bucket(leasehold_limit::BucketState {
                used: bucket.used.min(cap),
                ..*bucket
            }))
        }
        Counter::Queue(_) | Counter::Window(_) | Counter::Log(_) | Counter::Counter(_) => {
            limit.fresh_at(state)
        }
    }
}
