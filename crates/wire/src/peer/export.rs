//! Fetches a group's state from its leader in chunks, for a backup. One such download is an *export*.

use bytes::{Buf, Bytes};
use leasehold_model::NodeId;
use prost::Message as _;

use super::{Payload, PeerError};
use crate::proto::leasehold::peer::v1 as proto;

/// Requests one chunk. The call's header names the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExportRequest {
    /// The export to continue, or `None` to start one.
    pub export: Option<u64>,
    /// Where the chunk begins.
    pub offset: u64,
}

/// One chunk of the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportChunk {
    /// The export's id.
    pub export: u64,
    /// The exporting node, which must also serve the following chunks.
    pub node: NodeId,
    /// The last entry that is in the state.
    pub applied: Option<u64>,
    /// Bytes of the whole state.
    pub bytes: u64,
    /// The chunk's bytes.
    pub piece: Bytes,
}

impl ExportRequest {
    /// Encodes the message.
    #[must_use]
    pub fn encode(self) -> Bytes {
        proto::ExportRequest { export: self.export, offset: self.offset }.encode_to_vec().into()
    }

    /// Decodes the request.
    ///
    /// # Errors
    /// [`PeerError`] if the bytes are malformed or a field is invalid.
    pub fn decode(from: impl Buf) -> Result<Self, PeerError> {
        let proto::ExportRequest { export, offset } = proto::ExportRequest::decode(from)?;
        Ok(Self { export, offset })
    }
}

impl Payload for ExportChunk {
    fn encode(&self) -> Bytes {
        let Self { export, node, applied, bytes, ref piece } = *self;
        let piece = piece.clone();
        proto::ExportReply { export, node: node.0, applied, bytes, piece }.encode_to_vec().into()
    }

    fn decode(from: Bytes) -> Result<Self, PeerError> {
        let proto::ExportReply { export, node, applied, bytes, piece } = proto::ExportReply::decode(from)?;
        Ok(Self { export, node: NodeId(node), applied, bytes, piece })
    }
}
