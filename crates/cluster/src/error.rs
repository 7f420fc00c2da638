//! Startup errors.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use leasehold_consensus::disk::LockError;
use leasehold_consensus::log::OpenError;
use leasehold_consensus::meta::MetaError;
use leasehold_consensus::runner::CreateError;
use leasehold_control::FeatureLevels;

/// Why a node didn't start. Nothing is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory is locked by another process, or cannot be created.
    #[error("data directory {path}: {source}")]
    Data {
        /// The directory.
        path: PathBuf,
        /// The cause.
        source: LockError,
    },
    /// The node's metadata cannot be read.
    #[error("{0}")]
    Meta(#[from] MetaError),
    /// The log can't be opened.
    #[error("{0}")]
    Log(#[from] OpenError),
    /// The log is missing, and with it the node's Raft votes. The node must not vote again under the same id.
    #[error(
        "the log of the data directory {path} is gone: empty the directory, the node then joins as a new one"
    )]
    LogGone {
        /// The data directory.
        path: PathBuf,
    },
    /// The cluster runs at a feature level that this program doesn't support. Nothing was opened.
    #[error(
        "the cluster runs at feature level {level} and this program supports {supported}: start the node with the version \
         that last used this data, or a newer one"
    )]
    Level {
        /// The cluster's level.
        level: u32,
        /// The levels that this binary supports.
        supported: FeatureLevels,
    },
    /// A restore into the directory was interrupted.
    #[error(
        "a restore into the data directory {path} didn't finish: empty the directory, then restore again"
    )]
    Unfinished {
        /// The data directory.
        path: PathBuf,
    },
    /// A port can't be opened.
    #[error("binding {field} to {address}: {source}")]
    Bind {
        /// The field of the configuration.
        field: &'static str,
        /// The listen address.
        address: SocketAddr,
        /// The I/O error.
        source: io::Error,
    },
    /// A setting is invalid.
    #[error("{field}: {message}")]
    Setting {
        /// The field of the configuration.
        field: &'static str,
        /// What is wrong and what to write instead.
        message: String,
    },
    /// A replica can't be started.
    #[error("{0}")]
    Replica(#[from] CreateError),
    /// Another system call failed.
    #[error("{what}: {source}")]
    System {
        /// What was being done.
        what: &'static str,
        /// The I/O error.
        source: io::Error,
    },
}

impl StartError {
    /// Adds the directory and the fix, if the cause is that `data` has no space left.
    #[must_use]
    pub fn explain_full_disk(self, data: &Path) -> Self {
        let cause = match &self {
            Self::Meta(error) => error.io_error(),
            Self::Data { source: LockError::Io { source, .. }, .. }
            | Self::Log(OpenError::Io(source))
            | Self::System { source, .. } => Some(source),
            Self::Data { .. }
            | Self::Log(_)
            | Self::LogGone { .. }
            | Self::Level { .. }
            | Self::Unfinished { .. }
            | Self::Bind { .. }
            | Self::Setting { .. }
            | Self::Replica(_) => None,
        };
        if !matches!(
            cause.map(io::Error::kind),
            Some(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
        ) {
            return self;
        }
        let fix = format!(
            "free at least 32 MiB for the data directory {}, without deleting its files, and start the node again ({self})",
            data.display()
        );
        Self::System { what: "the disk is full", source: io::Error::new(io::ErrorKind::StorageFull, fix) }
    }
}
