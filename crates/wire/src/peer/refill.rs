//! The message by which a node confirms with the control leader that its view of the regions'
//! refill leases is current.

use bytes::{Buf, Bytes};
use prost::Message as _;

use super::PeerError;
use crate::proto::leasehold::peer::v1 as proto;

/// Request and reply: the [version](leasehold_control::refill::Refills::version) that the sender has applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RefillVersion(pub u64);

impl RefillVersion {
    /// Encodes the message.
    #[must_use]
    pub fn encode(self) -> Bytes {
        proto::RefillVersion { version: self.0 }.encode_to_vec().into()
    }

    /// Decodes the message.
    ///
    /// # Errors
    /// [`PeerError`] if the bytes are malformed or a field is invalid.
    pub fn decode(from: impl Buf) -> Result<Self, PeerError> {
        Ok(Self(proto::RefillVersion::decode(from)?.version))
    }
}
