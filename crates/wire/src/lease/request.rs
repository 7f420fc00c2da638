//! A sidecar's requests (*asks* in the protocol): for leases, and for operations that only a counter's owner can decide.
//!
//! Decoding rejects an invalid field with a [`PartError`], which has the path to that field.

use std::collections::BTreeMap;

use leasehold_lease::{EdgeId, FallbackSlotRequest, LeaseId, LeaseRequest, MilliRate, Usage};
use leasehold_limit::TokenRequest;
use leasehold_limit::rules::Scope;
use leasehold_model::{Key, Nanos, RequestId, RulesVersion, Stamp, TenantId, TraceContext};
use leasehold_shard::{Demand, LimitSpec, RefundItem, Settled};

use super::{BATCH_REQUESTS_MAX, ITEMS_MAX, LeaseProtoError, USAGE_MAX, check_length, limit_from_proto};
use crate::limit::options;
use crate::part::{PartError, Problem, convert_each};
use crate::proto::leasehold::v1 as proto;
use crate::trace;
use proto::ask::Ask as Proto;

/// A batch of requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestBatch {
    /// The limits that the requests refer to.
    pub limits: Vec<RequestedLimit>,
    /// The requests. Each limit index in them is valid for `limits`.
    pub asks: Vec<BatchedRequest>,
    /// For each session, the sequence number below which nothing will be retried.
    pub settled: Vec<Settled>,
}

/// A limit that requests refer to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestedLimit {
    /// The limit.
    pub spec: LimitSpec,
    /// Whether it is global or per region.
    pub scope: Scope,
}

/// One request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchedRequest {
    /// Matches the response to the request. Unique among a stream's in-flight requests.
    pub tag: u64,
    /// The idempotency key, which a retry repeats.
    pub id: RequestId,
    /// The timeout. `None`: the node's maximum.
    pub budget: Option<Nanos>,
    /// The trace context of the client's request, if that is traced.
    pub trace: Option<TraceContext>,
    /// The operation.
    pub what: RequestKind,
}

/// The operation of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// Lease tokens.
    Lease(RequestedLease),
    /// Charge all counters or none.
    Acquire(Vec<Demand>),
    /// Evaluate an acquire without charging it.
    Preview(Vec<Demand>),
    /// Refund earlier charges.
    Refund(Vec<RefundItem>),
    /// Reset counters.
    Reset(Vec<Key>),
    /// Something that a later version added: refused as malformed.
    Later,
}

/// A lease request without the holder's id, which the stream's hello carries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestedLease {
    /// The counter.
    pub key: Key,
    /// Position in [`RequestBatch::limits`].
    pub limit: u32,
    /// Tokens that requests are waiting for.
    pub need: u64,
    /// `need` plus the tokens to lease.
    pub want: u64,
    /// The holder's demand, for fair shares when tokens are scarce.
    pub rate: MilliRate,
    /// How long the lease should last.
    pub lifetime: Nanos,
    /// Usage reports on the holder's existing leases.
    pub usage: Vec<Usage>,
    /// The fallback slot to request or release.
    pub slot: FallbackSlotRequest,
}

impl RequestedLease {
    /// `limit` is the limit's index in the batch.
    #[must_use]
    pub fn new(ask: &LeaseRequest, limit: u32) -> Self {
        let LeaseRequest { edge: _, key, need, want, rate, lifetime, usage, slot } = ask;
        Self {
            key: *key,
            limit,
            need: *need,
            want: *want,
            rate: *rate,
            lifetime: *lifetime,
            usage: usage.clone(),
            slot: *slot,
        }
    }

    /// Adds the holder's id.
    #[must_use]
    pub fn by(self, edge: EdgeId) -> LeaseRequest {
        let Self { key, limit: _, need, want, rate, lifetime, usage, slot } = self;
        LeaseRequest { edge, key, need, want, rate, lifetime, usage, slot }
    }
}

impl From<RequestBatch> for proto::Asks {
    fn from(asks: RequestBatch) -> Self {
        let mut sessions = Sessions::default();
        let list = asks.asks.into_iter().map(|ask| ask_to_proto(ask, &asks.limits, &mut sessions)).collect();
        for Settled { session, below } in asks.settled {
            let at = sessions.index_of(session);
            sessions.list[at].settled_below = below;
        }
        let limits = asks.limits.iter().map(proto::AskedLimit::from).collect();
        Self { limits, sessions: sessions.list, asks: list }
    }
}

impl TryFrom<proto::Asks> for RequestBatch {
    type Error = LeaseProtoError;

