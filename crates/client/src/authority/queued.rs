//! Checks of one busy or distant counter. They queue in the wallet, so that one lease request serves them all.

use leasehold_decide::{Proposal, ProposalReply, ProposeError};

use leasehold_lease::{Answer, CounterEstimate, TokenSource};
use leasehold_limit::check::Source;
use leasehold_limit::{Decision, Limit};

use leasehold_shard::{Acquired, Demand, Reply};
use tokio::time::Instant;

use super::check::after_denial;
use super::decision::{admission, wallet_denial};
use super::{LeaseAuthority, NO_TIMESTAMP};
use crate::holder::{CheckState, LeasePolicy, Spent, WaitResult};
use crate::{LeaseError, Upstream};

impl<U: Upstream> LeaseAuthority<U> {
    pub(super) async fn await_lease(
        &self,
        proposal: Proposal,
        demand: Demand,
        policy: LeasePolicy,
        deadline: Instant,
    ) -> Result<ProposalReply, ProposeError> {
        let cost = demand.ask.max;
        if let Some((decision, source)) = self.spend_one(demand.key, &policy.spec.limit, cost) {
            return Ok(single_reply(&demand, decision, source));
        }
        let wait_until = self.upstream().away().is_none().then_some(deadline);
        let started = self.holder.now();
        let result = match self.holder.check(demand.key, &policy, cost, wait_until) {
            CheckState::NoRoom => return self.forward_to_owners(proposal, deadline).await,
            CheckState::Answered(answer) => Ok(answer),
            CheckState::Waiting(wait) => {
                let demand_on_reserve = self.reserve_demand(&demand, &policy.spec, policy.terms);
                // Admit from the rule's `max_overshoot` reserve instead of waiting for another region. An owner in this
                // region answers in time, and knows what remains.
                if !self.upstream().is_near(demand.key)
                    && let Some(decision) = self.holder.reserves().try_overshoot(demand_on_reserve, started)
                {
                    // The request stays queued, and is charged when tokens arrive.
                    wait.detach();
                    self.meters.decided(Source::Fallback);
                    return Ok(single_reply(&demand, decision, Source::Fallback));
                }
                let result = wait.until(deadline).await;
                self.meters.waited(self.holder.now().since(started));
                if policy.terms.has_reserve_or_overshoot() {
                    // A broker's responses carry no fallback slot.
                    self.holder.ensure_fallback_slot(demand.key, &policy);
                }
                result
            }
        };
        // The owner denied the lease request without seeing this cost, so an exact check may still make it recall tokens.
        // Skip that if the denial was cached, which shows that the owner would recall nothing.
        if cost > 1
            && matches!(result, Ok(Answer::Denied { asked: true, .. }))
            && !matches!(self.holder.spend(demand.key, 0, self.holder.now()), Some(Spent::Denied(_)))
            && let Ok(reply) = self.check(&after_denial(proposal), deadline).await
        {
            return Ok(reply);
        }
        self.reply_from(&demand, &policy.spec.limit, cost, result)
    }

    /// Converts the wallet's result to a reply.
    fn reply_from(
        &self,
        demand: &Demand,
        limit: &Limit,
        cost: u64,
        result: WaitResult,
    ) -> Result<ProposalReply, ProposeError> {
        let (decision, source) = match result {
            Ok(Answer::Taken { paid, remaining, reset_after }) => {
                let source = match paid {
                    TokenSource::Owner => Source::Owner,
                    TokenSource::Lease => Source::Lease,
                };
                (admission(limit, cost, remaining, reset_after), source)
            }
            Ok(Answer::Denied { retry_after, reset_after, asked }) => {
                let CounterEstimate { beside: outside_cell, .. } =
                    self.holder.estimate(demand.key, self.holder.now());
                // `asked`: the owner denied this very request.
                let source = if asked { Source::Owner } else { Source::DenyCache };
                (wallet_denial(limit, cost, outside_cell, retry_after, reset_after), source)
            }
            Err(LeaseError::Refused(refusal)) => {
                return Ok(ProposalReply::by_owner(Reply::Refused(refusal)));
            }
            Err(LeaseError::Overloaded) => {
                return Err(ProposeError::Overloaded("the counter's owner is overloaded"));
            }
            Ok(Answer::Undecided) | Err(LeaseError::Unreachable) => {
                self.meters.undecided(1);
                return Err(ProposeError::Unreachable);
            }
        };
        self.meters.decided(source);
        Ok(single_reply(demand, decision, source))
    }
}

/// The answer to a single demand.
fn single_reply(demand: &Demand, decision: Decision, source: Source) -> ProposalReply {
    let acquired =
        Acquired { admitted: decision.allowed || demand.shadow, at: NO_TIMESTAMP, decisions: vec![decision] };
    ProposalReply { reply: Reply::Acquired(acquired), sources: vec![source] }
}
