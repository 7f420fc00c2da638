//! Checks and dry runs: they use local leases first, and send the rest to the owners in one acquire.
//!
//! Invariant: tokens taken from leases are put back unless the request is admitted or [fails open](late), even if it is
//! cancelled.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use leasehold_decide::{LeaseSettings, Proposal, ProposalReply, ProposeError};
use leasehold_lease::{Answer, LeaseId};
use leasehold_limit::check::Source;
use leasehold_limit::late::{self, WhenLate};
use leasehold_limit::{Decision, Operation, RetryAfter};
use leasehold_model::Key;
use leasehold_model::future::box_in_place;
use leasehold_router::mark_when_late;
use leasehold_router::{Time, await_recall};
use leasehold_shard::{Acquire, Acquired, Batch, Command, Demand, LimitSpec, Reply};
use smallvec::{SmallVec, smallvec};
use tokio::time::Instant;

use super::decision::{cell_decision, is_retry_time_known, with_grant_undone};
use super::{LeaseAuthority, NO_TIMESTAMP, acquire_of};
use crate::Upstream;
use crate::clock::TimeSince;
use crate::holder::{CheckState, Spent};

/// One request's decisions so far, indexed like its demands. Dropping it rolls back a request that was not admitted.
#[derive(Debug)]
struct PartialCheck<'a, U: Upstream> {
    authority: &'a LeaseAuthority<U>,
    decided: SmallVec<[Option<(Decision, Source)>; 1]>,
    /// To be put back, unless the request is admitted.
    pinned: SmallVec<[Pinned; 1]>,
    is_admitted: bool,
}

/// Tokens that are pinned in a lease: usage reports leave them out, so that they can still be put back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Pinned {
    key: Key,
    units: u64,
    lease: LeaseId,
}

impl<U: Upstream> Drop for PartialCheck<'_, U> {
    fn drop(&mut self) {
        for Pinned { key, units, lease } in self.pinned.drain(..) {
            if !self.is_admitted {
                self.authority.meters.put_back(units);
            }
            self.authority.holder.unpin(key, units, lease, self.is_admitted);
        }
    }
}

impl<U: Upstream> PartialCheck<'_, U> {
    /// Whether the demand must go to its owner, because it is undecided or was denied locally.
    fn needs_owner(&self, index: usize) -> bool {
        self.decided.get(index).is_none_or(|decided| decided.is_none_or(|(decision, _)| !decision.allowed))
    }

    /// Whether a cached denial stands even if the owners are only late. They may well be admitting the request after a brief one.
    fn has_lasting_denial(&self, demands: &[Demand]) -> bool {
        let is_brief = |decision: Decision| matches!(decision.retry_after, Some(RetryAfter::In(wait)) if Duration::from_nanos(wait.0) <= late::GRACE);
        demands.iter().zip(&self.decided).any(|(demand, decided)| {
            !demand.shadow && decided.is_some_and(|(decision, _)| !decision.allowed && !is_brief(decision))
        })
    }

    /// Whether leases have admitted all demands that fail closed, and nothing has refused. The request then passes even if
    /// its owners are late.
    fn is_covered_by_leases(&self, demands: &[Demand], limits: &[LimitSpec]) -> bool {
        // A reservation's hold has no failure mode of its own: its counter's demand decides.
        let fails_open = |demand: &Demand| {
            demand.shadow
                || demand.when_late(limits) == WhenLate::Charge
                || demand.operation(limits) == Operation::Hold
        };
        !demands.iter().all(fails_open)
            && demands.iter().zip(&self.decided).all(|(demand, decided)| {
                decided.map_or_else(|| fails_open(demand), |(decision, _)| decision.allowed || demand.shadow)
            })
    }

    /// The result when the owners are unreachable. A local verdict stands, whatever the other rules' failure modes are.
    fn without_owners(
        mut self,
        demands: &[Demand],
        limits: &[LimitSpec],
        error: ProposeError,
    ) -> Result<ProposalReply, ProposeError> {
        let mut enforced = demands.iter().zip(&self.decided).filter(|(demand, _)| !demand.shadow);
        let is_refused = enforced.any(|(_, decided)| decided.is_some_and(|(decision, _)| !decision.allowed));
        let passes = error == ProposeError::Unreachable && self.is_covered_by_leases(demands, limits);
        if !is_refused && !passes {
            return Err(error);
        }
        for decided in &mut self.decided {
            decided.get_or_insert((Decision::NOT_EVALUATED, Source::DenyCache));
        }
        Ok(self.answer(demands))
    }

    /// Builds the reply once every demand is decided.
    fn answer(mut self, demands: &[Demand]) -> ProposalReply {
        let passes = |(demand, decided): (&Demand, &Option<(Decision, Source)>)| {
            demand.shadow || decided.is_some_and(|(decision, _)| decision.allowed)
        };
        let admitted = demands.iter().zip(&self.decided).all(passes);
        self.is_admitted = admitted;
        let decided = self.decided.iter().flatten();
        let decisions = decided
            .clone()
            .map(|&(decision, _)| if admitted { decision } else { with_grant_undone(decision) });
        let reply = Reply::Acquired(Acquired { admitted, at: NO_TIMESTAMP, decisions: decisions.collect() });
        ProposalReply { reply, sources: decided.map(|&(_, source)| source).collect() }
    }
}

