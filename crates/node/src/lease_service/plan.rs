//! Turns one message of sidecar requests into work items, without I/O.
//!
//! Invariant: every request is in exactly one work item, or is answered at once. The lease requests of a shard share one
//! item, so they arrive as one batch. Any other request gets its own item, because it has its own deadline.

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_lease::EdgeId;
use leasehold_limit::rules::Scope;
use leasehold_model::{Key, Nanos, RequestId, ShardId};
use leasehold_placement::Shards;
use leasehold_shard::{
    Acquire, Batch, Command, Demand, LeaseCommand, LimitSpec, Refund, Refusal, Reset, Settled,
};
use leasehold_wire::lease::{
    Answer, BatchedRequest, Outcome, RequestBatch, RequestKind, RequestedLease, RequestedLimit,
};

use super::SubLeaseRequest;

/// Sessions that one stream remembers. A sidecar has one for each lock stripe of its wallet, and
/// starts another whenever it loses a stream. At the bound all are forgotten, and those in use are
/// reported again with their next request.
const SESSIONS_MAX: usize = 1_024;

/// One work item. A tag identifies a request on its stream.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Work {
    /// Apply a batch. `tags[i]` belongs to command `i`.
    Apply { tags: Vec<u64>, batch: Batch, timeout: Duration },
    /// Preview an acquire.
    Preview { tag: u64, limits: Vec<LimitSpec>, acquire: Acquire, timeout: Duration },
    /// Sub-lease from the node's own leases.
    SubLease { tag: u64, ask: SubLeaseRequest, timeout: Duration },
}

impl Work {
    /// The requests that this item answers.
    pub(super) fn tags(&self) -> &[u64] {
        match self {
            Self::Apply { tags, .. } => tags,
            Self::Preview { tag, .. } | Self::SubLease { tag, .. } => std::slice::from_ref(tag),
        }
    }
}

/// The inputs of planning other than the message.
pub(super) struct PlanContext<'a> {
    pub(super) edge: EdgeId,
    pub(super) shards: Option<Shards>,
    /// Whether sidecars may reset counters.
    pub(super) allows_reset: bool,
    /// The default and longest timeout of a request.
    pub(super) timeout_max: Duration,
    pub(super) is_broker_for: &'a dyn Fn(Key, Scope) -> bool,
}

/// For each session, the sequence number below which the sidecar will retry nothing.
#[derive(Debug, Default)]
pub(super) struct SettledSessions(BTreeMap<u128, u64>);

impl SettledSessions {
    pub(super) fn acknowledge(&mut self, settled: Settled) {
        if self.0.len() >= SESSIONS_MAX && !self.0.contains_key(&settled.session) {
            self.0.clear();
        }
        let below = self.0.entry(settled.session).or_default();
        *below = settled.below.max(*below);
    }

    fn of(&self, session: u128) -> Option<Settled> {
        self.0.get(&session).map(|&below| Settled { session, below })
    }
}

/// The limit and demand of a check on one counter, if this node may try to answer it from memory.
pub(super) fn as_single_counter_check<'a>(
    ask: &BatchedRequest,
    limits: &'a [RequestedLimit],
    sessions: &SettledSessions,
) -> Option<(&'a LimitSpec, Demand)> {
    let RequestKind::Acquire(demands) = &ask.what else { return None };
    let [demand] = demands[..] else { return None };
    // An id whose session has sent no acknowledgement was chosen by the caller. A traced request
    // needs its spans.
    sessions.of(ask.id.session).filter(|_| ask.trace.is_none())?;
    Some((&limit_at(limits, demand.limit)?.spec, demand))
}

/// Returns the work items of a message, and the responses that need no work.
pub(super) fn plan(
    asks: RequestBatch,
    sessions: &SettledSessions,
    context: &PlanContext<'_>,
) -> (Vec<Work>, Vec<Answer>) {
    let RequestBatch { limits, asks, settled: _ } = asks;
    let mut planner = Planner { limits: &limits, sessions, context, leases: BTreeMap::new() };
    let (mut work, mut answers) = (Vec::new(), Vec::new());
    for ask in asks {
        let tag = ask.tag;
        match planner.plan_request(ask) {
            Ok(unbatched) => work.extend(unbatched),
            Err(refusal) => answers.push(Answer { tag, outcome: Outcome::Refused(refusal) }),
        }
    }
    let timeout = context.timeout_max;
    let leases = planner.leases.into_values();
    work.extend(leases.map(|ShardBatch { tags, batch, .. }| Work::Apply { tags, batch, timeout }));
    (work, answers)
}

/// The request's own work item, or `None` if it joined its shard's batch.
type Planned = Result<Option<Work>, Refusal>;

