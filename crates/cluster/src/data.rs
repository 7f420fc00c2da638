//! The data directory, and the node metadata stored in it beside the log and the replicas.
//!
//! Invariant: the node id, the bootstrap record and the cluster id are each written once and never replaced. A write is
//! durable when its method returns. Methods block, so call them on blocking threads.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use leasehold_consensus::disk::{DirLock, require_free_space};
use leasehold_consensus::log::{Log, LogConfig, OnFatal};
use leasehold_consensus::meta::{Identity, Meta, MetaError};
use leasehold_consensus::types::GroupId;
use leasehold_control::{ClusterId, FeatureLevels};
use leasehold_model::{NodeId, WallTime};
use leasehold_wire::peer::BootstrapRecord;
use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, fallocate};

use crate::error::StartError;

/// Node ids are short enough to type, and long enough to make collisions unlikely.
const NODE_BITS: u32 = 48;
/// Keeps the stored peer list within the size limit of a metadata value. Peers that do not fit are learned from the others.
const PEERS_BYTES_MAX: usize = 48 << 10;

/// How far the boot counter advances while the wall clock is behind it. Each restart of the gossip task uses the next
/// number without storing it, and a node that reuses one looks dead. This covers three days of continuous restarts.
const BOOT_COUNTER_STEP: u64 = 60_000;

/// The subdirectory that holds the replicas.
pub(crate) const GROUPS_DIR: &str = "groups";
pub(crate) const RESTORE_MARKER_FILE: &str = "restore.unfinished";
/// Holds disk space for the next start, because even opening the metadata writes to it.
const RESERVE_FILE: &str = "start.reserve";
/// The metadata store grows in steps of 512 KiB. A start on a full disk that needs more than this fails.
const RESERVE_BYTES: u64 = 2 << 20;

const NODE_ID_KEY: &str = "node/candidate";
const BOOT_COUNTER_KEY: &str = "node/boot";
const NEVER_SERVED_KEY: &str = "node/never-served";
const LOG_CREATED_KEY: &str = "node/log";
pub(crate) const CLUSTER_NAME_KEY: &str = "cluster/name";
const BOOTSTRAP_RECORD_KEY: &str = "cluster/founding";
const PEERS_KEY: &str = "cluster/peers";
const FEATURE_LEVEL_KEY: &str = "cluster/level";

/// A node's data directory, locked.
#[derive(Debug)]
pub(crate) struct DataDir {
    path: PathBuf,
    node: NodeId,
    boot_counter: u64,
    /// `None` after closing. The mutex makes read-modify-write sequences atomic.
    open: Mutex<Option<Open>>,
}

#[derive(Debug)]
struct Open {
    meta: Meta,
    /// Declared last, so that it is released after the metadata is closed.
    _lock: DirLock,
}

impl DataDir {
    /// Creates the directory if needed, locks it and advances the boot counter. `name` is the cluster's name, and `levels`
    /// are the feature levels that this binary supports.
    ///
    /// # Errors
    /// The directory is locked or unreadable, belongs to another cluster, or has an unsupported feature level.
    pub(crate) fn open(
        path: &Path,
        name: &str,
        levels: FeatureLevels,
        wall: WallTime,
    ) -> Result<Self, StartError> {
        let lock =
            DirLock::acquire(path).map_err(|source| StartError::Data { path: path.to_owned(), source })?;
        if path.join(RESTORE_MARKER_FILE).exists() {
            return Err(StartError::Unfinished { path: path.to_owned() });
        }
        // It may be absent. If the space is needed and stays taken, the next write reports that.
        let _ = fs::remove_file(path.join(RESERVE_FILE));
        let meta = Meta::open(&path.join("meta"))?;
        check_level(&meta, levels)?;
        let node = load_or_create_node_id(&meta)?;
        if read_number(&meta, BOOT_COUNTER_KEY)?.is_none() {
            meta.put(NEVER_SERVED_KEY, &[])?;
        }
        let boot_counter = next_boot(&meta, wall)?;
        check_name(&meta, path, name)?;
        let open = Mutex::new(Some(Open { meta, _lock: lock }));
        Ok(Self { path: path.to_owned(), node, boot_counter, open })
    }

