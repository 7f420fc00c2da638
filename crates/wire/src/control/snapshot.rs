//! The control group's state as bytes, in the envelope that shards' snapshots have too.

use leasehold_control::refill::Refills;
use leasehold_control::{AuditEntry, RulesText, Snapshot};
use leasehold_model::{RulesVersion, Stamp};
use prost::{DecodeError, Message as _};

use super::record::{
    cluster_from_proto, cluster_to_proto, map_from_proto, map_to_proto, move_from_proto, move_to_proto,
    node_from_proto, node_to_proto,
};
use super::refill;
use crate::envelope::{self, EnvelopeError};
use crate::part::{PartError, convert_each, required};
use crate::proto::leasehold::storage::v1 as storage;

/// This version cannot read the snapshot. Fetch another copy; for
/// [`EnvelopeError::Format`] upgrade first.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The envelope is malformed, corrupt or of an unknown format.
    #[error("{0}")]
    Envelope(#[from] EnvelopeError),
    /// The body is malformed.
    #[error("the snapshot's body can't be decoded: {0}")]
    Body(#[from] DecodeError),
    /// An invalid field.
    #[error("{0}")]
    Part(#[from] PartError),
}

/// Encodes a snapshot in which no region's refill is reassigned.
#[must_use]
pub fn encode_snapshot(snapshot: &Snapshot) -> Vec<u8> {
    encode_state(snapshot, &Refills::default())
}

/// Encodes a snapshot and its `refills`, the state of the regions' refill leases.
#[must_use]
pub fn encode_state(snapshot: &Snapshot, refills: &Refills) -> Vec<u8> {
    let rules = snapshot.rules.iter().map(|(domain, rules)| storage::DomainRules {
        domain: domain.to_string(),
        text: rules.text.to_string(),
        version: rules.version.0,
    });
    let audit = snapshot.audit.iter().map(|entry| storage::AuditEntry {
        at: entry.at.0,
        by: entry.by.to_string(),
        what: entry.what.to_string(),
    });
    let body = storage::ControlSnapshot {
        // The latest timestamp applied.
        last: snapshot.last.0,
        cluster: snapshot.cluster.as_ref().map(cluster_to_proto),
        nodes: snapshot.nodes.iter().map(node_to_proto).collect(),
        rules: rules.collect(),
        rules_version: snapshot.rules_version.0,
        rules_since: snapshot.rules_since.0,
        map: Some(map_to_proto(&snapshot.map)),
        moves: snapshot.moves.iter().map(|(shard, moving)| move_to_proto(*shard, moving)).collect(),
        audit: audit.collect(),
        feature_level: snapshot.level,
        refill_version: refills.version,
        // Who has each region's refill: itself, the other regions, or nobody while old leases expire.
        refills: refills.phases.iter().map(|(&region, &phase)| refill::to_proto(region, phase)).collect(),
    };
    envelope::seal(body.encode_to_vec())
}

/// Decodes the snapshot.
///
/// # Errors
/// [`SnapshotError`] if the bytes are malformed or a field is invalid.
pub fn decode_snapshot(bytes: &[u8]) -> Result<Snapshot, SnapshotError> {
    decode_state(bytes).map(|(snapshot, _)| snapshot)
}

/// The same, with its refills.
///
/// # Errors
/// [`SnapshotError`] if the bytes are malformed or a field is invalid.
pub fn decode_state(bytes: &[u8]) -> Result<(Snapshot, Refills), SnapshotError> {
    let body = storage::ControlSnapshot::decode(envelope::open(bytes)?)?;
    let phases = convert_each(body.refills, "refills", refill::from_proto)?;
    let refills = Refills { version: body.refill_version, phases: phases.into_iter().collect() };
    let cluster = body.cluster.as_ref().map(cluster_from_proto).transpose();
    let rules = body.rules.into_iter().map(|rules| {
        let version = RulesVersion(rules.version);
        (rules.domain.into(), RulesText { text: rules.text.into(), version })
    });
    let audit = body.audit.into_iter().map(|entry| AuditEntry {
        at: Stamp(entry.at),
        by: entry.by.into(),
        what: entry.what.into(),
    });
    let snapshot = Snapshot {
        last: Stamp(body.last),
        cluster: cluster.map_err(|error| error.inside_field("cluster"))?,
        nodes: convert_each(body.nodes, "nodes", node_from_proto)?,
        rules: rules.collect(),
        rules_version: RulesVersion(body.rules_version),
        rules_since: Stamp(body.rules_since),
        map: map_from_proto(required(body.map, "map")?),
        moves: convert_each(&body.moves, "moves", move_from_proto)?,
        audit: audit.collect(),
        level: body.feature_level,
    };
    Ok((snapshot, refills))
}