struct Planner<'a> {
    limits: &'a [RequestedLimit],
    sessions: &'a SettledSessions,
    context: &'a PlanContext<'a>,
    leases: BTreeMap<ShardId, ShardBatch>,
}

/// The lease requests of one shard.
#[derive(Default)]
struct ShardBatch {
    tags: Vec<u64>,
    batch: Batch,
    limit_indices: BTreeMap<u32, u32>,
}

impl Planner<'_> {
    fn plan_request(
        &mut self,
        BatchedRequest { tag, id, budget, trace: _, what }: BatchedRequest,
    ) -> Planned {
        let timeout = self.timeout(budget);
        match what {
            RequestKind::Lease(lease) => self.lease(tag, id, lease, timeout),
            RequestKind::Acquire(demands) => {
                let (limits, demands) = self.demands(demands);
                let acquire = Acquire { id: Some(id), remember_denial: true, demands };
                self.unbatched(tag, id, limits, Command::Acquire(acquire), timeout)
            }
            RequestKind::Preview(demands) => {
                let (limits, demands) = self.demands(demands);
                let acquire = Acquire { id: None, remember_denial: false, demands };
                Ok(Some(Work::Preview { tag, limits, acquire, timeout }))
            }
            RequestKind::Refund(items) => {
                self.unbatched(tag, id, Vec::new(), Command::Refund(Refund { id, items }), timeout)
            }
            RequestKind::Reset(keys) if self.context.allows_reset => {
                self.unbatched(tag, id, Vec::new(), Command::Reset(Reset { keys }), timeout)
            }
            // `Later` is a kind of request from a newer version.
            RequestKind::Reset(_) | RequestKind::Later => Err(Refusal::Malformed),
        }
    }

    fn timeout(&self, budget: Option<Nanos>) -> Duration {
        let budget = budget.map_or(self.context.timeout_max, |budget| Duration::from_nanos(budget.0));
        budget.min(self.context.timeout_max)
    }

    fn lease(&mut self, tag: u64, id: RequestId, lease: RequestedLease, timeout: Duration) -> Planned {
        let Some(RequestedLimit { spec, scope }) = limit_at(self.limits, lease.limit) else {
            return Err(Refusal::Malformed);
        };
        let (key, index) = (lease.key, lease.limit);
        let ask = lease.by(self.context.edge);
        // A request without demand or usage wants only a fallback slot, which the owner assigns.
        let wants_slot_only = ask.need == 0 && ask.want == 0 && ask.usage.is_empty();
        if !wants_slot_only && (self.context.is_broker_for)(key, *scope) {
            let ask = SubLeaseRequest { id, spec: spec.clone(), ask };
            return Ok(Some(Work::SubLease { tag, ask, timeout }));
        }
        let shard = self.context.shards.map_or(ShardId(0), |shards| shards.of(key));
        let group = self.leases.entry(shard).or_default();
        let limit = *group.limit_indices.entry(index).or_insert_with(|| {
            group.batch.limits.push(spec.clone());
            last_index(&group.batch.limits)
        });
        if let Some(settled) = self.sessions.of(id.session)
            && !group.batch.settled.contains(&settled)
        {
            group.batch.settled.push(settled);
        }
        group.tags.push(tag);
        // Usage reports are cumulative, so they are idempotent without an id.
        let id = (ask.need > 0 || ask.want > 0).then_some(id);
        group.batch.commands.push(Command::Lease(LeaseCommand { id, limit, ask }));
        Ok(None)
    }

    fn unbatched(
        &self,
        tag: u64,
        id: RequestId,
        limits: Vec<LimitSpec>,
        command: Command,
        timeout: Duration,
    ) -> Planned {
        let settled = self.sessions.of(id.session).into_iter().collect();
        let batch = Batch { limits, commands: vec![command], settled, ..Batch::default() };
        Ok(Some(Work::Apply { tags: vec![tag], batch, timeout }))
    }

    /// Collects the limits that `demands` use, and renumbers the demands to match.
    fn demands(&self, mut demands: Vec<Demand>) -> (Vec<LimitSpec>, Vec<Demand>) {
        let mut limits = Vec::new();
        let mut limit_indices = BTreeMap::new();
        for demand in &mut demands {
            demand.limit = *limit_indices.entry(demand.limit).or_insert_with(|| {
                limits.extend(limit_at(self.limits, demand.limit).map(|limit| limit.spec.clone()));
                last_index(&limits)
            });
        }
        (limits, demands)
    }
}

fn limit_at(limits: &[RequestedLimit], index: u32) -> Option<&RequestedLimit> {
    limits.get(usize::try_from(index).ok()?)
}

fn last_index<T>(list: &[T]) -> u32 {
    u32::try_from(list.len().saturating_sub(1)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;
