//! Retries that arrive after a change of the rules.
//!
//! A request id is bound to the request's counters, which the rules select. Once a matching rule is added, removed or
//! moved, shards take an identical retry for another request. Under the rules of its first attempt they give it the first reply.
//!
//! Invariant: replaced rules decide a request only if they send its id to a shard, which refuses it for other counters or costs.

use std::sync::Arc;

use leasehold_limit::check::Request;
use tokio::time::Instant;

use super::Engine;
use crate::{Active, Authority, CheckError, CheckOptions, Host};

impl<A: Authority, H: Host> Engine<A, H> {
    /// Awaits the attempt under the active rules. While its id counts as reused, makes it `again` under the replaced ones.
    pub(super) async fn or_under_replaced_rules<'a, T, F: Future<Output = Result<T, CheckError>>>(
        &self,
        request: &Request<'_>,
        options: CheckOptions<'a>,
        first: impl Future<Output = Result<T, CheckError>>,
        again: impl Fn(Arc<Active<H::Meters>>, CheckOptions<'a>) -> F,
    ) -> Result<T, CheckError> {
        let started = Instant::now();
        match first.await {
            Err(CheckError::RequestIdReused) => {}
            result => return result,
        }
        for rules in self.host.replaced() {
            let options = options.after_waiting(started.elapsed());
            let plan = self.planner(&rules, request, &options, self.timing(&options)).plan();
            if self.host.is_offline(&rules.book) || !plan.is_ok_and(|plan| plan.charges_owners()) {
                continue;
            }
            match Box::pin(again(rules, options)).await {
                Err(CheckError::RequestIdReused) => {}
                result => return result,
            }
        }
        Err(CheckError::RequestIdReused)
    }
}