    fn try_from(proto: proto::Asks) -> Result<Self, LeaseProtoError> {
        check_length(&proto.limits, BATCH_REQUESTS_MAX, "asks.limits")?;
        check_length(&proto.sessions, BATCH_REQUESTS_MAX, "asks.sessions")?;
        check_length(&proto.asks, BATCH_REQUESTS_MAX, "asks.asks")?;
        let limits: Vec<_> = (0..)
            .zip(&proto.limits)
            .map(|(index, limit)| requested_limit(index, limit))
            .collect::<Result<_, _>>()?;
        let limit_count = limits.len();
        let sessions: Vec<u128> = proto.sessions.iter().map(session).collect();
        let asks = convert_each(proto.asks, "asks.asks", |ask| ask_from_proto(ask, &sessions, limit_count))?;
        let reported = proto.sessions.iter().filter(|proto| proto.settled_below > 0);
        let settled = reported.map(|proto| Settled { session: session(proto), below: proto.settled_below });
        Ok(Self { limits, asks, settled: settled.collect() })
    }
}

/// The sessions of a message, each once.
#[derive(Default)]
struct Sessions {
    list: Vec<proto::Session>,
    indices: BTreeMap<u128, usize>,
}

impl Sessions {
    fn index_of(&mut self, session: u128) -> usize {
        *self.indices.entry(session).or_insert_with(|| {
            let Key { high, low } = Key::from_u128(session);
            self.list.push(proto::Session { high, low, settled_below: 0 });
            self.list.len() - 1
        })
    }
}

fn session(proto: &proto::Session) -> u128 {
    Key { high: proto.high, low: proto.low }.to_u128()
}

impl From<&RequestedLimit> for proto::AskedLimit {
    fn from(RequestedLimit { spec, scope }: &RequestedLimit) -> Self {
        Self {
            tenant: spec.tenant.0,
            rules_version: spec.version.0,
            // When that version of the rules took effect.
            since: spec.since.0,
            limit: Some((&spec.limit).into()),
            options: options::to_proto(&spec.limit),
            regional: match scope {
                Scope::Global => false,
                Scope::Region => true,
            },
        }
    }
}

fn requested_limit(index: usize, proto: &proto::AskedLimit) -> Result<RequestedLimit, LeaseProtoError> {
    let limit = limit_from_proto(index, proto.limit.as_ref())?;
    let limit = options::apply_to_limit(limit, proto.options)
        .map_err(|error| LeaseProtoError::Limit { index, error })?;
    let (tenant, version) = (TenantId(proto.tenant), RulesVersion(proto.rules_version));
    let scope = if proto.regional { Scope::Region } else { Scope::Global };
    Ok(RequestedLimit { spec: LimitSpec { tenant, version, since: Stamp(proto.since), limit }, scope })
}

fn ask_to_proto(
    BatchedRequest { tag, id, budget, trace, what }: BatchedRequest,
    limits: &[RequestedLimit],
    sessions: &mut Sessions,
) -> proto::Ask {
    let exact =
        |demands: &[Demand]| proto::ExactDemands { demands: demands.iter().map(demand_to_proto).collect() };
    // A node that ignored such a limit's options, such as its operation or lockout, would count wrongly.
    let needs_options = |demand: &Demand| {
        let limit = usize::try_from(demand.limit).ok().and_then(|index| limits.get(index));
        limit.is_some_and(|limit| limit.spec.limit.needs_options())
    };
    let ask = match what {
        RequestKind::Lease(lease) => Some(Proto::Lease(lease_to_proto(&lease))),
        RequestKind::Acquire(demands) if demands.iter().any(needs_options) => {
            Some(Proto::AcquireWithOptions(exact(&demands)))
        }
        RequestKind::Acquire(demands) => Some(Proto::Acquire(exact(&demands))),
        RequestKind::Preview(demands) => Some(Proto::Preview(exact(&demands))),
        RequestKind::Refund(items) => {
            let items = items.iter().map(item_to_proto).collect();
            Some(Proto::Refund(proto::RefundedCharges { items }))
        }
        RequestKind::Reset(keys) => Some(Proto::Reset(proto::CounterKeys {
            key_high: keys.iter().map(|key| key.high).collect(),
            key_low: keys.iter().map(|key| key.low).collect(),
        })),
        RequestKind::Later => None,
    };
    proto::Ask {
        tag,
        session: u32::try_from(sessions.index_of(id.session)).expect("a message has few sessions"),
        seq: id.seq,
        // 0 means no timeout, so an exhausted one is sent as 1 ns.
        budget: budget.map_or(0, |budget| budget.0.max(1)),
        ask,
        trace: trace.map(trace::to_proto),
    }
}

fn ask_from_proto(
    proto: proto::Ask,
    sessions: &[u128],
    limit_count: usize,
) -> Result<BatchedRequest, PartError> {
    let session = element_at(proto.session, sessions, "session")?;
    let what = match proto.ask {
        None => RequestKind::Later,
        Some(Proto::Lease(lease)) => RequestKind::Lease(lease_from_proto(&lease, limit_count)?),
        Some(Proto::Acquire(exact) | Proto::AcquireWithOptions(exact)) => {
            RequestKind::Acquire(demands(&exact.demands, limit_count, "acquire.demands")?)
        }
        Some(Proto::Preview(exact)) => {
            RequestKind::Preview(demands(&exact.demands, limit_count, "preview.demands")?)
        }
        Some(Proto::Refund(refund)) => {
            check_items(&refund.items, "refund.items")?;
            RequestKind::Refund(refund.items.iter().map(item_from_proto).collect())
        }
        Some(Proto::Reset(reset)) => RequestKind::Reset(keys(&reset)?),
    };
    let budget = (proto.budget > 0).then_some(Nanos(proto.budget));
    let trace = proto.trace.as_ref().and_then(trace::from_proto);
    Ok(BatchedRequest { tag: proto.tag, id: RequestId { session, seq: proto.seq }, budget, trace, what })
}

