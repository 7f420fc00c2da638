//! Checks of the long tail: one demand on a counter that is not held here, which its owner decides.
//!
//! Invariant: the wallet learns of a key only once it is hot or denied, so a quiet key costs no memory here.

use std::sync::Arc;

use leasehold_decide::{Proposal, ProposeError, Proposed};
use leasehold_shard::{Acquire, Batch, Command, Demand, Reply};
use tokio::time::Instant;

use super::{LeaseAuthority, UNKNOWN, at};
use crate::Upstream;
use crate::holder::Way;

impl<U: Upstream> LeaseAuthority<U> {
    /// Passes the proposal on without copying it. Only a denial, which may be retried, needs it again.
    pub(super) async fn cold(
        &self,
        proposal: Proposal,
        demand: Demand,
        deadline: Instant,
    ) -> Result<Proposed, ProposeError> {
        let started = Instant::now();
        let (spec, terms) =
            at(&demand, &proposal.batch.limits, &proposal.terms).expect("a leased demand has a limit");
        let (spec, terms) = (spec.clone(), *terms);
        let mut proposed = self.exact(proposal, deadline).await?;
        let Reply::Acquired(acquired) = &mut proposed.reply else { return Ok(proposed) };
        let [decision] = acquired.decisions[..] else { return Ok(proposed) };
        acquired.at = UNKNOWN;
        if decision.allowed && !self.heat.note(demand.key, &spec.limit, self.holder.now()) {
            return Ok(proposed);
        }
        let way = Way { spec: Arc::new(spec.clone()), terms };
        self.holder.decided_elsewhere(demand.key, &way, demand.ask.max, &decision);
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