    pub(crate) const fn node(&self) -> NodeId {
        self.node
    }

    /// A counter that increases with every start of the node.
    pub(crate) const fn boot_counter(&self) -> u64 {
        self.boot_counter
    }

    /// Returns whether no node has served from this directory before: it is new, or freshly restored. A failed start does not count.
    ///
    /// # Errors
    /// When the disk fails.
    pub(crate) fn begin_serving(&self) -> Result<bool, MetaError> {
        self.with_meta(|meta| match meta.get(NEVER_SERVED_KEY)? {
            Some(_) => meta.remove(NEVER_SERVED_KEY).map(|()| true),
            None => Ok(false),
        })
    }

    pub(crate) fn replicas_dir(&self) -> PathBuf {
        self.path.join(GROUPS_DIR)
    }

    /// Opens the log and, once it has a segment, records that it exists. This precedes joining a cluster, so a node that
    /// crashes between the two steps can start over.
    ///
    /// # Errors
    /// The log is unreadable, or it was recorded and is now missing.
    pub(crate) fn open_log(&self, on_fatal: OnFatal) -> Result<Log, StartError> {
        let path = self.path.join("log");
        let had_log = self.with_meta(|meta| meta.get(LOG_CREATED_KEY))?.is_some();
        if had_log && !has_segment(&path)? {
            return Err(StartError::LogGone { path: self.path.clone() });
        }
        let log = Log::open(&path, LogConfig::default(), on_fatal)?;
        // On a full disk the first segment cannot be created, but then the node cannot vote either.
        if !had_log && has_segment(&path)? {
            self.with_meta(|meta| meta.put(LOG_CREATED_KEY, &[]))?;
        }
        if !*log.full().borrow() {
            self.reserve_for_next_start();
        }
        Ok(log)
    }

    /// Takes the disk space that [`Self::open`] releases, if twice that much is free.
    pub(crate) fn reserve_for_next_start(&self) {
        let path = self.path.join(RESERVE_FILE);
        let reserved = fs::File::create(&path).and_then(|file| {
            // The reserve must not take the last space that the running node has.
            require_free_space(&file, 2 * RESERVE_BYTES)?;
            fallocate(&file, FallocateFlags::empty(), 0, 2 * RESERVE_BYTES)?;
            file.set_len(RESERVE_BYTES)
        });
        if let Err(error) = reserved {
            tracing::debug!(%error, "no disk space is reserved for the next start");
            let _ = fs::remove_file(path);
        }
    }

    /// The cluster that this directory belongs to.
    ///
    /// # Errors
    /// When the metadata can't be read.
    pub(crate) fn cluster(&self) -> Result<Option<ClusterId>, MetaError> {
        self.with_meta(cluster)
    }

    /// Binds the directory to a cluster permanently.
    ///
    /// # Errors
    /// When it belongs to another already, or the disk fails.
    pub(crate) fn set_cluster(&self, cluster: ClusterId, name: &str) -> Result<(), MetaError> {
        self.with_meta(|meta| {
            meta.put(CLUSTER_NAME_KEY, name.as_bytes())?;
            meta.set_identity(Identity { cluster: cluster.0, node: self.node.0 })
        })
    }

    /// The bootstrap record that this node has accepted.
    ///
    /// # Errors
    /// When it can't be read.
    pub(crate) fn bootstrap_record(&self) -> Result<Option<BootstrapRecord>, MetaError> {
        self.with_meta(bootstrap_record)
    }

    /// Stores a bootstrap record unless there already is one. Returns the stored record.
    ///
    /// # Errors
    /// When the disk fails.
    pub(crate) fn store_record_if_absent(
        &self,
        offered: BootstrapRecord,
    ) -> Result<BootstrapRecord, MetaError> {
        self.with_meta(|meta| {
            if let Some(stored) = bootstrap_record(meta)? {
                return Ok(stored);
            }
            meta.put(BOOTSTRAP_RECORD_KEY, &offered.clone().encode())?;
            Ok(offered)
        })
    }