fn lease_to_proto(lease: &RequestedLease) -> proto::LeaseAsk {
    let usage = |usage: &Usage| proto::LeaseUsage {
        lease: usage.lease.0,
        spent: usage.spent_total,
        returned: usage.returned_total,
    };
    // Requests a fallback slot below a bound, or releases it.
    let (slot_below, slot_release) = crate::slot::to_proto(lease.slot);
    proto::LeaseAsk {
        key_high: lease.key.high,
        key_low: lease.key.low,
        limit: lease.limit,
        need: lease.need,
        want: lease.want,
        rate_milli: lease.rate.0,
        lifetime: lease.lifetime.0,
        usage: lease.usage.iter().map(usage).collect(),
        slot_below,
        slot_release,
    }
}

fn lease_from_proto(proto: &proto::LeaseAsk, limit_count: usize) -> Result<RequestedLease, PartError> {
    check_length(&proto.usage, USAGE_MAX, "lease.usage")?;
    let usage = |usage: &proto::LeaseUsage| Usage {
        lease: LeaseId(usage.lease),
        spent_total: usage.spent,
        returned_total: usage.returned,
    };
    Ok(RequestedLease {
        key: Key { high: proto.key_high, low: proto.key_low },
        limit: position(proto.limit, limit_count, "lease.limit")?,
        need: proto.need,
        want: proto.want,
        rate: MilliRate(proto.rate_milli),
        lifetime: Nanos(proto.lifetime),
        usage: proto.usage.iter().map(usage).collect(),
        slot: crate::slot::from_proto(proto.slot_below, proto.slot_release),
    })
}

fn demands(list: &[proto::ExactDemand], limit_count: usize, path: &str) -> Result<Vec<Demand>, PartError> {
    check_items(list, path)?;
    convert_each(list, path, |demand| {
        Ok(Demand {
            key: Key { high: demand.key_high, low: demand.key_low },
            limit: position(demand.limit, limit_count, "limit")?,
            ask: TokenRequest { min: demand.min, max: demand.max },
            shadow: demand.shadow,
        })
    })
}

fn demand_to_proto(demand: &Demand) -> proto::ExactDemand {
    let Demand { key, limit, ask, shadow } = *demand;
    let TokenRequest { min, max } = ask;
    proto::ExactDemand { key_high: key.high, key_low: key.low, limit, min, max, shadow }
}

fn item_to_proto(item: &RefundItem) -> proto::RefundedCharge {
    let RefundItem { key, cost, charged_at } = *item;
    proto::RefundedCharge { key_high: key.high, key_low: key.low, cost, charged_at: charged_at.0 }
}

fn item_from_proto(proto: &proto::RefundedCharge) -> RefundItem {
    RefundItem {
        key: Key { high: proto.key_high, low: proto.key_low },
        cost: proto.cost,
        charged_at: Stamp(proto.charged_at),
    }
}

/// Joins the keys' halves, which arrive in two parallel lists (*columns*) of equal length.
fn keys(proto: &proto::CounterKeys) -> Result<Vec<Key>, PartError> {
    check_items(&proto.key_high, "reset.key_high")?;
    let (found, expected) = (proto.key_low.len(), proto.key_high.len());
    if found != expected {
        let problem = Problem::Columns { found, expected };
        return Err(PartError { path: "reset.key_low".to_owned(), problem });
    }
    Ok(proto.key_high.iter().zip(&proto.key_low).map(|(&high, &low)| Key { high, low }).collect())
}

/// Rejects an empty list, and one longer than [`ITEMS_MAX`].
fn check_items<T>(list: &[T], path: &str) -> Result<(), PartError> {
    if list.is_empty() {
        return Err(PartError { path: path.to_owned(), problem: Problem::Empty });
    }
    check_length(list, ITEMS_MAX, path)
}

/// Rejects an index that is out of range.
fn position(position: u32, length: usize, path: &str) -> Result<u32, PartError> {
    if usize::try_from(position).is_ok_and(|position| position < length) {
        return Ok(position);
    }
    Err(PartError { path: path.to_owned(), problem: Problem::NoPosition { position, length } })
}

/// The element at a checked index.
fn element_at<T: Copy>(at: u32, list: &[T], path: &str) -> Result<T, PartError> {
    let found = usize::try_from(position(at, list.len(), path)?).ok().and_then(|at| list.get(at));
    found.copied().ok_or_else(|| PartError::absent(path))
}
