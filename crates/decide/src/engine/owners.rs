//! Sends settlements, renewals and usage queries, which only a counter's owner can answer.

use std::sync::Arc;
use std::time::Duration;

use leasehold_limit::rules::Scope;
use leasehold_limit::{Decision, TokenRequest};
use leasehold_shard::{Acquire, Batch, Command, Demand, LimitSpec, Refusal, Reply};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::task::TaskTracker;

use super::quotas::needs_upgrade;
use super::{Engine, overloaded};
use crate::deadline::{CallResult, Deadline};
use crate::{Authority, CheckError, Host, LeaseSettings, Proposal, settlement_retry};

#[derive(Clone)]
pub(super) struct OwnerDemand {
    /// The index of its limit is set when it is sent.
    pub(super) demand: Demand,
    pub(super) spec: LimitSpec,
    pub(super) scope: Scope,
    /// Of a settlement, whose limit may have changed. It is sent as a further demand, which settles nothing.
    pub(super) current_limit: Option<LimitSpec>,
}

/// What [`Engine::apply_again`] does if an owner is unavailable.
#[derive(Clone, Copy, Debug)]
pub(super) enum IfUnavailable {
    /// The reservation's holder can retry.
    Continue,
    /// Nobody else knows of the reservation, or has a reason to retry.
    Retry,
}

/// The owners' decisions. No failure mode applies, so an unreachable owner is an error.
pub(super) async fn call_owners(
    authority: &impl Authority,
    demands: &[OwnerDemand],
    deadline: Deadline,
) -> Result<Vec<Decision>, CheckError> {
    let Some(OwnerDemand { demand: first, .. }) = demands.first() else { return Ok(Vec::new()) };
    let current_limits = demands.iter().filter_map(|one| {
        Some((Demand { ask: TokenRequest::PEEK, ..one.demand }, one.current_limit.as_ref()?, one.scope))
    });
    let sent = demands.iter().map(|one| (one.demand, &one.spec, one.scope)).chain(current_limits);
    // A node redirects a sidecar's global counters to their regional copies, so the scope must be right.
    let terms: Vec<_> = sent.clone().map(|(.., scope)| LeaseSettings::owner_only(scope)).collect();
    let (sent, limits): (Vec<_>, Vec<_>) =
        (0..).zip(sent).map(|(limit, (demand, spec, _))| (Demand { limit, ..demand }, spec.clone())).unzip();
    let acquire = Acquire { id: None, remember_denial: true, demands: sent };
    let result = if first.ask.is_peek() {
        deadline.call(|| authority.preview(&limits, &terms, &acquire, deadline.0)).await?
    } else {
        let batch = Batch::of(limits, Command::Acquire(acquire));
        deadline.call(|| authority.propose(Proposal { batch, terms }, deadline.0)).await?
    };
    let CallResult::Answered(proposed) = result else {
        return Err(overloaded("the counter's owner is unavailable; it is safe to retry"));
    };
    match proposed.reply {
        Reply::Acquired(acquired) => Ok(acquired.decisions.into_iter().take(demands.len()).collect()),
        Reply::Refused(Refusal::Malformed) | Reply::Refunded(_) | Reply::Reset(_) | Reply::Leased(_) => {
            Err(needs_upgrade())
        }
        Reply::Refused(refusal) => Err(overloaded(refusal)),
    }
}

/// Settles or renews. Returns, for each demand, whether its reservation was still open.
pub(super) async fn apply(
    authority: &impl Authority,
    demands: &[OwnerDemand],
    deadline: Deadline,
) -> Result<Vec<bool>, CheckError> {
    Ok(call_owners(authority, demands, deadline).await?.iter().map(|decision| decision.granted > 0).collect())
}

impl<A: Authority, H: Host> Engine<A, H> {
    /// After each pause, applies in the background the demands whose reservation has not been found open. `were_open` is the
    /// result of an earlier [`apply`], or empty. Returns that result for all attempts together.
    pub(super) fn apply_again(
        &self,
        demands: Vec<OwnerDemand>,
        were_open: &[bool],
        pauses: Vec<Duration>,
        if_unavailable: IfUnavailable,
    ) -> JoinHandle<Vec<bool>> {
        let (authority, mut were_open) = (Arc::clone(&self.authority), were_open.to_vec());
        were_open.resize(demands.len(), false);
        let running = TaskTracker::clone(&self.settlements);
        self.settlements.spawn(async move {
            for pause in pauses {
                let missed = demands.iter().cloned().zip(&mut were_open).filter(|(_, was_open)| !**was_open);
                let (missed, results): (Vec<_>, Vec<_>) = missed.unzip();
                if missed.is_empty() {
                    break;
                }
                if !pause.is_zero() {
                    sleep(pause).await;
                }
                let attempt =
                    || apply(&*authority, &missed, Deadline::within(Instant::now(), authority.patience()));
                let now_open = match if_unavailable {
                    IfUnavailable::Continue => attempt().await.unwrap_or_default(),
                    IfUnavailable::Retry => match settlement_retry::retry(&running, attempt).await {
                        Some(now_open) => now_open,
                        None => break,
                    },
                };
                for (result, is_open) in results.into_iter().zip(now_open) {
                    *result = is_open;
                }
            }
            were_open
        })
    }
}