    /// The last known peer addresses.
    ///
    /// # Errors
    /// When the metadata can't be read.
    pub(crate) fn peers(&self) -> Result<Vec<(NodeId, Arc<str>)>, MetaError> {
        let text = self.with_meta(|meta| meta.get(PEERS_KEY))?.unwrap_or_default();
        let text = String::from_utf8(text).map_err(|_| MetaError::Malformed { key: PEERS_KEY.to_owned() })?;
        Ok(text.lines().filter_map(read_peer).collect())
    }

    /// Stores peer addresses, up to [`PEERS_BYTES_MAX`].
    ///
    /// # Errors
    /// When the disk fails.
    pub(crate) fn set_peers(&self, peers: &[(NodeId, Arc<str>)]) -> Result<(), MetaError> {
        let mut text = String::new();
        for (node, address) in peers {
            let line = format!("{node} {address}\n");
            if text.len() + line.len() > PEERS_BYTES_MAX {
                break;
            }
            text.push_str(&line);
        }
        self.with_meta(|meta| meta.put(PEERS_KEY, text.as_bytes()))
    }

    /// The highest feature level that this node has seen its cluster run at.
    ///
    /// # Errors
    /// When the metadata can't be read.
    pub(crate) fn level(&self) -> Result<Option<u64>, MetaError> {
        self.with_meta(|meta| read_number(meta, FEATURE_LEVEL_KEY))
    }

    /// Stores the cluster's feature level, so that a binary that is too old exits before it opens the log or votes.
    ///
    /// # Errors
    /// When the disk fails.
    pub(crate) fn set_level(&self, level: u32) -> Result<(), MetaError> {
        self.with_meta(|meta| {
            // Replaying the log passes through older levels.
            if read_number(meta, FEATURE_LEVEL_KEY)? >= Some(u64::from(level)) {
                return Ok(());
            }
            meta.put(FEATURE_LEVEL_KEY, &u64::from(level).to_be_bytes())
        })
    }

    /// Removes replica directories that were created but never written, as after a crash. The node then creates them again,
    /// with their initial voters if it is one of those.
    ///
    /// # Errors
    /// An I/O error.
    pub(crate) fn remove_empty_replicas(&self, log: &Log) -> io::Result<()> {
        let dir = self.replicas_dir();
        fs::create_dir_all(&dir)?;
        for entry in fs::read_dir(&dir)? {
            let entry = entry?;
            let group = entry.file_name().to_str().and_then(|name| name.parse().ok()).map(GroupId);
            let Some(group) = group.filter(|group| log.state(*group).last.is_none()) else { continue };
            match fs::remove_dir(entry.path()) {
                Ok(()) => tracing::debug!(group = group.0, "removed an empty replica"),
                Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {}
                Err(error) => return Err(error),
            }
        }
        fs::File::open(&dir)?.sync_all()
    }

    /// Closes the metadata and releases the lock. Later calls fail.
    pub(crate) fn close(&self) {
        self.open.lock().take();
    }

    fn with_meta<T>(&self, work: impl FnOnce(&Meta) -> Result<T, MetaError>) -> Result<T, MetaError> {
        let open = self.open.lock();
        let closed = || MetaError::Io(io::Error::other("the data directory was closed"));
        work(&open.as_ref().ok_or_else(closed)?.meta)
    }
}

/// Runs `work` on a blocking thread.
///
/// # Errors
/// The error of `work`.
pub(crate) async fn on_blocking_thread<T: Send + 'static>(
    data: &Arc<DataDir>,
    work: impl FnOnce(&DataDir) -> Result<T, MetaError> + Send + 'static,
) -> Result<T, MetaError> {
    let data = Arc::clone(data);
    let done = leasehold_task::spawn_blocking(move || work(&data)).await;
    done.unwrap_or_else(|error| Err(MetaError::Io(io::Error::other(error))))
}

