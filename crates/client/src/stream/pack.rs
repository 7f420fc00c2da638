//! Packs requests into one message, which lists each distinct limit once.
//!
//! Invariant: a message stays within its count and size bounds, and every request still refers to its original limit.

use std::time::Duration;

use leasehold_lease::LeaseRequest;
use leasehold_limit::Decision;
use leasehold_limit::late::{self, WhenLate};
use leasehold_model::{Key, Nanos, RequestId, TraceContext};
use leasehold_shard::{Acquired, Command, Demand, LimitSpec, RefundItem, limit_index};
use leasehold_wire::lease::{
    BATCH_REQUESTS_MAX, BatchedRequest, ITEMS_MAX, REQUEST_BYTES_MAX, RequestBatch, RequestKind,
    RequestedLease, RequestedLimit, USAGE_MAX,
};

use crate::upstream::outlasts_deadline;

/// Upper bound on an encoded limit, including its time zone.
const LIMIT_BYTES: usize = 160;
/// Upper bound on an encoded request, excluding its list items.
const ASK_BYTES: usize = 128;
/// Upper bound on each lease, demand, refund item or key in a request.
const ITEM_BYTES: usize = 64;
/// Half of what a node accepts, so the estimates need not be exact.
const MESSAGE_BYTES: usize = REQUEST_BYTES_MAX / 2;

/// A request's content and the limits that it refers to.
#[derive(Clone, Debug)]
pub(super) enum Operation {
    /// A lease request.
    Lease { limit: RequestedLimit, ask: LeaseRequest },
    /// A command that only an owner can decide. Its limit indexes refer to `limits`.
    Exact { limits: Vec<RequestedLimit>, what: RequestKind },
}

impl Operation {
    /// A lease request, or `None` if a node would reject it as malformed.
    pub(super) fn lease(limit: RequestedLimit, ask: LeaseRequest) -> Option<Self> {
        (ask.usage.len() <= USAGE_MAX).then_some(Self::Lease { limit, ask })
    }

    /// A command for an owner, or `None` if a node would reject it as malformed.
    pub(super) fn exact(limits: Vec<RequestedLimit>, command: Command) -> Option<Self> {
        let what = match command {
            Command::Acquire(acquire) => RequestKind::Acquire(acquire.demands),
            Command::Refund(refund) => RequestKind::Refund(refund.items),
            Command::Reset(reset) => RequestKind::Reset(reset.keys),
            // Leases use `Self::lease`, which is sent under the holder's own id.
            Command::Lease(_) => return None,
        };
        Self::checked(limits, what)
    }

    /// A dry run of an acquire, or `None` if a node would reject it as malformed.
    pub(super) fn preview(limits: Vec<RequestedLimit>, demands: Vec<Demand>) -> Option<Self> {
        Self::checked(limits, RequestKind::Preview(demands))
    }

    /// A counter of a check whose counters are all on one shard, which the low half of a key selects.
    pub(super) fn routing_key(&self) -> Option<Key> {
        let Self::Exact { what, .. } = self else { return None };
        let (first, others) = demands(what).split_first()?;
        others.iter().all(|other| other.key.low == first.key.low).then_some(first.key)
    }

    /// Whether any of its counters is selected.
    pub(super) fn names(&self, is_selected: impl Fn(Key) -> bool) -> bool {
        match self {
            Self::Lease { ask, .. } => is_selected(ask.key),
            Self::Exact { what: RequestKind::Refund(items), .. } => {
                items.iter().any(|item| is_selected(item.key))
            }
            Self::Exact { what: RequestKind::Reset(keys), .. } => keys.iter().copied().any(is_selected),
            Self::Exact { what, .. } => demands(what).iter().any(|demand| is_selected(demand.key)),
        }
    }

    /// Whether it is still sent after its deadline: it has such a report or refund, and at most peeks beside those.
    pub(super) fn outlasts_deadline(&self) -> bool {
        self.acquire_demands().any(|(_, spec)| outlasts_deadline(spec))
            && self.acquire_demands().all(|(demand, spec)| outlasts_deadline(spec) || demand.ask.is_peek())
    }

    /// Whether it has no demands but reports, refunds and peeks.
    pub(super) fn has_no_check(&self) -> bool {
        self.acquire_demands()
            .all(|(demand, spec)| spec.limit.operation().is_report_or_refund() || demand.ask.is_peek())
    }

    /// Whether it is a check that is [still sent](late::is_sent_overdue) after `timeout`.
    pub(super) fn is_sent_overdue(&self, timeout: Duration) -> bool {
        let Self::Exact { limits, what: RequestKind::Acquire(_) } = self else { return false };
        !self.outlasts_deadline()
            && late::is_sent_overdue(limits.iter().map(|limit| &limit.spec.limit), timeout)
    }

    /// The counters to which it applies `operation`.
    pub(super) fn keys_under(&self, operation: leasehold_limit::Operation) -> impl Iterator<Item = Key> {
        self.acquire_demands()
            .filter(move |(_, spec)| spec.limit.operation() == operation)
            .map(|(demand, _)| demand.key)
    }

    /// The counters that it refunds or resets.
    pub(super) fn credited_keys(&self) -> impl Iterator<Item = Key> {
        let reset =
            if let Self::Exact { what: RequestKind::Reset(keys), .. } = self { &keys[..] } else { &[] };
        self.keys_under(leasehold_limit::Operation::Refund).chain(reset.iter().copied())
    }

    /// The counters that it checks under rules that fail open.
    pub(super) fn keys_charged_if_late(&self) -> impl Iterator<Item = Key> {
        self.acquire_demands()
            .filter(|(demand, LimitSpec { limit, .. })| {
                limit.when_late() == WhenLate::Charge
                    && !limit.operation().is_report_or_refund()
                    && !demand.ask.is_peek()
            })
            .map(|(demand, _)| demand.key)
    }