impl<U: Upstream> LeaseAuthority<U> {
    /// Charges every counter, or none.
    ///
    /// An owner may deny a check because this process has just leased the missing tokens, so a denial is final only
    /// once no lease is in flight.
    pub(super) async fn check(
        &self,
        proposal: &Proposal,
        deadline: Instant,
    ) -> Result<ProposalReply, ProposeError> {
        let started = Instant::now();
        let (proposed, refused) = self.acquire(proposal, deadline).await?;
        if refused.is_empty() && !is_provisional(proposal, &proposed) {
            return Ok(proposed);
        }
        Ok(box_in_place(|| self.retry_denied(proposal, (proposed, refused), started, deadline)).await)
    }

    /// Asks again once recalled or requested tokens have arrived. The denial stands if that fails: an error could fail open.
    async fn retry_denied(
        &self,
        proposal: &Proposal,
        (mut proposed, mut refused): (ProposalReply, Vec<Key>),
        started: Instant,
        deadline: Instant,
    ) -> ProposalReply {
        let lacks_reply = AtomicBool::new(false);
        let attempt = || async {
            let attempted = self.acquire(&after_denial(proposal.clone()), deadline).await;
            lacks_reply.fetch_or(attempted == Err(ProposeError::Unreachable), Relaxed);
            attempted
        };
        // The owner may have recorded this denial under the attempt's id, so it takes a new attempt to wait for the recall.
        if is_provisional(proposal, &proposed) {
            let (timer, times) =
                (TimeSince(started), (Time(0), Time(0) + deadline.saturating_duration_since(started)));
            let retried = await_recall::retry(&timer, times, attempt, |(attempt, _)| {
                !is_provisional(proposal, attempt)
            });
            (proposed, refused) = retried.await.unwrap_or((proposed, refused));
        }
        for key in refused {
            if self.has_tokens(key, deadline).await {
                proposed = attempt().await.map_or(proposed, |(attempt, _)| attempt);
                break;
            }
        }
        if lacks_reply.into_inner()
            && proposal.batch.limits.iter().any(|spec| spec.limit.operation() == Operation::Hold)
        {
            forget_passing_decisions(&mut proposed);
        }
        proposed
    }

    /// Whether this holder has tokens of a denied counter, after waiting for any lease request in flight.
    async fn has_tokens(&self, key: Key, deadline: Instant) -> bool {
        match self.holder.recheck_after_denial(key, deadline) {
            CheckState::Answered(_) => true,
            CheckState::NoRoom => false,
            CheckState::Waiting(wait) => {
                matches!(wait.until(deadline).await, Ok(Answer::Taken { .. }))
            }
        }
    }

