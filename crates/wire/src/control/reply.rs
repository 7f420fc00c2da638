//! Converts the control group's replies to and from protobuf.
//!
//! Decoding rejects an invalid field with a [`PartError`], which has the path to that field.

use leasehold_control::{Refusal, Reply};
use leasehold_model::{Epoch, NodeId, RulesVersion};

use crate::part::{PartError, required};
use crate::proto::leasehold::storage::v1 as storage;
use storage::ControlRefusal as Code;
use storage::control_reply::Reply as Proto;

pub(super) fn to_proto(reply: Reply) -> storage::ControlReply {
    let reply = match reply {
        Reply::Done => Proto::Done(true),
        Reply::Rules(version) => Proto::Rules(version.0),
        Reply::Map(epoch) => Proto::Map(epoch.0),
        Reply::Refused(refusal) => Proto::Refused(refusal_to_proto(refusal)),
    };
    storage::ControlReply { reply: Some(reply) }
}

pub(super) fn from_proto(proto: &storage::ControlReply) -> Result<Reply, PartError> {
    Ok(match required(proto.reply, "reply")? {
        Proto::Done(_) => Reply::Done,
        Proto::Rules(version) => Reply::Rules(RulesVersion(version)),
        Proto::Map(epoch) => Reply::Map(Epoch(epoch)),
        Proto::Refused(refused) => Reply::Refused(refusal_from_proto(refused)?),
    })
}

fn refusal_to_proto(refusal: Refusal) -> storage::ControlRefused {
    let (refusal, number) = match refusal {
        // The cluster has already been created, or not yet.
        Refusal::Exists => (Code::Exists, 0),
        Refusal::NotCreated => (Code::NotCreated, 0),
        Refusal::NoSuchNode(node) => (Code::NoSuchNode, node.0),
        // The node was declared dead.
        Refusal::Replaced(node) => (Code::Replaced, node.0),
        Refusal::NameTaken(node) => (Code::NameTaken, node.0),
        // The node still holds replicas.
        Refusal::StillHolds(node) => (Code::StillHolds, node.0),
        Refusal::RulesConflict(version) => (Code::RulesConflict, version.0),
        Refusal::MapConflict(epoch) => (Code::MapConflict, epoch.0),
        // Feature levels, in order: a member lacks the requested one, the cluster's is already higher, a
        // registering node lacks the cluster's, and the command needs a higher one.
        Refusal::MemberBehind(node) => (Code::MemberBehind, node.0),
        Refusal::LevelHigher(level) => (Code::LevelHigher, u64::from(level)),
        Refusal::OtherLevel(level) => (Code::OtherLevel, u64::from(level)),
        Refusal::NeedsLevel(level) => (Code::NeedsLevel, u64::from(level)),
        // The bound on nodes or domains is reached.
        Refusal::TooMany(max) => (Code::TooMany, u64::try_from(max).unwrap_or(u64::MAX)),
    };
    storage::ControlRefused { refusal: refusal.into(), number }
}

fn refusal_from_proto(proto: storage::ControlRefused) -> Result<Refusal, PartError> {
    let number = proto.number;
    Ok(match proto.refusal() {
        Code::Unspecified => return Err(PartError::unknown("refused.refusal", proto.refusal)),
        Code::Exists => Refusal::Exists,
        Code::NotCreated => Refusal::NotCreated,
        Code::NoSuchNode => Refusal::NoSuchNode(NodeId(number)),
        Code::Replaced => Refusal::Replaced(NodeId(number)),
        Code::NameTaken => Refusal::NameTaken(NodeId(number)),
        Code::StillHolds => Refusal::StillHolds(NodeId(number)),
        Code::RulesConflict => Refusal::RulesConflict(RulesVersion(number)),
        Code::MapConflict => Refusal::MapConflict(Epoch(number)),
        Code::MemberBehind => Refusal::MemberBehind(NodeId(number)),
        Code::LevelHigher => Refusal::LevelHigher(level(number)),
        Code::OtherLevel => Refusal::OtherLevel(level(number)),
        Code::NeedsLevel => Refusal::NeedsLevel(level(number)),
        Code::TooMany => Refusal::TooMany(usize::try_from(number).unwrap_or(usize::MAX)),
    })
}

/// Saturates, because no real level is that large.
fn level(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}
