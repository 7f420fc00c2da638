//! Checks of one *cold* key, which is too quiet for a lease, so its owner decides.
//!
//! Invariant: the wallet learns of a key only once it is hot or denied, so a quiet key costs no memory here.

use std::sync::Arc;

use leasehold_decide::{LocalReply, Proposal, ProposeError, Proposed, Terms};
use leasehold_limit::Decision;
use leasehold_limit::check::Source;
use leasehold_shard::{Acquire, Batch, Command, Demand, LimitSpec, Reply};
use tokio::time::Instant;

use super::{LeaseAuthority, NO_TIMESTAMP, limit_of};
use crate::Upstream;
use crate::holder::LeasePolicy;

impl<U: Upstream> LeaseAuthority<U> {
    /// Has an owner in this process decide the check from memory. A leasable key's denial goes through [`Self::cold`], which retries it.
    pub(super) fn cold_locally(
        &self,
        demands: &[Demand],
        limits: &[LimitSpec],
        terms: &[Terms],
    ) -> Option<LocalReply> {
        let &[demand] = demands else { return None };
        let (spec, terms) = limit_of(&demand, limits, terms)?;
        let is_cold = spec.limit.fits_allowance(demand.ask.max)
            && self.upstream().is_here(demand.key)
            && !terms.sets_aside()
            && self.holder.cell(demand.key).is_none();
        if !is_cold {
            return None;
        }
        let Reply::Acquired(acquired) = self.upstream().check_locally(spec, demand)? else { return None };
        let is_leasable = self.is_leasable(demand.key, &spec.limit, terms);
        let decision =
            acquired.decisions.first().copied().filter(|decision| decision.allowed || !is_leasable)?;
        self.meters.exact();
        self.meters.decided(Source::Owner);
        if is_leasable {
            self.note_cold(demand, spec, *terms, &decision);
        }
        Some(LocalReply::new(acquired.admitted, [(decision, Source::Owner)]))
    }

    /// Tells the wallet of a key that is denied or has become hot.
    fn note_cold(&self, demand: Demand, spec: &LimitSpec, terms: Terms, decision: &Decision) {
        if !decision.allowed || self.heat.note(demand.key, &spec.limit, self.holder.now()) {
            let policy = LeasePolicy { spec: Arc::new(spec.clone()), terms };
            self.holder.decided_elsewhere(demand.key, &policy, demand.ask.max, decision);
        }
    }

    /// Passes the proposal on without copying it. Only a denial, which may be retried, needs it again.
    pub(super) async fn cold(
        &self,
        proposal: Proposal,
        demand: Demand,
        deadline: Instant,
    ) -> Result<Proposed, ProposeError> {
        let started = Instant::now();
        let (spec, terms) =
            limit_of(&demand, &proposal.batch.limits, &proposal.terms).expect("a leased demand has a limit");
        let (spec, terms) = (spec.clone(), *terms);
        let mut proposed = self.exact(proposal, deadline).await?;
        let Reply::Acquired(acquired) = &mut proposed.reply else { return Ok(proposed) };
        let [decision] = acquired.decisions[..] else { return Ok(proposed) };
        acquired.at = NO_TIMESTAMP;
        self.note_cold(demand, &spec, terms, &decision);
        if decision.allowed || demand.shadow {
            return Ok(proposed);
        }
        let acquire =
            Acquire { id: None, remember_denial: true, demands: vec![Demand { limit: 0, ..demand }] };
        let batch =
            Batch { limits: vec![spec], commands: vec![Command::Acquire(acquire)], ..Batch::default() };
        let proposal = Proposal { batch, terms: vec![terms] };
        Ok(Box::pin(self.retry_denied(&proposal, (proposed, vec![demand.key]), started, deadline)).await)
    }
}
