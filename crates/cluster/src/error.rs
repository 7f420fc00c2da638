//! What can go wrong, by what was asked.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use leasehold_consensus::disk::LockError;
use leasehold_consensus::log::OpenError;
use leasehold_consensus::meta::MetaError;
use leasehold_consensus::runner::CreateError;
use leasehold_control::FeatureLevels;

/// Why a node didn't start. Nothing is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory is another process's, or can't be made.
    #[error("data directory {path}: {source}")]
    Data {
        /// Where.
        path: PathBuf,
        /// Why not.
        source: LockError,
    },
    /// What the node remembers can't be read.
    #[error("{0}")]
    Meta(#[from] MetaError),
    /// The log can't be opened.
    #[error("{0}")]
    Log(#[from] OpenError),
    /// The log was begun and isn't there any more, and with it the votes that the node gave: as the same node it may not
    /// vote again.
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
         that the other nodes run"
    )]
    Level {
        /// The cluster's.
        level: u32,
        /// This program's.
        supported: FeatureLevels,
    },
    /// A snapshot was being restored into the directory, and that didn't end.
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
        /// Where.
        address: SocketAddr,
        /// Why not.
        source: io::Error,
    },
    /// A setting can't be.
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
    /// The system refused something else that a node needs.
    #[error("{what}: {source}")]
    System {
        /// What was being done.
        what: &'static str,
        /// What the system said.
        source: io::Error,
    },
}