    /// One attempt to charge every counter or none. Also returns the leasable keys that their owners denied.
    async fn acquire(
        &self,
        proposal: &Proposal,
        deadline: Instant,
    ) -> Result<(ProposalReply, Vec<Key>), ProposeError> {
        let Proposal { batch, terms } = proposal;
        let acquire = acquire_of(batch).ok_or(ProposeError::Unreachable)?;
        let demands = &acquire.demands;
        let mut partial = self.take_from_cells(demands, &batch.limits, terms);
        let is_complete = |(demand, decided): (&Demand, &Option<(Decision, Source)>)| {
            decided.is_some_and(|(decision, _)| {
                decision.allowed || !needs_owners_retry_time(demand, &batch.limits)
            })
        };
        if demands.iter().zip(&partial.decided).all(is_complete) {
            for (_, source) in partial.decided.iter().flatten() {
                self.meters.decided(*source);
            }
            return Ok((partial.answer(demands), Vec::new()));
        }
        let for_owners: SmallVec<[usize; 4]> =
            (0..demands.len()).filter(|&index| partial.needs_owner(index)).collect();
        let rest = for_owners.iter().map(|&index| demands[index]).collect();
        let rest = Batch::of(batch.limits.clone(), Command::Acquire(Acquire { demands: rest, ..*acquire }));
        let mut rest = Batch { settled: batch.settled.clone(), bounds: batch.bounds, ..rest };
        let is_covered = partial.is_covered_by_leases(demands, &batch.limits);
        if partial.has_lasting_denial(demands) {
            mark_when_late(&mut rest.limits, WhenLate::RollBack);
        } else if is_covered {
            mark_when_late(&mut rest.limits, WhenLate::Charge);
        }
        let when_late = WhenLate::of(
            rest.limits.iter().map(|spec| &spec.limit),
            deadline.saturating_duration_since(Instant::now()),
        );
        let was_connected = self.upstream().away().is_none();
        let answered =
            match self.forward_to_owners(Proposal { batch: rest, terms: terms.clone() }, deadline).await {
                Ok(answered) => answered,
                Err(error) => {
                    if error == ProposeError::Unreachable && was_connected {
                        let undecided =
                            demands.iter().zip(&partial.decided).filter(|(_, decided)| decided.is_none());
                        undecided
                            .for_each(|(demand, _)| self.count_timed_out(demand, proposal, demands.len()));
                        if when_late == WhenLate::Charge && !is_covered {
                            partial.is_admitted = true;
                            return Err(error);
                        }
                    }
                    return Ok((partial.without_owners(demands, &batch.limits, error)?, Vec::new()));
                }
            };
        let ProposalReply { reply: Reply::Acquired(acquired), .. } = answered else {
            return Ok((answered, Vec::new()));
        };
        let mut refused = Vec::new();
        for (&index, decision) in for_owners.iter().zip(&acquired.decisions) {
            partial.decided[index] = Some((*decision, Source::Owner));
            let demand = &demands[index];
            if *decision == Decision::NOT_EVALUATED {
                if acquired.admitted {
                    self.count_timed_out(demand, proposal, demands.len());
                }
                continue;
            }
            let Some(limit) = self.spendable_limit(demand, &batch.limits, terms) else { continue };
            // The denial of a counter's second demand does not say that the counter is empty.
            let is_first = || demands[..index].iter().all(|earlier| earlier.key != demand.key);
            // A refused flood's leases would take the last tokens from other callers.
            let counts_as_demand = || acquired.admitted || !self.has_few_requests_left(demand, decision);
            let informs = if decision.allowed { counts_as_demand() } else { is_first() };
            if informs {
                // Lets the wallet cache the denial, or lease a key that has become busy.
                self.inform_wallet(demand, limit, decision, demands.len());
            }
            if !decision.allowed && !demand.shadow {
                refused.push(demand.key);
            }
        }
        for _ in 0..demands.len() - for_owners.len() {
            self.meters.decided(Source::Lease);
        }
        Ok((partial.answer(demands), refused))
    }

