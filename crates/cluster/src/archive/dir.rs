//! The data directory that an archive is restored into.

use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};
use std::{fs, io};

use leasehold_consensus::disk::DirLock;
use leasehold_consensus::meta::{Identity, Meta, MetaError};
use leasehold_control::ClusterId;
use leasehold_model::NodeId;

use super::RestoreError;
use crate::data::{CLUSTER_NAME_KEY, GROUPS_DIR, RESTORE_MARKER_FILE, load_or_create_node_id};
use crate::error::StartError;

/// A data directory during a restore. It contains a marker file until [`Self::finish`].
#[derive(Debug)]
pub(crate) struct RestoreDir {
    path: PathBuf,
    node: NodeId,
    meta: Meta,
    /// Declared last, so that it is released after the metadata is closed.
    _lock: DirLock,
}

impl RestoreDir {
    /// Locks a missing or empty directory, creates the marker file and generates the node id.
    ///
    /// # Errors
    /// The directory is not empty, or I/O fails.
    pub(crate) fn begin(path: &Path) -> Result<Self, RestoreError> {
        let system = |source| RestoreError::System { what: "reading the data directory", source };
        if !is_empty(path).map_err(system)? {
            return Err(RestoreError::NotEmpty { path: path.to_owned() });
        }
        let lock =
            DirLock::acquire(path).map_err(|source| RestoreError::Data { path: path.to_owned(), source })?;
        let mark = || {
            fs::File::create(path.join(RESTORE_MARKER_FILE))?.sync_all()?;
            fs::create_dir(path.join(GROUPS_DIR))?;
            fs::File::open(path)?.sync_all()
        };
        mark().map_err(|source| RestoreError::System { what: "marking the data directory", source })?;
        let meta = Meta::open(&path.join("meta")).map_err(StartError::from)?;
        let node = load_or_create_node_id(&meta)?;
        Ok(Self { path: path.to_owned(), node, meta, _lock: lock })
    }

    pub(crate) const fn node(&self) -> NodeId {
        self.node
    }

    pub(crate) fn replicas_dir(&self) -> PathBuf {
        self.path.join(GROUPS_DIR)
    }

    /// Stores the cluster's id and name, gives the files to the directory's owner, and removes the marker file.
    ///
    /// # Errors
    /// When the disk fails.
    pub(crate) fn finish(self, cluster: ClusterId, name: &str) -> Result<(), MetaError> {
        self.meta.put(CLUSTER_NAME_KEY, name.as_bytes())?;
        self.meta.set_identity(Identity { cluster: cluster.0, node: self.node.0 })?;
        // Closed first, so that it creates no further file.
        drop(self.meta);
        give_contents_to(&fs::metadata(&self.path)?, &self.path)?;
        fs::remove_file(self.path.join(RESTORE_MARKER_FILE))?;
        Ok(fs::File::open(&self.path)?.sync_all()?)
    }
}

/// Root may restore into the directory of a service, which could not open root's files.
fn give_contents_to(owner: &fs::Metadata, dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let found = entry.metadata()?;
        if entry.file_name() == "lost+found" || found.uid() != 0 || owner.uid() == 0 {
            continue;
        }
        if found.is_dir() {
            give_contents_to(owner, &entry.path())?;
        }
        lchown(entry.path(), Some(owner.uid()), Some(owner.gid()))?;
    }
    Ok(())
}

/// Ignores the lock file and `lost+found`.
fn is_empty(path: &Path) -> io::Result<bool> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
        entries => entries?,
    };
    for entry in entries {
        let name = entry?.file_name();
        if name != "LOCK" && name != "lost+found" {
            return Ok(false);
        }
    }
    Ok(true)
}
