//! A node's rule set as bytes, for a process that has to start while no node is reachable.
//!
//! Layout: a format line, a checksum of the rest, the node's region, the `RuleSet` message.

use std::io;

use leasehold_shard::checksum;
use leasehold_wire::Message;
use leasehold_wire::proto::leasehold::v1;

use super::KnownRules;

const FORMAT: &[u8] = b"leasehold rule cache 1\n";

impl KnownRules {
    /// Bytes for [`Self::from_bytes`]. They hold the secrets of counter keys, so keep them private.
    ///
    /// `None` if no node sent these rules.
    #[must_use]
    pub fn to_bytes(&self) -> Option<Vec<u8>> {
        let (set, region) = self.source_set_and_region.as_deref()?;
        let mut payload = region.encode_length_delimited_to_vec();
        payload.extend(v1::RuleSet::from(set.clone()).encode_to_vec());
        Some([FORMAT, &checksum(&payload).to_le_bytes(), &payload].concat())
    }

    /// Reads what [`Self::to_bytes`] wrote.
    ///
    /// # Errors
    /// The bytes are damaged, or a later version wrote them.
    pub fn from_bytes(bytes: &[u8]) -> io::Result<Self> {
        let framed = bytes.strip_prefix(FORMAT).and_then(<[u8]>::split_first_chunk);
        let (sum, mut payload) = framed.ok_or_else(|| io::Error::other("unknown format"))?;
        if u64::from_le_bytes(*sum) != checksum(payload) {
            return Err(io::Error::other("wrong checksum"));
        }
        let region = String::decode_length_delimited(&mut payload)?;
        let set = v1::RuleSet::decode(payload)?.try_into().map_err(io::Error::other)?;
        Self::read(&set, &region).map_err(|_| io::Error::other("its rules need a later version"))
    }
}