    fn take_from_cells(
        &self,
        demands: &[Demand],
        limits: &[LimitSpec],
        terms: &[LeaseSettings],
    ) -> PartialCheck<'_, U> {
        let mut partial = PartialCheck {
            authority: self,
            is_admitted: false,
            decided: smallvec![None; demands.len()],
            pinned: SmallVec::new(),
        };
        let now = self.holder.now();
        for (decided, demand) in partial.decided.iter_mut().zip(demands) {
            let limit = self.holder.has_cell(demand.key).then(|| self.leasable_limit(demand, limits, terms));
            let Some((spec, _)) = limit.flatten() else { continue };
            let cost = demand.ask.max;
            let Some((spent, lease)) = self.holder.spend_pinned(demand.key, cost, now) else { continue };
            partial.pinned.extend(lease.map(|lease| Pinned { key: demand.key, units: cost, lease }));
            *decided = cell_decision(&spec.limit, cost, spent);
        }
        partial
    }

    /// A dry run of an acquire, from local state where possible and otherwise from the owners.
    pub(super) async fn dry_run(
        &self,
        limits: &[LimitSpec],
        terms: &[LeaseSettings],
        acquire: &Acquire,
        deadline: Instant,
    ) -> Result<ProposalReply, ProposeError> {
        let Acquire { id, remember_denial, demands } = acquire;
        let mut partial = PartialCheck {
            authority: self,
            is_admitted: false,
            decided: demands.iter().map(|demand| self.peek(demand, limits, terms)).collect(),
            pinned: SmallVec::new(),
        };
        let for_owners: SmallVec<[usize; 4]> =
            (0..demands.len()).filter(|&index| partial.decided[index].is_none()).collect();
        if !for_owners.is_empty() {
            if self.upstream().away().is_some() {
                return partial.without_owners(demands, limits, ProposeError::Unreachable);
            }
            let rest = for_owners.iter().map(|&index| demands[index]).collect();
            let rest = Acquire { id: *id, remember_denial: *remember_denial, demands: rest };
            self.meters.sent_to_owner();
            let reply = match self.upstream().preview(limits, terms, &rest, deadline).await {
                Ok(reply) => reply,
                Err(error) => return partial.without_owners(demands, limits, error),
            };
            let Reply::Acquired(acquired) = reply else { return Ok(ProposalReply::by_owner(reply)) };
            for (&index, decision) in for_owners.iter().zip(&acquired.decisions) {
                partial.decided[index] = Some((*decision, Source::Owner));
            }
        }
        Ok(partial.answer(demands))
    }

    /// The decision that local state would give, without spending anything.
    pub(super) fn peek(
        &self,
        demand: &Demand,
        limits: &[LimitSpec],
        terms: &[LeaseSettings],
    ) -> Option<(Decision, Source)> {
        let (spec, _) =
            self.holder.has_cell(demand.key).then(|| self.leasable_limit(demand, limits, terms))??;
        let cost = demand.ask.max;
        let mut spent = self.holder.spend(demand.key, 0, self.holder.now())?;
        if let Spent::Taken { left, .. } = &mut spent {
            *left = left.checked_sub(cost).filter(|_| *left > 0)?;
        }
        cell_decision(&spec.limit, cost, spent)
    }
}

/// A further attempt at a denied request. The denial stands if it is late, so it must not be charged then.
pub(super) fn after_denial(mut proposal: Proposal) -> Proposal {
    mark_when_late(&mut proposal.batch.limits, WhenLate::RollBack);
    proposal
}

/// A later attempt may have charged the limits that this denial calls uncharged. The engine then cancels the reservation.
fn forget_passing_decisions(ProposalReply { reply, sources }: &mut ProposalReply) {
    let Reply::Acquired(denied @ Acquired { admitted: false, .. }) = reply else { return };
    for (decision, source) in
        denied.decisions.iter_mut().zip(sources).filter(|(decision, _)| decision.allowed)
    {
        (*decision, *source) = (Decision::NOT_EVALUATED, Source::DenyCache);
    }
}

fn is_provisional(Proposal { batch, .. }: &Proposal, proposed: &ProposalReply) -> bool {
    acquire_of(batch).is_some_and(|acquire| proposed.reply.is_provisional(&batch.limits, acquire))
}

/// Whether a cached denial could understate the retry time of this demand by much.
fn needs_owners_retry_time(demand: &Demand, limits: &[LimitSpec]) -> bool {
    demand.spec(limits).is_some_and(|spec| !is_retry_time_known(&spec.limit, demand.ask.max))
}
