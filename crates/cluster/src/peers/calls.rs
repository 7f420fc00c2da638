//! The kinds of calls that nodes make to each other beside Raft's own. Their messages are in `wire::peer`.

use leasehold_consensus::transport::Kind;
use leasehold_model::NodeId;
use leasehold_router::AttemptError;
use leasehold_wire::peer::LeaderResponse;

/// Discovery: queries a seed's bootstrap state. Open to non-members.
pub(crate) const DISCOVER: Kind = Kind::app(1);
/// Offers a bootstrap record to an initial member. Open to non-members.
pub(crate) const BOOTSTRAP: Kind = Kind::app(2);
/// Reserves the receiver for a cluster that the sender is about to bootstrap. Open to non-members.
pub(crate) const RESERVE_FOR_BOOTSTRAP: Kind = Kind::app(40);
/// How long the receiver's stalls and disk syncs take: nanoseconds, as a little-endian `u64`.
pub(crate) const DELAY: Kind = Kind::app(41);
/// A member tells a seed to join its cluster rather than bootstrap one. The payload is its discovery request. Open to
/// non-members.
pub(crate) const INVITE: Kind = Kind::app(42);
/// A join request. Open to non-members.
pub(crate) const JOIN: Kind = Kind::app(3);
/// A command for the control group.
pub(crate) const COMMAND: Kind = Kind::app(4);
/// Commands for a shard that the receiver leads.
pub(crate) const SHARD_COMMANDS: Kind = Kind::app(5);
/// Evaluates an acquire without charging it.
pub(crate) const PREVIEW: Kind = Kind::app(6);
/// The status of the receiver's replicas.
pub(crate) const STATUS: Kind = Kind::app(7);
/// A change of a group's members or leader, by its leader.
pub(crate) const CHANGE: Kind = Kind::app(8);
/// Closes the standing lease of a shard that the receiver leads. An older node refuses it.
pub(crate) const CLOSE_STANDING_LEASE: Kind = Kind::app(43);
/// Notices for the lease holders at the receiver.
pub(crate) const NOTICES: Kind = Kind::app(24);
/// Renews the sender's refill lease at the control leader.
pub(crate) const REFILL: Kind = Kind::app(25);
/// Usage from another region, for a shard that the receiver leads.
pub(crate) const REPLICATE: Kind = Kind::app(26);
/// The outstanding leases of the shards that the receiver leads.
pub(crate) const LEASES: Kind = Kind::app(9);
/// The names of the sidecars connected to the receiver.
pub(crate) const EDGE_NAMES: Kind = Kind::app(10);
/// The receiver's statistics, for the status page.
pub(crate) const STATS: Kind = Kind::app(16);
/// A piece of the state of a group that the receiver leads.
pub(crate) const EXPORT: Kind = Kind::app(12);
/// The receiver's wall time.
pub(crate) const CLOCK: Kind = Kind::app(13);
/// Looks up a request id in the reply caches of the shards that the receiver leads.
pub(crate) const REPLY_LOOKUP: Kind = Kind::app(17);
/// A change of rules that the control group's leader makes for the sender.
pub(crate) const RULES_EDIT: Kind = Kind::app(44);
/// The receiver's most frequently checked keys.
pub(crate) const TOP_KEYS: Kind = Kind::app(11);

/// Converts the outcome of a leader-only call into its reply. `hint` is the leader, if another is known.
pub(crate) fn leader_response<T>(
    outcome: Result<T, AttemptError>,
    hint: Option<NodeId>,
) -> LeaderResponse<T> {
    match outcome {
        Ok(reply) => LeaderResponse::Reply(reply),
        Err(AttemptError::NotLeader) => LeaderResponse::NotLeader { hint },
        Err(AttemptError::Overloaded) => LeaderResponse::Overloaded,
        Err(AttemptError::Unknown) => LeaderResponse::Unknown { hint },
    }
}
