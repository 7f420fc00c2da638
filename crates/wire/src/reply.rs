//! Converts a shard's replies, for sidecars, peers and snapshots alike.

use leasehold_lease::{LeaseId, LeaseReply};
use leasehold_limit::{Decision, RetryAfter};
use leasehold_model::{Nanos, Stamp, TenantId};
use leasehold_shard::{Acquired, Refusal};

use crate::proto::leasehold::v1 as proto;

pub(crate) fn acquired_to_proto(acquired: &Acquired) -> proto::ExactDecisions {
    proto::ExactDecisions {
        admitted: acquired.admitted,
        at: acquired.at.0,
        decisions: acquired.decisions.iter().map(decision_to_proto).collect(),
    }
}

pub(crate) fn acquired_from_proto(proto: proto::ExactDecisions) -> Acquired {
    Acquired {
        admitted: proto.admitted,
        at: Stamp(proto.at),
        decisions: proto.decisions.into_iter().map(decision_from_proto).collect(),
    }
}

/// `slot_parts` is the number of parts that the share of the fallback `slot` is divided into. It stays 0,
/// because a shard does not know it.
pub(crate) fn leased_to_proto(leased: &LeaseReply) -> proto::Granted {
    use proto::granted::Retry;
    proto::Granted {
        lease: leased.lease.map(|lease| lease.0),
        granted: leased.granted,
        // Tokens that were charged at once for waiting requests, instead of being leased.
        sync: leased.sync,
        lifetime: leased.lifetime.0,
        gate: leased.gate.map(|gate| gate.0),
        retry: leased.retry_after.map(|retry| match retry {
            RetryAfter::In(wait) => Retry::RetryAfter(wait.0),
            RetryAfter::Never => Retry::Never(true),
        }),
        remaining: leased.remaining,
        reset_after: leased.reset_after.0,
        slot: leased.slot.map(u32::from),
        at: leased.at.0,
        slot_parts: 0,
    }
}

/// `None` if the fallback slot is out of range.
pub(crate) fn leased_from_proto(proto: &proto::Granted) -> Option<LeaseReply> {
    use proto::granted::Retry;
    Some(LeaseReply {
        lease: proto.lease.map(LeaseId),
        granted: proto.granted,
        sync: proto.sync,
        lifetime: Nanos(proto.lifetime),
        gate: proto.gate.map(Nanos),
        retry_after: proto.retry.map(|retry| match retry {
            Retry::RetryAfter(wait) => RetryAfter::In(Nanos(wait)),
            Retry::Never(_) => RetryAfter::Never,
        }),
        remaining: proto.remaining,
        reset_after: Nanos(proto.reset_after),
        slot: proto.slot.map(u16::try_from).transpose().ok()?,
        at: Stamp(proto.at),
    })
}

pub(crate) fn refusal_to_proto(refusal: Refusal) -> proto::AskRefused {
    // `KeysFull` and `RepliesFull`: the tenant is at its limit of counters, or of cached replies.
    let (refusal, tenant) = match refusal {
        Refusal::KeysFull(tenant) => (proto::AskRefusal::KeysFull, tenant.0),
        Refusal::RepliesFull(tenant) => (proto::AskRefusal::RepliesFull, tenant.0),
        Refusal::RequestIdReused => (proto::AskRefusal::IdReused, 0),
        Refusal::Malformed => (proto::AskRefusal::Malformed, 0),
    };
    proto::AskRefused { refusal: refusal.into(), tenant }
}

/// `None` for a number that this version doesn't know.
pub(crate) fn refusal_from_proto(proto: &proto::AskRefused) -> Option<Refusal> {
    let tenant = TenantId(proto.tenant);
    Some(match proto.refusal() {
        proto::AskRefusal::Unspecified => return None,
        proto::AskRefusal::KeysFull => Refusal::KeysFull(tenant),
        proto::AskRefusal::RepliesFull => Refusal::RepliesFull(tenant),
        proto::AskRefusal::IdReused => Refusal::RequestIdReused,
        proto::AskRefusal::Malformed => Refusal::Malformed,
    })
}

fn decision_to_proto(decision: &Decision) -> proto::ExactDecision {
    use proto::exact_decision::Retry;
    proto::ExactDecision {
        allowed: decision.allowed,
        granted: decision.granted,
        remaining: decision.remaining,
        retry: decision.retry_after.map(|retry| match retry {
            RetryAfter::In(wait) => Retry::RetryAfter(wait.0),
            RetryAfter::Never => Retry::Never(true),
        }),
        reset_after: decision.reset_after.0,
        next_unit_after: decision.next_unit_after.0,
        wait: decision.wait.map(|wait| wait.0),
    }
}

fn decision_from_proto(proto: proto::ExactDecision) -> Decision {
    use proto::exact_decision::Retry;
    Decision {
        allowed: proto.allowed,
        granted: proto.granted,
        remaining: proto.remaining,
        retry_after: proto.retry.map(|retry| match retry {
            Retry::RetryAfter(wait) => RetryAfter::In(Nanos(wait)),
            Retry::Never(_) => RetryAfter::Never,
        }),
        reset_after: Nanos(proto.reset_after),
        next_unit_after: Nanos(proto.next_unit_after),
        wait: proto.wait.map(Nanos),
    }
}
