//! The archive format: tag-length-value records, with a SHA-256 hash of each *part* (one Raft group's
//! state) and of the whole file.
//!
//! Layout: magic, HEAD, HASH, then PART, DATA…, HASH for each group, then END with the hash of all preceding bytes. Shards
//! are in order. The control group comes last, so that its rules are never older than the counters.
//!
//! Invariant: the reader does not allocate by a part's declared size, and returns a part only after verifying its hash.

use std::fmt;
use std::io::{self, Read};

use bytes::{BufMut, Bytes, BytesMut};
use leasehold_consensus::types::GroupId;
use leasehold_model::ShardId;
use leasehold_wire::archive::{ARCHIVE_FORMAT, ArchiveHead, ArchivePart};
use sha2::{Digest, Sha256};

const MAGIC: &[u8; 8] = b"LHARCH\r\n";
/// The largest payload of a record. States are split to fit, so a longer record means corruption.
pub(super) const PIECE_BYTES_MAX: usize = 1 << 20;
/// Bytes of a tag and a length.
const RECORD_HEAD: usize = 5;
const HASH_BYTES: usize = 32;

pub(super) type Hash = [u8; HASH_BYTES];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum Tag {
    Head = 1,
    Part = 2,
    Data = 3,
    Hash = 4,
    End = 5,
}

/// A location in an archive, for error messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    /// The header.
    Head,
    /// A group's state.
    Group(GroupId),
    /// The final hash of the whole file.
    End,
}

/// An archive is unusable. Nothing was restored from it.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The file does not start with the magic bytes.
    #[error("it is not an archive of a cluster; `leasehold snapshot save` writes one")]
    NotAnArchive,
    /// Written by a later version.
    #[error(
        "its format {found} is unknown, this version reads up to {ARCHIVE_FORMAT}: use the version that wrote it, or a later one"
    )]
    Format {
        /// The file's format version.
        found: u32,
    },
    /// The file is corrupt.
    #[error("{section} is damaged ({what}): use another copy of the file, or save a new one")]
    Damaged {
        /// The corrupt section.
        section: Section,
        /// The check that failed.
        what: String,
    },
    /// The file is truncated.
    #[error("it ends within {section}: use another copy of the file, or save a new one")]
    CutOff {
        /// The section in which it ends.
        section: Section,
    },
    /// The file can't be read.
    #[error("{section} can't be read: {source}")]
    Read {
        /// The section being read.
        section: Section,
        /// The I/O error.
        source: io::Error,
    },
}

impl fmt::Display for Section {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Head => f.write_str("its head"),
            Self::Group(group) => match group.shard() {
                Some(ShardId(shard)) => write!(f, "the part of shard {shard}"),
                None => f.write_str("the part of the control group"),
            },
            Self::End => f.write_str("its end"),
        }
    }
}

/// The groups of an archive, in its order.
pub(super) fn groups(shards: u32) -> impl Iterator<Item = GroupId> {
    (0..shards).map(|shard| GroupId::of_shard(ShardId(shard))).chain([GroupId::CONTROL])
}

/// Encodes an archive as chunks, which the caller concatenates.
#[derive(Debug, Default)]
pub(super) struct Encoder {
    file_hasher: Sha256,
    part_hasher: Sha256,
}

impl Encoder {
    pub(super) fn head(&mut self, head: &ArchiveHead) -> Bytes {
        self.file_hasher.update(MAGIC);
        let mut out = BytesMut::from(&MAGIC[..]);
        out.extend_from_slice(&self.record(Tag::Head, &head.encode()));
        out.extend_from_slice(&self.hash());
        out.freeze()
    }

    pub(super) fn part(&mut self, part: &ArchivePart) -> Bytes {
        self.record(Tag::Part, &part.encode())
    }

    /// A piece of the part's state, of at most [`PIECE_BYTES_MAX`].
    pub(super) fn data(&mut self, piece: &[u8]) -> Bytes {
        self.record(Tag::Data, piece)
    }

    /// Ends a part.
    pub(super) fn hash(&mut self) -> Bytes {
        let hash = self.part_hasher.finalize_reset();
        self.record(Tag::Hash, &hash)
    }

    pub(super) fn end(mut self) -> Bytes {
        let hash = self.file_hasher.finalize_reset();
        self.record(Tag::End, &hash)
    }

    fn record(&mut self, tag: Tag, payload: &[u8]) -> Bytes {
        let mut out = BytesMut::with_capacity(RECORD_HEAD + payload.len());
        out.put_u8(tag as u8);
        out.put_u32_le(u32::try_from(payload.len()).expect("pieces are short"));
        out.put_slice(payload);
        if tag != Tag::Hash {
            self.part_hasher.update(payload);
        }
        self.file_hasher.update(&out);
        out.freeze()
    }
}

/// Reads an archive from its beginning, part by part.
#[derive(Debug)]
pub(super) struct Reader<R> {
    from: R,
    head: ArchiveHead,
    file_hasher: Sha256,
    part_hasher: Sha256,
    /// Bytes read.
    bytes: u64,
    parts_read: usize,
}

