//! The metadata messages of a backup archive.
//!
//! Invariant: decoding never panics. The `cluster` crate defines the file layout and checksums, and the groups' states are
//! ordinary snapshots.

use bytes::Buf;
use leasehold_control::ClusterId;
use leasehold_model::{Key, NodeId, WallTime};
use prost::{DecodeError, Message as _};

use crate::proto::leasehold::storage::v1 as storage;

/// The format that is written, and the newest that is read.
pub const ARCHIVE_FORMAT: u32 = 1;

/// The header of an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveHead {
    /// Format of the file.
    pub format: u32,
    /// The cluster.
    pub cluster: ClusterId,
    /// Its name.
    pub name: String,
    /// When the archive was written, by the writing node's clock.
    pub saved_at: WallTime,
    /// How many shards the cluster has.
    pub shards: u32,
    /// The feature level that it ran at.
    pub feature_level: u32,
    /// Version of the program that wrote the archive.
    pub program: String,
}

/// The header of one Raft group's state in an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchivePart {
    /// The group: 0 is the control group, shard `s` is group `s + 1`.
    pub group: u32,
    /// The leader that its state comes from.
    pub node: NodeId,
    /// The last entry that is in it.
    pub applied: Option<u64>,
    /// How many bytes the state has.
    pub bytes: u64,
}

impl ArchiveHead {
    /// Encodes the message.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let Key { high, low } = Key::from_u128(self.cluster.0);
        let head = storage::ArchiveHead {
            format: self.format,
            cluster_high: high,
            cluster_low: low,
            name: self.name.clone(),
            saved_at: self.saved_at.0,
            shards: self.shards,
            feature_level: self.feature_level,
            program: self.program.clone(),
        };
        head.encode_to_vec()
    }

    /// Decodes a header. The caller checks `format`, because it can name the file in the error.
    ///
    /// # Errors
    /// The bytes are malformed.
    pub fn decode(from: impl Buf) -> Result<Self, DecodeError> {
        let head = storage::ArchiveHead::decode(from)?;
        Ok(Self {
            format: head.format,
            cluster: ClusterId(Key { high: head.cluster_high, low: head.cluster_low }.to_u128()),
            name: head.name,
            saved_at: WallTime(head.saved_at),
            shards: head.shards,
            feature_level: head.feature_level,
            program: head.program,
        })
    }
}

impl ArchivePart {
    /// Encodes the message.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let Self { group, node, applied, bytes } = *self;
        storage::ArchivePart { group, node: node.0, applied, bytes }.encode_to_vec()
    }

    /// Decodes a part's header.
    ///
    /// # Errors
    /// The bytes are malformed.
    pub fn decode(from: impl Buf) -> Result<Self, DecodeError> {
        let storage::ArchivePart { group, node, applied, bytes } = storage::ArchivePart::decode(from)?;
        Ok(Self { group, node: NodeId(node), applied, bytes })
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_head_survives_a_round_trip(
            (format, shards, feature_level) in any::<(u32, u32, u32)>(),
            cluster in any::<u128>(),
            saved_at in any::<u64>(),
            name in ".{0,8}",
        ) {
            let (cluster, saved_at) = (ClusterId(cluster), WallTime(saved_at));
            let program = name.clone();
            let head = ArchiveHead { format, cluster, name, saved_at, shards, feature_level, program };
            prop_assert_eq!(ArchiveHead::decode(&*head.encode()), Ok(head));
        }

        #[test]
        fn a_part_survives_a_round_trip(
            (group, node, applied, bytes) in any::<(u32, u64, Option<u64>, u64)>(),
        ) {
            let part = ArchivePart { group, node: NodeId(node), applied, bytes };
            prop_assert_eq!(ArchivePart::decode(&*part.encode()), Ok(part));
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in vec(any::<u8>(), 0..100)) {
            let _ = ArchiveHead::decode(&*bytes);
            let _ = ArchivePart::decode(&*bytes);
        }
    }
}
