//! Sends settlements, renewals and usage queries, which only a counter's owner can answer.

use std::sync::Arc;
use std::time::Duration;

use leasehold_limit::Decision;
use leasehold_limit::late::GRACE;
use leasehold_limit::rules::Scope;
use leasehold_shard::{Acquire, Batch, Command, Demand, LimitSpec, Refusal, Reply};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::overloaded;
use super::quotas::needs_upgrade;
use crate::deadline::{CallResult, Deadline};
use crate::{Authority, CheckError, LeaseSettings, Proposal};

/// The pauses before the further attempts of [`apply_after_migration`]. A small cluster is copied within seconds.
const MIGRATION_PAUSES_SECS: [u64; 7] = [1, 2, 2, 4, 8, 16, 32];

/// The demand's index of its limit is set when it is sent.
pub(super) type OwnerDemand = (Demand, LimitSpec, Scope);

/// The owners' decisions. No failure mode applies, so an unreachable owner is an error.
pub(super) async fn call_owners(
    authority: &impl Authority,
    demands: &[OwnerDemand],
    deadline: Deadline,
) -> Result<Vec<Decision>, CheckError> {
    let Some((first, ..)) = demands.first() else { return Ok(Vec::new()) };
    // A node redirects a sidecar's global counters to their regional copies, so the scope must be right.
    let terms: Vec<_> = demands.iter().map(|&(.., scope)| LeaseSettings::owner_only(scope)).collect();
    let (demands, limits): (Vec<_>, Vec<_>) = (0..)
        .zip(demands)
        .map(|(limit, (demand, spec, _))| (Demand { limit, ..*demand }, spec.clone()))
        .unzip();
    let acquire = Acquire { id: None, remember_denial: true, demands };
    let result = if first.ask.is_peek() {
        deadline.call(|| authority.preview(&limits, &terms, &acquire, deadline.0)).await?
    } else {
        let batch = Batch { limits, commands: vec![Command::Acquire(acquire)], ..Batch::default() };
        deadline.call(|| authority.propose(Proposal { batch, terms }, deadline.0)).await?
    };
    let CallResult::Answered(proposed) = result else {
        return Err(overloaded("the counter's owner is unavailable; it is safe to retry"));
    };
    match proposed.reply {
        Reply::Acquired(acquired) => Ok(acquired.decisions),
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

/// Repeats an attempt that may have overtaken a late reservation, once that has reached all its shards.
pub(super) fn apply_after_grace(
    authority: &Arc<impl Authority>,
    demands: Vec<OwnerDemand>,
) -> JoinHandle<Result<Vec<bool>, CheckError>> {
    let authority = Arc::clone(authority);
    tokio::spawn(async move {
        sleep(GRACE).await;
        apply(&*authority, &demands, Deadline::within(Instant::now(), authority.patience())).await
    })
}

/// Repeats an attempt on counters that a change of the regions has moved. A reservation that was made during the change
/// reaches them only at its end.
pub(super) fn apply_after_migration(authority: &Arc<impl Authority>, mut demands: Vec<OwnerDemand>) {
    let authority = Arc::clone(authority);
    tokio::spawn(async move {
        for pause in MIGRATION_PAUSES_SECS.map(Duration::from_secs) {
            sleep(pause).await;
            match apply(&*authority, &demands, Deadline::within(Instant::now(), authority.patience())).await {
                Ok(were_open) if !were_open.contains(&false) => break,
                Ok(were_open) => demands = not_open(&demands, &were_open),
                Err(_) => {}
            }
        }
    });
}

pub(super) fn not_open(demands: &[OwnerDemand], were_open: &[bool]) -> Vec<OwnerDemand> {
    demands
        .iter()
        .zip(were_open)
        .filter(|(_, was_open)| !**was_open)
        .map(|(demand, _)| demand.clone())
        .collect()
}
