//! Leases for envoyproxy/ratelimit files, which count each descriptor independently, even if it is refused.
//!
//! A count that fits equals a check, so it is first tried as one. Invariant: only the owner refuses a count, and charges it
//! as it does. The counts of one counter are decided in the request's order.

use std::collections::BTreeMap;
use std::slice;

use futures_util::future::join_all;
use leasehold_decide::{LeaseSettings, Proposal, ProposalReply, ProposeError};
use leasehold_lease::recall::RefillSpeed;
use leasehold_limit::check::Source;
use leasehold_limit::{Decision, Operation};
use leasehold_model::Key;
use leasehold_shard::{Acquire, Acquired, Batch, Command, Demand, LimitSpec, Reply};
use tokio::time::Instant;

use super::{LeaseAuthority, NO_TIMESTAMP, limit_of};
use crate::Upstream;

/// One demand of a request, with its limit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Count<'a> {
    /// Its index in the request.
    position: usize,
    demand: Demand,
    spec: &'a LimitSpec,
    terms: &'a LeaseSettings,
}

/// A request's counts by counter. Those of all counters that no lease may pay are under `None`.
type Groups<'a> = BTreeMap<Option<Key>, Vec<Count<'a>>>;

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

    /// The proposal's counts in groups that are independent of each other, if a lease may pay any.
    pub(super) fn leasable_counts<'a>(&self, Proposal { batch, terms }: &'a Proposal) -> Option<Groups<'a>> {
        let Some(Command::Acquire(Acquire { id: None, demands, .. })) = batch.commands.first() else {
            return None;
        };
        if !batch.limits.iter().all(|spec| spec.limit.operation().is_unconditional()) {
            return None;
        }
        let count = |(position, &demand)| {
            limit_of(&demand, &batch.limits, terms).map(|(spec, terms)| Count {
                position,
                demand,
                spec,
                terms,
            })
        };
        let counts = || demands.iter().enumerate().map(count);
        let mut groups: Groups<'_> = counts()
            .flatten()
            .filter(|count| self.limit_as_plain_check(&count.demand, count.spec, count.terms).is_some())
            .map(|count| (Some(count.demand.key), Vec::new()))
            .collect();
        if groups.is_empty() {
            return None;
        }
        for count in counts() {
            let leased_key = Some(count?.demand.key).filter(|&key| groups.contains_key(&Some(key)));
            groups.entry(leased_key).or_default().push(count?);
        }
        Some(groups)
    }

    pub(super) async fn decide_counts(
        &self,
        groups: Groups<'_>,
        deadline: Instant,
    ) -> Result<ProposalReply, ProposeError> {
        let total = groups.values().map(Vec::len).sum();
        let mut all =
            Acquired { admitted: true, at: NO_TIMESTAMP, decisions: vec![Decision::NOT_EVALUATED; total] };
        let (mut sources, mut failure) = (vec![Source::Owner; total], None);
        let decided: Vec<_> =
            groups.iter().map(|(key, counts)| self.count_in_order(key.is_some(), counts, deadline)).collect();
        for (counts, result) in join_all(decided).await.into_iter().flatten() {
            match result {
                Ok(ProposalReply { reply: Reply::Acquired(acquired), sources: by }) => {
                    all.admitted &= acquired.admitted;
                    for (count, decision) in counts.iter().zip(acquired.decisions) {
                        all.decisions[count.position] = decision;
                        sources[count.position] = by.first().copied().unwrap_or(Source::Owner);
                    }
                }
                Ok(other) => return Ok(other),
                Err(_) if counts.iter().all(|count| count.demand.shadow) => {}
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        // A refusal stands without the other counts, whose error could fail open.
        match failure {
            Some(error) if all.admitted => Err(error),
            Some(_) | None => Ok(ProposalReply { reply: Reply::Acquired(all), sources }),
        }
    }

    /// Decides a leased counter's counts one after the other. The others go in one command, which keeps their order.
    async fn count_in_order<'a>(
        &self,
        is_leased: bool,
        counts: &'a [Count<'a>],
        deadline: Instant,
    ) -> Vec<(&'a [Count<'a>], Result<ProposalReply, ProposeError>)> {
        if !is_leased {
            return vec![(counts, self.forward_to_owners(proposal_of(counts), deadline).await)];
        }
        let mut results = Vec::with_capacity(counts.len());
        for count in counts {
            results.push((slice::from_ref(count), self.count_one(*count, deadline).await));
        }
        results
    }

    async fn count_one(&self, count: Count<'_>, deadline: Instant) -> Result<ProposalReply, ProposeError> {
        let mut denial = None;
        if let Some(spec) = &self.limit_as_plain_check(&count.demand, count.spec, count.terms) {
            // Take the path of an ordinary all-or-none check, which tries the lease first.
            let checked = self.decide_together(proposal_of(&[Count { spec, ..count }]), deadline).await?;
            if let Reply::Acquired(acquired) = &checked.reply {
                if acquired.decisions.iter().all(|decision| decision.allowed) {
                    return Ok(checked);
                }
                denial = Some(checked);
            }
        }
        // If the owner does not answer, keep the check's denial, because an error could fail open.
        self.forward_to_owners(proposal_of(&[count]), deadline).await.or_else(|error| denial.ok_or(error))
    }
}

fn proposal_of(counts: &[Count<'_>]) -> Proposal {
    let demands = (0..).zip(counts).map(|(limit, count)| Demand { limit, ..count.demand }).collect();
    let commands = vec![Command::Acquire(Acquire { demands, ..Acquire::default() })];
    let (limits, terms) = counts.iter().map(|count| (count.spec.clone(), *count.terms)).unzip();
    Proposal { batch: Batch { limits, commands, ..Batch::default() }, terms }
}
