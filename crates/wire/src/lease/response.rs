//! A node's responses to a sidecar's requests.

use leasehold_lease::LeaseReply;
use leasehold_shard::{Acquired, Refusal};

use crate::part::{PartError, Problem};
use crate::proto::leasehold::v1 as proto;
use crate::reply;
use proto::lease_answer::Answer as Proto;

/// The response to one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The number that the sidecar gave the request, to match this response with it.
    pub tag: u64,
    /// The result.
    pub outcome: Outcome,
}

/// The result of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The result of a lease request.
    Leased {
        /// The grant, or the reason that there is none.
        leased: LeaseReply,
        /// The holder gets one of this many parts of the fallback share of [`LeaseReply::slot`]. At least 1.
        slot_parts: u32,
    },
    /// The result of an acquire or a preview.
    Acquired(Acquired),
    /// The tokens refunded for each item.
    Refunded(Vec<u64>),
    /// The number of counters that a reset cleared.
    Reset(u32),
    /// The owner refuses it.
    Refused(Refusal),
    /// No owner decided the request.
    Unanswered(UndecidedReason),
}

/// Why no owner decided a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UndecidedReason {
    /// No owner was reachable, or the outcome is unknown.
    #[error("no owner was reachable, or the outcome is unknown")]
    Unreachable,
    /// The node is overloaded, and nothing was charged.
    #[error("too much is going on")]
    Overloaded,
}

impl From<Answer> for proto::LeaseAnswer {
    fn from(Answer { tag, outcome }: Answer) -> Self {
        let answer = match outcome {
            Outcome::Leased { leased, slot_parts } => {
                Proto::Granted(proto::Granted { slot_parts, ..reply::leased_to_proto(&leased) })
            }
            Outcome::Acquired(acquired) => Proto::Decided(reply::acquired_to_proto(&acquired)),
            Outcome::Refunded(units) => Proto::Refunded(proto::RefundedUnits { units }),
            Outcome::Reset(cleared) => Proto::Reset(cleared),
            Outcome::Refused(refusal) => Proto::Refused(reply::refusal_to_proto(refusal)),
            Outcome::Unanswered(reason) => Proto::Unanswered(match reason {
                UndecidedReason::Unreachable => proto::Unanswered::Unreachable.into(),
                UndecidedReason::Overloaded => proto::Unanswered::Overloaded.into(),
            }),
        };
        Self { tag, answer: Some(answer) }
    }
}

impl TryFrom<proto::LeaseAnswer> for Answer {
    type Error = PartError;

    fn try_from(proto: proto::LeaseAnswer) -> Result<Self, PartError> {
        let outcome = match proto.answer {
            // A kind from a later version, so the outcome is unknown here.
            None => Outcome::Unanswered(UndecidedReason::Unreachable),
            Some(Proto::Granted(granted)) => granted_from_proto(&granted)?,
            Some(Proto::Decided(decided)) => Outcome::Acquired(reply::acquired_from_proto(decided)),
            Some(Proto::Refunded(refunded)) => Outcome::Refunded(refunded.units),
            Some(Proto::Reset(cleared)) => Outcome::Reset(cleared),
            // A refusal from a later version is also treated as an unknown outcome.
            Some(Proto::Refused(refused)) => reply::refusal_from_proto(&refused)
                .map_or(Outcome::Unanswered(UndecidedReason::Unreachable), Outcome::Refused),
            Some(Proto::Unanswered(number)) => Outcome::Unanswered(match number.try_into() {
                Ok(proto::Unanswered::Overloaded) => UndecidedReason::Overloaded,
                // A later version may add more specific reasons.
                Ok(proto::Unanswered::Unspecified | proto::Unanswered::Unreachable) | Err(_) => {
                    UndecidedReason::Unreachable
                }
            }),
        };
        Ok(Self { tag: proto.tag, outcome })
    }
}

/// Validates a grant. A [`PartError`] names the invalid field of the message.
fn granted_from_proto(proto: &proto::Granted) -> Result<Outcome, PartError> {
    if proto.lease.is_none() && proto.granted > 0 {
        return Err(PartError::absent("granted.lease"));
    }
    let leased = reply::leased_from_proto(proto).ok_or_else(|| PartError {
        path: "granted.slot".to_owned(),
        problem: Problem::TooLarge { max: u64::from(u16::MAX) },
    })?;
    Ok(Outcome::Leased { leased, slot_parts: proto.slot_parts.max(1) })
}
