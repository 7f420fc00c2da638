//! What a node answers an edge.

use leasehold_lease::Leased;
use leasehold_shard::{Acquired, Refusal};

use crate::part::{PartError, Problem};
use crate::proto::leasehold::v1 as proto;
use crate::reply;
use proto::lease_answer::Answer as Proto;

/// The answer to one ask.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The ask's.
    pub tag: u64,
    /// What became of it.
    pub outcome: Outcome,
}

/// What became of an ask.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Of one for tokens.
    Leased {
        /// What is lent, or why nothing is.
        leased: Leased,
        /// Into how many parts the share of [`Leased::slot`] is divided, the edge having one; at least 1.
        slot_parts: u32,
    },
    /// Of an acquire, or a look at one.
    Acquired(Acquired),
    /// Of a refund: units that came back, an item each.
    Refunded(Vec<u64>),
    /// Of a reset: how many counters held anything.
    Reset(u32),
    /// The owner refuses it.
    Refused(Refusal),
    /// Nobody could answer.
    Unanswered(Unanswered),
}

/// Why nobody could answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unanswered {
    /// Nobody could be reached, or nobody knows what became of it.
    #[error("no owner was reachable, or the outcome is unknown")]
    Unreachable,
    /// Nothing was done.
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
            Outcome::Reset(held) => Proto::Reset(held),
            Outcome::Refused(refusal) => Proto::Refused(reply::refusal_to_proto(refusal)),
            Outcome::Unanswered(unanswered) => Proto::Unanswered(match unanswered {
                Unanswered::Unreachable => proto::Unanswered::Unreachable.into(),
                Unanswered::Overloaded => proto::Unanswered::Overloaded.into(),
            }),
        };
        Self { tag, answer: Some(answer) }
    }
}

impl TryFrom<proto::LeaseAnswer> for Answer {
    type Error = PartError;

    fn try_from(proto: proto::LeaseAnswer) -> Result<Self, PartError> {
        let outcome = match proto.answer {
            // Of a kind that a later version added: what became of the ask isn't understood here.
            None => Outcome::Unanswered(Unanswered::Unreachable),
            Some(Proto::Granted(granted)) => granted_from_proto(&granted)?,
            Some(Proto::Decided(decided)) => Outcome::Acquired(reply::acquired_from_proto(&decided)),
            Some(Proto::Refunded(refunded)) => Outcome::Refunded(refunded.units),
            Some(Proto::Reset(held)) => Outcome::Reset(held),
            // A refusal of a kind that a later version added: it is certain only that the same isn't worth asking again.
            Some(Proto::Refused(refused)) => reply::refusal_from_proto(&refused)
                .map_or(Outcome::Unanswered(Unanswered::Unreachable), Outcome::Refused),
            Some(Proto::Unanswered(number)) => Outcome::Unanswered(match number.try_into() {
                Ok(proto::Unanswered::Overloaded) => Unanswered::Overloaded,
                // A later version may know better why.
                Ok(proto::Unanswered::Unspecified | proto::Unanswered::Unreachable) | Err(_) => {
                    Unanswered::Unreachable
                }
            }),
        };
        Ok(Self { tag: proto.tag, outcome })
    }
}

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
