//! Leases for envoyproxy/ratelimit files, which count each descriptor independently, even if it is refused.
//!
//! A count that fits equals a check, so it is first tried as one. Invariant: only the owner refuses a count, and charges it
//! as it does.

use std::slice;

use futures_util::future::join_all;
use leasehold_decide::{LeaseSettings, Proposal, ProposalReply, ProposeError};
use leasehold_lease::recall::RefillSpeed;
use leasehold_limit::check::Source;
use leasehold_limit::{Decision, Operation};
use leasehold_shard::{Acquire, Acquired, Batch, Command, Demand, LimitSpec, Reply};
use tokio::time::Instant;

use super::{LeaseAuthority, NO_TIMESTAMP, limit_of};
use crate::Upstream;

impl<U: Upstream> LeaseAuthority<U> {
    /// The limit under which a count is first tried as a check. Below 200 tokens a second, limits keep their exact `remaining` instead.
    pub(super) fn limit_as_plain_check(
        &self,
        demand: &Demand,
        spec: &LimitSpec,
        terms: &LeaseSettings,
    ) -> Option<LimitSpec> {
        let limit = &spec.limit;
        if limit.operation() != Operation::Count
            || RefillSpeed::of(limit) != RefillSpeed::Fast
            || limit.is_strict()
            || !self.upstream().is_near(demand.key)
        {
            return None;
        }
        let check = LimitSpec { limit: limit.clone().with_operation(Operation::Check), ..*spec };
        let (demand, limits, terms) =
            (&Demand { limit: 0, ..*demand }, slice::from_ref(&check), slice::from_ref(terms));
        let has_cached_denial =
            || self.peek(demand, limits, terms).is_some_and(|(decision, _)| !decision.allowed);
        (self.leasable_cost_and_limit(demand, limits, terms).is_some() && !has_cached_denial())
            .then_some(check)
    }

    /// The proposal's acquire, if its demands are independent and a lease may pay any of them.
    pub(super) fn leasable_counts<'a>(&self, Proposal { batch, terms }: &'a Proposal) -> Option<&'a Acquire> {
        let Some(Command::Acquire(acquire)) = batch.commands.first() else { return None };
        let is_leasable = |demand| {
            limit_of(demand, &batch.limits, terms)
                .is_some_and(|(spec, terms)| self.limit_as_plain_check(demand, spec, terms).is_some())
        };
        let are_independent = batch.limits.iter().all(|spec| spec.limit.operation().is_unconditional());
        (are_independent && acquire.id.is_none() && acquire.demands.iter().any(is_leasable))
            .then_some(acquire)
    }

    pub(super) async fn decide_counts(
        &self,
        proposal: &Proposal,
        acquire: &Acquire,
        deadline: Instant,
    ) -> Result<ProposalReply, ProposeError> {
        let counts: Vec<_> =
            acquire.demands.iter().map(|demand| self.count_one(proposal, demand, deadline)).collect();
        let (mut all, mut sources) =
            (Acquired { admitted: true, at: NO_TIMESTAMP, decisions: Vec::new() }, Vec::new());
        let mut failure = None;
        for (demand, counted) in acquire.demands.iter().zip(join_all(counts).await) {
            let Ok(counted) = counted else {
                failure = failure.or(counted.err().filter(|_| !demand.shadow));
                all.decisions.push(Decision::NOT_EVALUATED);
                sources.push(Source::Owner);
                continue;
            };
            let Reply::Acquired(acquired) = counted.reply else { return Ok(counted) };
            all.admitted &= acquired.admitted;
            all.decisions.extend(acquired.decisions);
            sources.push(counted.sources.first().copied().unwrap_or(Source::Owner));
        }
        // A refusal stands without the other counts, whose error could fail open.
        match failure {
            Some(error) if all.admitted => Err(error),
            Some(_) | None => Ok(ProposalReply { reply: Reply::Acquired(all), sources }),
        }
    }

    async fn count_one(
        &self,
        proposal: &Proposal,
        demand: &Demand,
        deadline: Instant,
    ) -> Result<ProposalReply, ProposeError> {
        let (spec, terms) =
            limit_of(demand, &proposal.batch.limits, &proposal.terms).ok_or(ProposeError::Unreachable)?;
        let alone = |spec| {
            let acquire = Acquire { demands: vec![Demand { limit: 0, ..*demand }], ..Acquire::default() };
            let batch =
                Batch { limits: vec![spec], commands: vec![Command::Acquire(acquire)], ..Batch::default() };
            Proposal { batch, terms: vec![*terms] }
        };
        let mut denial = None;
        if let Some(check) = self.limit_as_plain_check(demand, spec, terms) {
            // Take the path of an ordinary all-or-none check, which tries the lease first.
            let checked = self.decide_together(alone(check), deadline).await?;
            if let Reply::Acquired(acquired) = &checked.reply {
                if acquired.decisions.iter().all(|decision| decision.allowed) {
                    return Ok(checked);
                }
                denial = Some(checked);
            }
        }
        // If the owner does not answer, keep the check's denial, because an error could fail open.
        self.forward_to_owners(alone(spec.clone()), deadline).await.or_else(|error| denial.ok_or(error))
    }
}
