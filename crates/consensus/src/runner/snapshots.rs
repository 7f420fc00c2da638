//! The snapshot files of one group, written and read as streams. Every call blocks. A *draft* is a snapshot
//! that is still under a temporary name.
//!
//! Invariant: a file that has its final name is whole and durable, and holds the state up to the entry in its
//! name; older ones are removed only after that. A file that can't be read back is an error, never "no
//! snapshot": the log before it is gone.
//!
//! Layout, little-endian: `magic, meta length u32, meta, state length u64, state, CRC32C u32` of all before it.

mod removal;

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Cursor, Read, Write};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use crc32c::{crc32c, crc32c_append, crc32c_combine};
use leasehold_wire::raft;
use openraft::{EmptyNode, Snapshot, SnapshotMeta};

use super::messages;
use crate::types::RaftTypes;

/// Opens every snapshot file; the digit is the version of the format.
const MAGIC: &[u8; 8] = b"LHSNAP1\n";
const SUFFIX: &str = ".snap";
/// Begins the name of a file that is being written or received.
const DRAFT_PREFIX: &str = "unfinished";
/// A draft is synced whenever it has grown by this much. The log's syncs queue behind it on the same device, and would
/// otherwise wait for a whole snapshot.
const SYNC_EVERY_BYTES: usize = 512 << 10;

/// Makes the names of drafts unique in this process.
static DRAFTS: AtomicU64 = AtomicU64::new(0);

type Meta = SnapshotMeta<u64, EmptyNode>;

/// The directory of one group's snapshots.
#[derive(Clone, Debug)]
pub(super) struct SnapshotDir(PathBuf);

/// A temporary snapshot file, which receives the state through [`Write`]. It is removed on drop unless finished.
pub(super) struct Draft {
    file: File,
    /// None once it is finished.
    path: Option<PathBuf>,
    /// The header, up to the state's length.
    head: Vec<u8>,
    len: u64,
    checksum: u32,
    unsynced_bytes: usize,
}

/// An open snapshot file; gives the state through [`Read`]. Nothing of it can be trusted before [`Self::verify`].
pub(super) struct SnapshotFile {
    pub(super) meta: Meta,
    /// The length of the state.
    pub(super) len: u64,
    /// The CRC32C that the state has if the file is undamaged.
    pub(super) checksum: u32,
    path: PathBuf,
    state: io::Take<File>,
    checksum_read: u32,
}

impl SnapshotDir {
    pub(super) const fn new(dir: PathBuf) -> Self {
        Self(dir)
    }

    /// Makes the state that `encode` writes durable, then removes older snapshots. Returns its file and its length.
    pub(super) fn write(
        &self,
        meta: &Meta,
        encode: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<(PathBuf, u64)> {
        let mut draft = self.draft(meta)?;
        encode(&mut draft)?;
        let len = draft.len;
        Ok((self.publish(&draft.finish()?, meta)?, len))
    }

    pub(super) fn draft(&self, meta: &Meta) -> io::Result<Draft> {
        let meta = raft::encode(&messages::snapshot_meta(meta));
        let meta_len = u32::try_from(meta.len()).expect("memberships have few nodes");
        let head = [MAGIC, &meta_len.to_le_bytes()[..], &meta].concat();
        let path = self.0.join(format!("{DRAFT_PREFIX}-{}", DRAFTS.fetch_add(1, Ordering::Relaxed)));
        let file = File::create(&path)?;
        let mut draft = Draft { file, path: Some(path), head, len: 0, checksum: 0, unsynced_bytes: 0 };
        draft.file.write_all(&[&draft.head[..], &0_u64.to_le_bytes()].concat())?;
        Ok(draft)
    }

    /// Gives a finished draft its final name, then removes older snapshots.
    pub(super) fn publish(&self, finished: &Path, meta: &Meta) -> io::Result<PathBuf> {
        let index = meta.last_log_id.map_or(0, |last| last.index);
        fs::rename(finished, self.path(index))?;
        sync_dir(&self.0)?;
        for older in self.indexes()?.into_iter().filter(|found| *found < index) {
            removal::remove_gradually(&self.path(older))?;
        }
        Ok(self.path(index))
    }

    /// The newest snapshot, if there is one.
    pub(super) fn newest(&self) -> io::Result<Option<SnapshotFile>> {
        let mut missing = None;
        while let Some(index) = self.indexes()?.into_iter().max() {
            match SnapshotFile::open(self.path(index)) {
                // A newer one has just replaced it.
                Err(error) if error.kind() == io::ErrorKind::NotFound && missing != Some(index) => {
                    missing = Some(index);
                }
                opened => return opened.map(Some),
            }
        }
        Ok(None)
    }

    /// Removes the drafts that a crash left behind.
    pub(super) fn remove_drafts(&self) -> io::Result<()> {
        let names = self.names()?;
        names
            .iter()
            .filter(|name| name.starts_with(DRAFT_PREFIX))
            .try_for_each(|name| remove(&self.0.join(name)))
    }

    fn path(&self, index: u64) -> PathBuf {
        self.0.join(format!("{index:020}{SUFFIX}"))
    }

    fn indexes(&self) -> io::Result<Vec<u64>> {
        Ok(self.names()?.iter().filter_map(|name| name.strip_suffix(SUFFIX)?.parse().ok()).collect())
    }

    fn names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.0)? {
            names.extend(entry?.file_name().into_string());
        }
        Ok(names)
    }
}

