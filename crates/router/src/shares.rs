//! Requests that reach beyond one region's share of a global limit: transfers, and costs that no single share can hold.

use std::time::Duration;

use leasehold_limit::{Decision, Operation, TokenRequest};
use leasehold_model::Nanos;
use leasehold_placement::ShareMap;
use leasehold_shard::{Acquire, Batch, Command, Demand, LimitSpec, Reply, Transfer};

use crate::{Host, Router};

impl<H: Host> Router<H> {
    /// Charges another region's share. The reply goes to [`Leader::transferred`](crate::Leader::transferred).
    pub async fn transfer(&self, transfer: &Transfer) -> Option<Reply> {
        let _permit = self.0.transfer_permits.try_acquire()?;
        let (shards, _) = self.layout().ok()?;
        // `holds`: the key was derived from the current share map.
        let map = self
            .host()
            .control()
            .share_map()
            .filter(|map| map.holds(transfer.key) && transfer.region < map.regions())?;
        let key = map.key(transfer.key, transfer.region);
        let demands = vec![Demand { key, limit: 0, ask: transfer.ask, shadow: false }];
        let commands = vec![Command::Acquire(Acquire { demands, ..Acquire::default() })];
        let batch = Batch { limits: vec![transfer.spec.clone()], commands, ..Batch::default() };
        let deadline = self.host().now() + Duration::from_nanos(Transfer::TIMEOUT.0);
        self.shard_call(shards.of(key), batch).reply(deadline).await.ok()
    }
}

/// An acquire in which each cost above its share's capacity is divided among all shares.
#[derive(Debug)]
pub(crate) struct DividedAmongShares {
    pub(crate) limits: Vec<LimitSpec>,
    pub(crate) acquire: Acquire,
    /// The number of demands that each original demand was divided into.
    parts: Vec<usize>,
}

impl DividedAmongShares {
    /// `None` if every cost fits its share.
    pub(crate) fn new(
        limits: &[LimitSpec],
        acquire: &Acquire,
        map: impl FnOnce() -> Option<ShareMap>,
    ) -> Option<Self> {
        let is_large = |demand: &Demand| is_large(limits, acquire, demand);
        let map = acquire.demands.iter().any(is_large).then(map)??;
        let (mut divided, mut demands, mut parts) = (limits.to_vec(), Vec::new(), Vec::new());
        for demand in &acquire.demands {
            let before = demands.len();
            let spec = demand.spec(limits).filter(|_| is_large(demand));
            match spec.and_then(|spec| spec.limit.region_share().map(|share| (spec, share))) {
                Some((spec, share)) if map.holds(demand.key) && share.regions() == map.regions() => {
                    for share in share.all().filter(|share| share.part_of(demand.ask.max) > 0) {
                        let (key, limit) =
                            (map.key(demand.key, share.region()), u32::try_from(divided.len()).ok()?);
                        divided
                            .push(LimitSpec { limit: spec.limit.clone().with_region_share(share)?, ..*spec });
                        demands.push(Demand {
                            key,
                            limit,
                            ask: TokenRequest::exactly(share.part_of(demand.ask.max)),
                            ..*demand
                        });
                    }
                }
                Some(_) | None => demands.push(*demand),
            }
            parts.push(demands.len() - before);
        }
        Some(Self { limits: divided, acquire: Acquire { demands, ..*acquire }, parts })
    }

    /// Turns the reply to [`Self::acquire`] into one with a decision for each original demand.
    pub(crate) fn merge(&self, reply: &mut Reply) {
        let Reply::Acquired(acquired) = reply else { return };
        let costs = self.acquire.demands.iter().map(|demand| demand.ask.max);
        let mut decided = std::mem::take(&mut acquired.decisions).into_iter().zip(costs);
        let merged =
            self.parts.iter().filter_map(|&parts| merge(&decided.by_ref().take(parts).collect::<Vec<_>>()));
        acquired.decisions = merged.collect();
    }
}

/// Whether the request needs more of the demand's counter than its share holds. A check above the whole limit is
/// refused by any share.
/// `cap` is the share's capacity, and `whole_cap` that of all shares together.
fn is_large(limits: &[LimitSpec], acquire: &Acquire, demand: &Demand) -> bool {
    demand.spec(limits).is_some_and(|LimitSpec { limit, .. }| {
        let is_divisible = limit.region_share().is_some()
            && matches!(limit.operation(), Operation::Check | Operation::Report | Operation::Refund);
        let same = acquire.demands.iter().filter(|other| other.key == demand.key);
        is_divisible && !demand.ask.is_peek() && {
            let cost = same.fold(0_u64, |sum, other| sum.saturating_add(other.ask.min));
            cost > limit.cap() && (cost <= limit.whole_cap() || limit.operation() != Operation::Check)
        }
    })
}

/// One decision from those of a demand's parts, each with its cost.
fn merge(parts: &[(Decision, u64)]) -> Option<Decision> {
    if let [(only, _)] = parts {
        return Some(*only);
    }
    // Skip the shares that were never asked, because the request had been denied before their turn.
    let decisions = || {
        parts.iter().map(|(decision, _)| decision).filter(|decision| **decision != Decision::NOT_EVALUATED)
    };
    let allowed = decisions().all(|decision| decision.allowed);
    let granted = decisions().map(|decision| decision.granted).filter(|_| allowed).sum::<u64>();
    let cost = parts.iter().map(|(_, cost)| cost).sum::<u64>();
    // Each share estimates the whole limit without knowing of the other parts.
    let Some(remaining) = decisions()
        .map(|decision| decision.remaining.saturating_add(decision.granted).saturating_sub(granted))
        .max()
    else {
        return parts.first().map(|(not_evaluated, _)| *not_evaluated);
    };
    let remaining = if allowed { remaining } else { remaining.min(cost - 1) };
    let next_unit_after =
        decisions().map(|decision| decision.next_unit_after).min().filter(|_| remaining == 0);
    Some(Decision {
        allowed,
        granted,
        remaining,
        retry_after: decisions().map(|decision| decision.retry_after).max()?,
        reset_after: decisions().map(|decision| decision.reset_after).max()?,
        next_unit_after: next_unit_after.unwrap_or(Nanos::ZERO),
        wait: None,
    })
}
