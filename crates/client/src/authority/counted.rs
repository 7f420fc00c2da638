//! Leases for envoyproxy/ratelimit files, which count each descriptor independently, even if it is refused.
//!
//! A count that fits equals a check, so it is first tried as one. Invariant: only the owner refuses a count, and charges it
//! as it does. The counts of one counter are decided in the request's order.

use std::collections::BTreeMap;
use std::slice;

use futures_util::future::join_all;
use leasehold_decide::{LeaseSettings, Proposal, ProposalReply, ProposeError};
use leasehold_lease::recall::{PROVISIONAL, RefillSpeed};
use leasehold_limit::check::Source;
use leasehold_limit::{Decision, Operation, TokenRequest, late};
use leasehold_model::Key;
use leasehold_shard::{Acquire, Acquired, Batch, Command, Demand, LimitSpec, Refusal, Reply};
use tokio::time::Instant;

use super::{LeaseAuthority, NO_TIMESTAMP, acquire_of, limit_of};
use crate::Upstream;

/// A larger group is not split at its refunds, because each run can take a commit.
const SPLIT_COUNTS_MAX: usize = 4;

/// One demand of a request, with its limit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Count<'a> {
    /// Its index in the request.
    position: usize,
    demand: Demand,
    spec: &'a LimitSpec,
    terms: &'a LeaseSettings,
}

/// A request's counts by counter. Those of all counters that need no command of their own are under `None`.
type Groups<'a> = BTreeMap<Option<Key>, Vec<Count<'a>>>;

/// Some counts, and the result of their command.
type Decided<'a> = (&'a [Count<'a>], Result<ProposalReply, ProposeError>);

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
        (self.spendable_limit(demand, limits, terms).is_some() && !has_cached_denial()).then_some(check)
    }

    /// The proposal's counts in groups that are independent of each other, if a lease may pay any, or one may have to wait for other
    /// regions. A command that has counted another hit could not be repeated after that wait.
    pub(super) fn independent_counts<'a>(
        &self,
        Proposal { batch, terms }: &'a Proposal,
    ) -> Option<Groups<'a>> {
        let demands = &acquire_of(batch).filter(|acquire| acquire.id.is_none())?.demands;
        if !batch.limits.iter().all(|spec| spec.limit.operation().is_unconditional()) {
            return None;
        }
        let goes_apart = |demand: &&Demand| {
            limit_of(demand, &batch.limits, terms).is_some_and(|(spec, terms)| {
                let may_wait = spec.limit.is_strict() && spec.limit.operation() == Operation::Count;
                (may_wait && demands.len() > 1) || self.limit_as_plain_check(demand, spec, terms).is_some()
            })
        };
        let mut groups: Groups<'_> =
            demands.iter().filter(goes_apart).map(|demand| (Some(demand.key), Vec::new())).collect();
        if groups.is_empty() {
            return None;
        }
        for (position, &demand) in demands.iter().enumerate() {
            let (spec, terms) = limit_of(&demand, &batch.limits, terms)?;
            let own_key = Some(demand.key).filter(|&key| groups.contains_key(&Some(key)));
            groups.entry(own_key).or_default().push(Count { position, demand, spec, terms });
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
            groups.iter().map(|(key, counts)| self.decide_group(key.is_some(), counts, deadline)).collect();
        for (counts, result) in join_all(decided).await.into_iter().flatten() {
            match result {
                Ok(ProposalReply { reply: Reply::Acquired(acquired), sources: by }) => {
                    all.admitted &= acquired.admitted;
                    for (index, (count, decision)) in counts.iter().zip(acquired.decisions).enumerate() {
                        all.decisions[count.position] = decision;
                        sources[count.position] = by.get(index).copied().unwrap_or(Source::Owner);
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

    /// A refund is no check, so it splits a single counter's group into runs. A short timeout leaves no time for that.
    async fn decide_group<'a>(
        &self,
        is_one_counter: bool,
        counts: &'a [Count<'a>],
        deadline: Instant,
    ) -> Vec<Decided<'a>> {
        let splits = is_one_counter
            && counts.len() <= SPLIT_COUNTS_MAX
            && !late::is_short(deadline.saturating_duration_since(Instant::now()));
        let runs: Vec<_> = counts
            .chunk_by(|one, next| !splits || one.spec.limit.operation() == next.spec.limit.operation())
            .collect();
        let mut decided = Vec::new();
        for run in runs {
            decided.extend(self.decide_run(is_one_counter, run, deadline).await);
        }
        decided
    }

    /// Tries a run as one check, and then the counts before the first that does not fit, which may need leased tokens. The
    /// owner gets the rest in one command.
    async fn decide_run<'a>(
        &self,
        is_one_counter: bool,
        counts: &'a [Count<'a>],
        deadline: Instant,
    ) -> Vec<Decided<'a>> {
        let as_check = |count: &Count<'_>| {
            // A check charges the shadow demands that fit, and the owner would count those again.
            let is_all_or_none = counts.len() == 1 || !count.demand.shadow;
            // Beside other counts, one of 0 can be part of the check.
            let ask = if is_one_counter && count.demand.ask.is_peek() {
                TokenRequest::exactly(1)
            } else {
                count.demand.ask
            };
            self.limit_as_plain_check(&Demand { ask, ..count.demand }, count.spec, count.terms)
                .filter(|_| is_all_or_none)
        };
        let (mut tried, mut rest, mut decided, mut denial) = (counts, counts, Vec::new(), None);
        while let Some(limits) =
            tried.iter().map(as_check).collect::<Option<_>>().filter(|_| !tried.is_empty())
        {
            let checked = self.decide_together(proposal_of(tried, limits), deadline).await;
            // The caller would repeat the whole request, whose other counts may be charged. As counts, these need no room.
            if matches!(checked, Ok(ProposalReply { reply: Reply::Refused(Refusal::KeysFull(_)), .. })) {
                break;
            }
            let Some(fitting) = checked.as_ref().ok().and_then(fitting_before_refusal) else {
                rest = &counts[tried.len()..];
                decided.push((tried, checked));
                break;
            };
            denial = denial.or(checked.ok());
            tried = &tried[..fitting.min(tried.len() - 1)];
        }
        if !rest.is_empty() {
            let limits = rest.iter().map(|count| count.spec.clone()).collect();
            match (self.forward_to_owners(proposal_of(rest, limits), deadline).await, denial) {
                // An error could fail open.
                (Err(_), Some(denial)) => decided.insert(0, (counts, Ok(denial))),
                (counted, _) => decided.push((rest, counted)),
            }
        }
        decided
    }
}

/// If a check was refused: how many of its first demands fit, or would after a recall.
fn fitting_before_refusal(checked: &ProposalReply) -> Option<usize> {
    let Reply::Acquired(Acquired { decisions, .. }) = &checked.reply else { return None };
    let may_fit = |decision: &&Decision| decision.allowed || decision.retry_after == Some(PROVISIONAL);
    decisions.iter().any(|decision| !decision.allowed).then(|| decisions.iter().take_while(may_fit).count())
}

/// `limits` has one limit for each count.
fn proposal_of(counts: &[Count<'_>], limits: Vec<LimitSpec>) -> Proposal {
    let demands = (0..).zip(counts).map(|(limit, count)| Demand { limit, ..count.demand }).collect();
    let command = Command::Acquire(Acquire { demands, ..Acquire::default() });
    let terms = counts.iter().map(|count| *count.terms).collect();
    Proposal { batch: Batch::of(limits, command), terms }
}