impl Draft {
    /// Bytes of state so far.
    pub(super) const fn len(&self) -> u64 {
        self.len
    }

    /// The CRC32C of the state written so far.
    pub(super) const fn checksum(&self) -> u32 {
        self.checksum
    }

    /// Completes and syncs the file, and returns where it is.
    pub(super) fn finish(mut self) -> io::Result<PathBuf> {
        self.head.extend(self.len.to_le_bytes());
        let checksum = header_crc(&self.head, self.len)? ^ self.checksum;
        self.file.write_all(&checksum.to_le_bytes())?;
        self.file.write_all_at(&self.head, 0)?;
        self.file.sync_all()?;
        Ok(self.path.take().expect("a draft is finished once"))
    }
}

impl Write for Draft {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced_bytes >= SYNC_EVERY_BYTES {
            self.flush()?;
        }
        let written = self.file.write(&bytes[..bytes.len().min(SYNC_EVERY_BYTES)])?;
        self.checksum = crc32c_append(self.checksum, &bytes[..written]);
        self.len += written as u64;
        self.unsynced_bytes += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.unsynced_bytes = 0;
        self.file.sync_data()
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if let Some(path) = &self.path {
            // On a full disk the log needs the draft's space. If the removal fails, the next start retries
            // it.
            let _ = remove(path);
        }
    }
}

impl SnapshotFile {
    /// Reads the header and the checksum.
    pub(super) fn open(path: PathBuf) -> io::Result<Self> {
        let mut file = removal::open_to_read(&path)?;
        let file_len = file.metadata()?.len();
        let mut head = Vec::new();
        let mut read_head = |len: u64| (&mut file).take(len).read_to_end(&mut head).map(|_| head.clone());
        let opening = read_head(MAGIC.len() as u64 + 4)?;
        let meta_len = opening.strip_prefix(MAGIC).and_then(|len| len.try_into().ok());
        let meta_len = u32::from_le_bytes(meta_len.ok_or_else(|| damaged(&path))?);
        let head = read_head(u64::from(meta_len) + 8)?;
        let (meta, len) = head[opening.len()..].split_last_chunk().ok_or_else(|| damaged(&path))?;
        let len = u64::from_le_bytes(*len);
        if len.checked_add(head.len() as u64 + 4) != Some(file_len) {
            return Err(damaged(&path));
        }
        let meta = raft::decode(meta.to_vec().into()).and_then(messages::to_snapshot_meta);
        let meta = meta.map_err(|_| damaged(&path))?;
        let mut trailer = [0; 4];
        file.read_exact_at(&mut trailer, file_len - 4)?;
        let checksum = header_crc(&head, len)? ^ u32::from_le_bytes(trailer);
        Ok(Self { meta, len, checksum, path, state: file.take(len), checksum_read: 0 })
    }

    /// Reads what is left of the state, and checks the whole file.
    pub(super) fn verify(&mut self) -> io::Result<()> {
        io::copy(self, &mut io::sink())?;
        if self.checksum_read == self.checksum { Ok(()) } else { Err(damaged(&self.path)) }
    }

    /// The next `bytes_max` of the state, or the rest. The last piece is given only if the whole file is undamaged.
    pub(super) fn next_chunk(&mut self, bytes_max: usize) -> io::Result<Vec<u8>> {
        let mut piece =
            vec![0; usize::try_from(self.state.limit()).map_or(bytes_max, |left| left.min(bytes_max))];
        self.read_exact(&mut piece)?;
        if self.state.limit() == 0 {
            self.verify()?;
        }
        Ok(piece)
    }

    /// See [`snapshot_from_path`].
    pub(super) fn into_raft_snapshot(self) -> Snapshot<RaftTypes> {
        snapshot_from_path(self.meta, self.path)
    }
}

impl Read for SnapshotFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.state.read(buffer)?;
        self.checksum_read = crc32c_append(self.checksum_read, &buffer[..read]);
        Ok(read)
    }
}

/// A snapshot as openraft passes it between the state machine and the network. It never looks at the data, so the data is
/// the path of the file.
pub(super) fn snapshot_from_path(meta: Meta, path: PathBuf) -> Snapshot<RaftTypes> {
    Snapshot { meta, snapshot: Box::new(Cursor::new(path.into_os_string().into_vec())) }
}

/// The inverse of [`snapshot_from_path`].
pub(super) fn snapshot_path(data: Cursor<Vec<u8>>) -> PathBuf {
    OsString::from_vec(data.into_inner()).into()
}

/// Makes the names in a directory durable.
pub(super) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Removes a group's directory without stalling the log.
pub(super) fn remove_dir_gradually(dir: &Path) -> io::Result<()> {
    let snapshots = SnapshotDir::new(dir.to_owned());
    snapshots
        .indexes()?
        .into_iter()
        .try_for_each(|index| removal::remove_gradually(&snapshots.path(index)))?;
    fs::remove_dir_all(dir)
}

/// Removes a file if it is there.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// A CRC is linear: that of the whole file is this XOR that of the state. So either follows from the other without a
/// second pass over the state.
fn header_crc(head: &[u8], state_len: u64) -> io::Result<u32> {
    Ok(crc32c_combine(crc32c(head), 0, usize::try_from(state_len).map_err(io::Error::other)?))
}

fn damaged(path: &Path) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!(
            "{} is damaged. In a cluster, move the data directory away, and this node joins as a new one",
            path.display()
        ),
    )
}

#[cfg(test)]
mod tests;
