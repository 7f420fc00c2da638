//! Turns a sidecar's request into work for the owners or the broker, without I/O. The node's router does the batching.

use std::collections::BTreeMap;

use leasehold_lease::{EdgeId, LeaseRequest};
use leasehold_limit::rules::{RuleBook, Scope};
use leasehold_model::{RequestId, RulesVersion};
use leasehold_shard::{Acquire, Batch, Command, Demand, LimitSpec, Refund, Reset, Settled, limit_index};
use leasehold_wire::lease::{BatchedRequest, RequestKind, RequestedLimit};

/// Sessions that one stream remembers. A sidecar has one for each lock stripe of its wallet, and
/// starts another whenever it loses a stream. At the bound all are forgotten, and those in use are
/// reported again with their next request.
const SESSIONS_MAX: usize = 1_024;

/// What one request needs.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Work {
    /// Apply a batch of one command.
    Apply(Batch),
    Preview(Vec<LimitSpec>, Acquire),
    Lease(LeaseWork),
}

/// A lease request, for the node's broker or else the owner.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LeaseWork {
    /// The idempotency key.
    pub(super) id: RequestId,
    pub(super) spec: LimitSpec,
    pub(super) ask: LeaseRequest,
    settled: Option<Settled>,
    /// Whether a broker may grant it, should the owner be in another region.
    pub(super) may_sub_lease: bool,
}

impl LeaseWork {
    pub(super) fn into_batch(self) -> Batch {
        Batch::of_lease(self.id, self.spec, self.ask, self.settled)
    }
}

/// Plans the requests of one message.
pub(super) struct Planner<'a> {
    pub(super) edge: EdgeId,
    pub(super) limits: &'a [RequestedLimit],
    pub(super) sessions: &'a SettledSessions,
    /// Whether sidecars may reset counters.
    pub(super) allows_reset: bool,
    /// Whether the sidecar belongs to another region. It could not return sub-leases there.
    pub(super) is_remote: bool,
}

/// For each session, the sequence number below which the sidecar will retry nothing.
#[derive(Debug, Default)]
pub(super) struct SettledSessions(BTreeMap<u128, u64>);

impl SettledSessions {
    /// Takes the watermarks of one message, whose requests need all of them.
    pub(super) fn acknowledge(&mut self, watermarks: &[Settled]) {
        let new = watermarks.iter().filter(|settled| !self.0.contains_key(&settled.session));
        if self.0.len() + new.count() > SESSIONS_MAX {
            self.0.clear();
        }
        for settled in watermarks.iter().take(SESSIONS_MAX) {
            let below = self.0.entry(settled.session).or_default();
            *below = settled.below.max(*below);
        }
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

impl Planner<'_> {
    /// `None` if the request is malformed or forbidden.
    pub(super) fn plan(&self, id: RequestId, request: RequestKind) -> Option<Work> {
        let settled = self.sessions.of(id.session);
        let apply = |limits, command| {
            Work::Apply(Batch { settled: settled.into_iter().collect(), ..Batch::of(limits, command) })
        };
        Some(match request {
            RequestKind::Lease(lease) => {
                let RequestedLimit { spec, scope } = limit_at(self.limits, lease.limit)?.clone();
                let may_sub_lease = scope == Scope::Global && !self.is_remote;
                Work::Lease(LeaseWork { id, spec, ask: lease.by(self.edge), settled, may_sub_lease })
            }
            RequestKind::Acquire(mut demands) => apply(
                self.own_limits(&mut demands)?,
                // Only a caller retries a denial. Its id has no session that the sidecar acknowledges.
                Command::Acquire(Acquire { id: Some(id), remember_denial: settled.is_none(), demands }),
            ),
            RequestKind::Preview(mut demands) => {
                Work::Preview(self.own_limits(&mut demands)?, Acquire { demands, ..Acquire::default() })
            }
            RequestKind::Refund(items) => apply(Vec::new(), Command::Refund(Refund { id, items })),
            RequestKind::Reset(keys) if self.allows_reset => {
                apply(Vec::new(), Command::Reset(Reset { keys }))
            }
            // `Later` is a kind of request from a newer version.
            RequestKind::Reset(_) | RequestKind::Later => return None,
        })
    }

    /// Collects the limits that `demands` use, and renumbers the demands to match.
    fn own_limits(&self, demands: &mut [Demand]) -> Option<Vec<LimitSpec>> {
        let mut limits = Vec::with_capacity(demands.len());
        for demand in demands {
            demand.limit = limit_index(&mut limits, &limit_at(self.limits, demand.limit)?.spec);
        }
        Some(limits)
    }
}

/// After a restore, a sidecar may still have rules that the backup lacks. Their higher version must not stick to counters.
/// A node cannot tell those from rules that it has not received yet, so these too take effect only once it has them.
pub(super) fn demote_lost_versions(limits: &mut [RequestedLimit], book: Option<&RuleBook>) {
    for RequestedLimit { spec, .. } in limits {
        if book.is_none_or(|book| spec.version > book.version) {
            spec.version = RulesVersion(0);
        }
    }
}

pub(super) fn limit_at(limits: &[RequestedLimit], index: u32) -> Option<&RequestedLimit> {
    limits.get(usize::try_from(index).ok()?)
}

#[cfg(test)]
mod tests;
