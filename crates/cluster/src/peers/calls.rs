//! The kinds of calls that nodes make to each other beside Raft's own. Their messages are in `wire::peer`.

use leasehold_consensus::transport::Kind;
use leasehold_model::NodeId;
use leasehold_router::AttemptError;
use leasehold_wire::peer::Answered;

/// A node without a cluster asks a seed what it knows. Open to strangers.
pub(crate) const FORM: Kind = Kind::app(1);
/// A founding is offered to a founder. Open to strangers.
pub(crate) const FOUND: Kind = Kind::app(2);
/// A node that is about to bootstrap a cluster reserves the receiver for it. Open to strangers.
pub(crate) const RESERVE: Kind = Kind::app(40);
/// How long the receiver's stalls and disk syncs take: nanoseconds, as a little-endian `u64`.
pub(crate) const DELAY: Kind = Kind::app(41);
/// A node asks to join. Open to strangers.
pub(crate) const JOIN: Kind = Kind::app(3);
/// A command for the control group.
pub(crate) const COMMAND: Kind = Kind::app(4);
/// Commands for a shard that the receiver leads.
pub(crate) const ASK: Kind = Kind::app(5);
/// What an acquire would be answered.
pub(crate) const PREVIEW: Kind = Kind::app(6);
/// How the receiver's replicas stand.
pub(crate) const STATUS: Kind = Kind::app(7);
/// A change of a group's members or leader, by its leader.
pub(crate) const CHANGE: Kind = Kind::app(8);
/// Notices for the lease holders at the receiver.
pub(crate) const NOTICES: Kind = Kind::app(24);
/// The control leader confirms who has each region's refill.
pub(crate) const REFILL: Kind = Kind::app(25);
/// Usage from another region, for a shard that the receiver leads.
pub(crate) const REPLICATE: Kind = Kind::app(26);
/// What is out on leases of the shards that the receiver leads.
pub(crate) const LEASES: Kind = Kind::app(9);
/// Who edges are that are connected to the receiver.
pub(crate) const EDGE_NAMES: Kind = Kind::app(10);
/// What the receiver counts, for an operators' page.
pub(crate) const FIGURES: Kind = Kind::app(16);
/// A piece of the state of a group that the receiver leads.
pub(crate) const EXPORT: Kind = Kind::app(12);
/// What time it is at the receiver.
pub(crate) const CLOCK: Kind = Kind::app(13);
/// What became of a request, as the shards remember that the receiver leads.
pub(crate) const RECALL: Kind = Kind::app(17);
/// Which keys the receiver is asked for most often.
pub(crate) const TOP_KEYS: Kind = Kind::app(11);

/// The outcome of a call that only a leader can answer, as the caller is told. `hint` is the leader, if another is known.
pub(crate) fn answered<T>(outcome: Result<T, AttemptError>, hint: Option<NodeId>) -> Answered<T> {
    match outcome {
        Ok(reply) => Answered::Reply(reply),
        Err(AttemptError::NotLeader) => Answered::NotLeader { hint },
        Err(AttemptError::Overloaded) => Answered::Overloaded,
        Err(AttemptError::Unknown) => Answered::Unknown { hint },
    }
}