fn has_segment(log: &Path) -> Result<bool, StartError> {
    let failed = |source| StartError::System { what: "looking for the log", source };
    let mut files = match fs::read_dir(log) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        files => files.map_err(failed)?,
    };
    files.try_fold(false, |found, file| {
        Ok(found || Path::new(&file.map_err(failed)?.file_name()).extension().is_some_and(|end| end == "seg"))
    })
}

fn cluster(meta: &Meta) -> Result<Option<ClusterId>, MetaError> {
    Ok(meta.identity()?.map(|identity| ClusterId(identity.cluster)))
}

fn bootstrap_record(meta: &Meta) -> Result<Option<BootstrapRecord>, MetaError> {
    let Some(bytes) = meta.get(BOOTSTRAP_RECORD_KEY)? else { return Ok(None) };
    let bootstrap_record = BootstrapRecord::decode(Bytes::from(bytes));
    Ok(Some(bootstrap_record.map_err(|_| MetaError::Malformed { key: BOOTSTRAP_RECORD_KEY.to_owned() })?))
}

/// The stored name is binding only once the directory has a bootstrap record or a cluster id.
fn check_name(meta: &Meta, path: &Path, configured: &str) -> Result<(), StartError> {
    let stored = match bootstrap_record(meta)? {
        Some(bootstrap_record) => Some(bootstrap_record.name),
        None if cluster(meta)?.is_some() => {
            meta.get(CLUSTER_NAME_KEY)?.map(|name| String::from_utf8_lossy(&name).into_owned())
        }
        None => None,
    };
    match stored.filter(|stored| stored != configured) {
        None => Ok(()),
        Some(stored) => Err(StartError::Setting {
            field: "cluster.name",
            message: format!(
                "the data directory {} belongs to the cluster {stored:?}, not to {configured:?}: \
                 give this node another data directory, or name the cluster {stored:?}",
                path.display()
            ),
        }),
    }
}

fn check_level(meta: &Meta, supported: FeatureLevels) -> Result<(), StartError> {
    let Some(level) = read_number(meta, FEATURE_LEVEL_KEY)? else { return Ok(()) };
    let level = u32::try_from(level).unwrap_or(u32::MAX);
    if supported.contains(level) { Ok(()) } else { Err(StartError::Level { level, supported }) }
}

pub(crate) fn load_or_create_node_id(meta: &Meta) -> Result<NodeId, StartError> {
    if let Some(node) = read_number(meta, NODE_ID_KEY)? {
        return Ok(NodeId(node));
    }
    let id = loop {
        let random = getrandom::u64().map_err(|error| StartError::System {
            what: "generating a node id",
            source: io::Error::other(error),
        })?;
        let node = random >> (u64::BITS - NODE_BITS);
        if node != 0 {
            break node;
        }
    };
    meta.put(NODE_ID_KEY, &id.to_be_bytes())?;
    Ok(NodeId(id))
}

fn next_boot(meta: &Meta, wall: WallTime) -> Result<u64, MetaError> {
    let last = read_number(meta, BOOT_COUNTER_KEY)?;
    let wall_ms = wall.0 / 1_000_000;
    let boot_counter =
        last.filter(|&last| last >= wall_ms).map_or(wall_ms, |last| last.saturating_add(BOOT_COUNTER_STEP));
    meta.put(BOOT_COUNTER_KEY, &boot_counter.to_be_bytes())?;
    Ok(boot_counter)
}

fn read_number(meta: &Meta, key: &str) -> Result<Option<u64>, MetaError> {
    let Some(value) = meta.get(key)? else { return Ok(None) };
    let bytes = value.as_slice().try_into().map_err(|_| MetaError::Malformed { key: key.to_owned() })?;
    Ok(Some(u64::from_be_bytes(bytes)))
}

fn read_peer(line: &str) -> Option<(NodeId, Arc<str>)> {
    let (node, address) = line.split_once(' ')?;
    Some((NodeId(node.parse().ok()?), address.into()))
}

#[cfg(test)]
mod tests;
