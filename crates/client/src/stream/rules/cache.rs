//! A node's rule set as bytes, for a process that has to start while no node is reachable.
//!
//! Layout: a format line, a checksum of the rest, the node's region, the identity that the set was sent to (if any), the
//! `RuleSet` message.

use std::io;
use std::sync::Arc;

use leasehold_identity::Name;
use leasehold_shard::checksum;
use leasehold_wire::Message;
use leasehold_wire::proto::leasehold::v1;

use super::KnownRules;

const FORMAT: &[u8] = b"leasehold rule cache 1\n";
/// The protobuf tag of a length-delimited field 1000, so that earlier versions skip the identity as a field of the set.
const IDENTITY_TAG: &[u8] = &[0xc2, 0x3e];

impl KnownRules {
    /// Bytes for [`Self::from_bytes`]. They hold the secrets of counter keys, so keep them private.
    ///
    /// `None` if no node sent these rules.
    #[must_use]
    pub fn to_bytes(&self) -> Option<Vec<u8>> {
        let (set, region) = self.source_set_and_region.as_deref()?;
        let mut payload = region.encode_length_delimited_to_vec();
        if let Some(identity) = &self.identity {
            payload.extend(IDENTITY_TAG);
            // Only the domains matter. A name from another CA's certificate need not be valid in a URI.
            let nameless = Name { name: "cached".to_owned(), ..Name::clone(identity) };
            payload.extend(nameless.to_string().encode_length_delimited_to_vec());
        }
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
        let mut identity = None;
        if let Some(rest) = payload.strip_prefix(IDENTITY_TAG) {
            payload = rest;
            let uri = String::decode_length_delimited(&mut payload)?;
            identity = Some(Arc::new(uri.parse::<Name>().map_err(io::Error::other)?));
        }
        let set = v1::RuleSet::decode(payload)?.try_into().map_err(io::Error::other)?;
        let rules = Self::read(&set, &region, None)
            .map_err(|_| io::Error::other("its rules need a later version"))?;
        Ok(rules.sent_to(identity))
    }
}