/// The hash and size of a verified archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct VerifiedFile {
    /// Equal to the output of `sha256sum`.
    pub(super) hash: Hash,
    pub(super) bytes: u64,
}

impl<R: Read> Reader<R> {
    pub(super) fn open(mut from: R) -> Result<Self, ArchiveError> {
        let mut magic = [0; MAGIC.len()];
        match from.read_exact(&mut magic) {
            Ok(()) if magic == *MAGIC => {}
            Ok(()) => return Err(ArchiveError::NotAnArchive),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                return Err(ArchiveError::NotAnArchive);
            }
            Err(source) => return Err(ArchiveError::Read { section: Section::Head, source }),
        }
        let bytes = u64::try_from(MAGIC.len()).expect("it is short");
        let head = ArchiveHead {
            format: ARCHIVE_FORMAT,
            cluster: leasehold_control::ClusterId(0),
            name: String::new(),
            saved_at: leasehold_model::WallTime(0),
            shards: 0,
            feature_level: 0,
            program: String::new(),
        };
        let file_hasher = Sha256::new_with_prefix(MAGIC);
        let mut reader = Self { from, head, file_hasher, part_hasher: Sha256::new(), bytes, parts_read: 0 };
        let payload = reader.record(Section::Head, Tag::Head)?;
        reader.check_hash(Section::Head)?;
        reader.head = ArchiveHead::decode(&*payload).map_err(|error| damaged(Section::Head, error))?;
        if reader.head.format > ARCHIVE_FORMAT {
            return Err(ArchiveError::Format { found: reader.head.format });
        }
        Ok(reader)
    }

    pub(super) const fn head(&self) -> &ArchiveHead {
        &self.head
    }

    /// Returns the next group's state, or `None` after the last. [`Self::end`] verifies the file's hash.
    pub(super) fn next(&mut self) -> Result<Option<(ArchivePart, Vec<u8>)>, ArchiveError> {
        let Some(group) = groups(self.head.shards).nth(self.parts_read) else { return Ok(None) };
        let section = Section::Group(group);
        let payload = self.record(section, Tag::Part)?;
        let part = ArchivePart::decode(&*payload).map_err(|error| damaged(section, error))?;
        let mut state = Vec::new();
        while u64::try_from(state.len()).unwrap_or(u64::MAX) < part.bytes {
            state.extend_from_slice(&self.record(section, Tag::Data)?);
        }
        self.check_hash(section)?;
        if part.group != group.0 || u64::try_from(state.len()) != Ok(part.bytes) {
            return Err(damaged(section, "unexpected group or length"));
        }
        self.parts_read += 1;
        Ok(Some((part, state)))
    }

    /// Verifies the file's hash and rejects trailing bytes. Call it after the last part.
    pub(super) fn end(mut self) -> Result<VerifiedFile, ArchiveError> {
        let expected: Hash = self.file_hasher.clone().finalize().into();
        let payload = self.record(Section::End, Tag::End)?;
        if payload != expected {
            return Err(damaged(Section::End, "the file's hash does not match"));
        }
        let mut more = [0; 1];
        match self.from.read(&mut more) {
            Ok(0) => Ok(VerifiedFile { hash: self.file_hasher.finalize().into(), bytes: self.bytes }),
            Ok(_) => Err(damaged(Section::End, "trailing bytes")),
            Err(source) => Err(ArchiveError::Read { section: Section::End, source }),
        }
    }

    fn check_hash(&mut self, section: Section) -> Result<(), ArchiveError> {
        let expected: Hash = self.part_hasher.finalize_reset().into();
        if self.record(section, Tag::Hash)? == expected {
            return Ok(());
        }
        Err(damaged(section, "its hash does not match"))
    }

    fn record(&mut self, section: Section, tag: Tag) -> Result<Vec<u8>, ArchiveError> {
        let mut head = [0; RECORD_HEAD];
        self.fill(section, &mut head)?;
        let [found, length @ ..] = head;
        let length = usize::try_from(u32::from_le_bytes(length)).unwrap_or(usize::MAX);
        if found != tag as u8 {
            return Err(damaged(section, "unexpected record type"));
        }
        if length > PIECE_BYTES_MAX {
            return Err(damaged(section, "a record is too long"));
        }
        let mut payload = vec![0; length];
        self.fill(section, &mut payload)?;
        if tag != Tag::Hash {
            self.part_hasher.update(&payload);
        }
        Ok(payload)
    }

    fn fill(&mut self, section: Section, into: &mut [u8]) -> Result<(), ArchiveError> {
        self.from.read_exact(into).map_err(|source| {
            if source.kind() == io::ErrorKind::UnexpectedEof {
                ArchiveError::CutOff { section }
            } else {
                ArchiveError::Read { section, source }
            }
        })?;
        self.file_hasher.update(&*into);
        self.bytes = self.bytes.saturating_add(u64::try_from(into.len()).unwrap_or(u64::MAX));
        Ok(())
    }
}

pub(super) fn damaged(section: Section, what: impl fmt::Display) -> ArchiveError {
    ArchiveError::Damaged { section, what: what.to_string() }
}

#[cfg(test)]
pub(super) mod tests;
