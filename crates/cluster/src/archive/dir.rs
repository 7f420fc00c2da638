//! The data directory that an archive is restored into.

use std::path::{Path, PathBuf};
use std::{fs, io};

use leasehold_consensus::disk::DirLock;
use leasehold_consensus::meta::{Identity, Meta, MetaError};
use leasehold_control::ClusterId;
use leasehold_model::NodeId;

use super::RestoreError;
use crate::data::{GROUPS, NAME, UNFINISHED, candidate};
use crate::error::StartError;

/// A data directory that a node of a new cluster is restored into. Marked until [`Self::finish`].
#[derive(Debug)]
pub(crate) struct RestoreDir {
    path: PathBuf,
    node: NodeId,
    meta: Meta,
    /// Let go after the metadata.
    _lock: DirLock,
}

impl RestoreDir {
    /// Takes an absent or empty directory, marks it, and draws the node's id.
    ///
    /// # Errors
    /// [`RestoreError`]: there is something in it, or the disk fails.
    pub(crate) fn begin(path: &Path) -> Result<Self, RestoreError> {
        let system = |source| RestoreError::System { what: "looking into the data directory", source };
        if !is_empty(path).map_err(system)? {
            return Err(RestoreError::NotEmpty { path: path.to_owned() });
        }
        let lock =
            DirLock::acquire(path).map_err(|source| RestoreError::Data { path: path.to_owned(), source })?;
        let mark = || {
            fs::File::create(path.join(UNFINISHED))?.sync_all()?;
            fs::create_dir(path.join(GROUPS))?;
            fs::File::open(path)?.sync_all()
        };
        mark().map_err(|source| RestoreError::System { what: "marking the data directory", source })?;
        let meta = Meta::open(&path.join("meta")).map_err(StartError::from)?;
        let node = candidate(&meta)?;
        Ok(Self { path: path.to_owned(), node, meta, _lock: lock })
    }

    /// The node that this directory is.
    pub(crate) const fn node(&self) -> NodeId {
        self.node
    }

    /// Where the replicas are.
    pub(crate) fn groups(&self) -> PathBuf {
        self.path.join(GROUPS)
    }

    /// Makes the directory one of `cluster`, called `name`, and takes the mark away.
    ///
    /// # Errors
    /// When the disk fails.
    pub(crate) fn finish(self, cluster: ClusterId, name: &str) -> Result<(), MetaError> {
        self.meta.put(NAME, name.as_bytes())?;
        self.meta.set_identity(Identity { cluster: cluster.0, node: self.node.0 })?;
        fs::remove_file(self.path.join(UNFINISHED))?;
        Ok(fs::File::open(&self.path)?.sync_all()?)
    }
}

/// Whether nothing is there but what every directory or file system may have.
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