    /// Whether `decisions` leave one of its reports or refunds undecided, which a node then keeps retrying.
    pub(super) fn has_unconfirmed_usage(&self, decisions: &[Decision]) -> bool {
        self.acquire_demands().enumerate().any(|(index, (_, spec))| {
            spec.limit.operation().is_report_or_refund()
                && decisions.get(index).is_none_or(|decision| *decision == Decision::NOT_EVALUATED)
        })
    }

    pub(super) const fn is_rollback(&self) -> bool {
        matches!(self, Self::Exact { what: RequestKind::Refund(_), .. })
    }

    /// Whether it is a check that fails closed. The engine cancels late reservations.
    pub(super) fn rolls_back_if_late(&self) -> bool {
        let Self::Exact { limits, what: RequestKind::Acquire(_) } = self else { return false };
        let limits = limits.iter().map(|limit| &limit.spec.limit);
        !limits.clone().any(|limit| limit.operation().is_quota_operation())
            && WhenLate::of(limits, Duration::ZERO) == WhenLate::RollBack
    }

    /// The rollback of a check that was admitted too late.
    pub(super) fn rollback(&self, acquired: &Acquired) -> Option<Self> {
        let charges = self.acquire_demands().zip(&acquired.decisions).filter(|((_, spec), decision)| {
            acquired.admitted && decision.granted > 0 && !spec.limit.operation().is_unconditional()
        });
        let items = charges.map(|((demand, _), decision)| RefundItem {
            key: demand.key,
            cost: decision.granted,
            charged_at: acquired.at,
        });
        Self::checked(Vec::new(), RequestKind::Refund(items.collect()))
    }

    /// The demands of an acquire, each with its limit. Other operations have none.
    fn acquire_demands(&self) -> impl Iterator<Item = (&Demand, &LimitSpec)> {
        let (limits, demands) = match self {
            Self::Exact { limits, what: RequestKind::Acquire(demands) } => (&limits[..], &demands[..]),
            Self::Exact { .. } | Self::Lease { .. } => (&[][..], &[][..]),
        };
        demands.iter().filter_map(move |demand| Some((demand, &limit_of(demand, limits)?.spec)))
    }

    fn checked(limits: Vec<RequestedLimit>, what: RequestKind) -> Option<Self> {
        let item_count = item_count(&what);
        let has_limit = |demand: &Demand| limit_of(demand, &limits).is_some();
        let is_valid = (1..=ITEMS_MAX).contains(&item_count)
            && limits.len() <= ITEMS_MAX
            && demands(&what).iter().all(has_limit);
        is_valid.then_some(Self::Exact { limits, what })
    }
}

fn limit_of<'a>(demand: &Demand, limits: &'a [RequestedLimit]) -> Option<&'a RequestedLimit> {
    limits.get(usize::try_from(demand.limit).ok()?)
}

fn demands(what: &RequestKind) -> &[Demand] {
    match what {
        RequestKind::Acquire(demands) | RequestKind::Preview(demands) => demands,
        RequestKind::Lease(_) | RequestKind::Refund(_) | RequestKind::Reset(_) | RequestKind::Later => &[],
    }
}

fn item_count(what: &RequestKind) -> usize {
    match what {
        RequestKind::Acquire(demands) | RequestKind::Preview(demands) => demands.len(),
        RequestKind::Refund(items) => items.len(),
        RequestKind::Reset(keys) => keys.len(),
        // One report of spent and returned tokens for each lease that the holder has.
        RequestKind::Lease(lease) => lease.usage.len(),
        RequestKind::Later => 0,
    }
}

/// Makes one message.
#[derive(Debug, Default)]
pub(super) struct Packer {
    limits: Vec<RequestedLimit>,
    asks: Vec<BatchedRequest>,
    bytes: usize,
}

impl Packer {
    pub(super) fn with_capacity(asks: usize) -> Self {
        Self { asks: Vec::with_capacity(asks), ..Self::default() }
    }

    /// Adds a request, whose response will echo `tag`. Returns `false` if the message is full.
    pub(super) fn add(
        &mut self,
        tag: u64,
        id: RequestId,
        operation: &Operation,
        trace: Option<TraceContext>,
        budget: Nanos,
    ) -> bool {
        let (limits, items) = match operation {
            Operation::Lease { ask, .. } => (1, ask.usage.len()),
            Operation::Exact { limits, what } => (limits.len(), item_count(what)),
        };
        let bytes = ASK_BYTES + limits * LIMIT_BYTES + items * ITEM_BYTES;
        let full = self.asks.len() >= BATCH_REQUESTS_MAX
            || self.limits.len() + limits > BATCH_REQUESTS_MAX
            || self.bytes + bytes > MESSAGE_BYTES;
        if full && !self.asks.is_empty() {
            return false;
        }
        self.bytes += bytes;
        let what = match operation {
            Operation::Lease { limit, ask } => {
                RequestKind::Lease(RequestedLease::new(ask, limit_index(&mut self.limits, limit)))
            }
            Operation::Exact { limits, what } => {
                let mut what = what.clone();
                if let RequestKind::Acquire(demands) | RequestKind::Preview(demands) = &mut what {
                    for demand in demands {
                        let limit =
                            limit_of(demand, limits).expect("an operation's limit indexes were checked");
                        demand.limit = limit_index(&mut self.limits, limit);
                    }
                }
                what
            }
        };
        self.asks.push(BatchedRequest { tag, id, budget: Some(budget), trace, what });
        true
    }

    pub(super) fn finish(self) -> RequestBatch {
        RequestBatch { limits: self.limits, asks: self.asks, settled: Vec::new() }
    }
}
