//! A digest of the rule files that a node watches. It extends the node's statistics
//! (`StatsReply`) with a field, which older nodes skip and never send.

use bytes::Bytes;
use prost::Message;

/// Identifies the contents of a set of rule files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RuleFilesDigest([u8; 16]);

#[derive(Message)]
struct Extension {
    #[prost(bytes = "vec", tag = "100")]
    digest: Vec<u8>,
}

impl RuleFilesDigest {
    /// From a hash of the contents.
    #[must_use]
    pub const fn new(hash: [u8; 16]) -> Self {
        Self(hash)
    }

    /// An encoded reply with this digest added.
    #[must_use]
    pub fn append_to(self, reply: &[u8]) -> Bytes {
        [reply, &Extension { digest: self.0.to_vec() }.encode_to_vec()].concat().into()
    }

    /// The digest in an encoded reply, if it has one.
    #[must_use]
    pub fn find_in(reply: &[u8]) -> Option<Self> {
        Extension::decode(reply).ok()?.digest.try_into().ok().map(Self)
    }
}
