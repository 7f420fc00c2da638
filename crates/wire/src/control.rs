//! Encodes the control group's commands, replies and snapshots.
//!
//! Invariant: decoding never panics, whatever the bytes, and allocates in proportion to them. Whether a command may be
//! carried out is decided by `Control::apply`, and whether a snapshot contradicts itself by `Control::restore`.

mod command;
mod record;
mod refill;
mod reply;
mod snapshot;

use bytes::{Buf, Bytes};
use leasehold_control::refill::Change;
use leasehold_control::{Command, Reply};
use leasehold_model::Stamp;
use prost::{DecodeError, Message as _};

use crate::part::{PartError, required};
use crate::proto::leasehold::storage::v1 as storage;

pub use snapshot::{SnapshotError, decode_snapshot, decode_state, encode_snapshot, encode_state};

pub(crate) use command::{from_proto as command_from_proto, to_proto as command_to_proto};
pub(crate) use record::{cluster_from_proto, cluster_to_proto, node_from_proto, node_to_proto};

/// A control group command or reply cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ControlError {
    /// The protobuf encoding is malformed.
    #[error("not a message of the control group: {0}")]
    Malformed(#[from] DecodeError),
    /// An invalid field.
    #[error("{0}")]
    Part(#[from] PartError),
}

/// What an entry of the control group's log holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogEntry {
    /// A command, which any node may request.
    Command(Command),
    /// A reassignment of regions' refill, which only the leader proposes.
    Refill(Change),
}

/// Encodes an entry that changes who may use a region's refill rate, its `phase`: that region, the others or nobody.
#[must_use]
pub fn encode_refill_change(at: Stamp, change: Change) -> Bytes {
    let refill = Some(refill::to_proto(change.region, change.phase));
    let refill_change = Some(storage::RefillChange { version: change.version, refill });
    storage::ControlEntry { at: Some(at.0), command: None, refill_change }.encode_to_vec().into()
}

/// Decodes the entry, of either kind.
///
/// # Errors
/// [`ControlError`] if the bytes are malformed or a field is invalid.
pub fn decode_log_entry(from: impl Buf) -> Result<(Stamp, LogEntry), ControlError> {
    let proto = storage::ControlEntry::decode(from)?;
    let at = Stamp(required(proto.at, "at")?);
    let Some(change) = proto.refill_change else {
        return Ok((at, LogEntry::Command(command_from_proto(required(proto.command, "command")?)?)));
    };
    let (region, phase) = refill::from_proto(required(change.refill, "refill")?)?;
    Ok((at, LogEntry::Refill(Change { version: change.version, region, phase })))
}

/// Encodes a log entry: a command with its leader's timestamp.
#[must_use]
pub fn encode_command(at: Stamp, command: &Command) -> Bytes {
    storage::ControlEntry { at: Some(at.0), command: Some(command_to_proto(command)), refill_change: None }
        .encode_to_vec()
        .into()
}

/// Decodes the entry with a command.
///
/// # Errors
/// [`ControlError`] if the bytes are malformed or a field is invalid.
pub fn decode_command(from: impl Buf) -> Result<(Stamp, Command), ControlError> {
    match decode_log_entry(from)? {
        (at, LogEntry::Command(command)) => Ok((at, command)),
        (_, LogEntry::Refill(_)) => Ok(required(None, "command")?),
    }
}

/// Encodes a reply.
#[must_use]
pub fn encode_reply(reply: Reply) -> Bytes {
    reply::to_proto(reply).encode_to_vec().into()
}

/// Decodes the reply.
///
/// # Errors
/// [`ControlError`] if the bytes are malformed or a field is invalid.
pub fn decode_reply(from: impl Buf) -> Result<Reply, ControlError> {
    Ok(reply::from_proto(&storage::ControlReply::decode(from)?)?)
}

#[cfg(test)]
mod tests;
