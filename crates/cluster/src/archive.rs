//! Backup and restore. An archive is one file with the state of every Raft group of a cluster.
//!
//! Invariant: an archive is either valid as a whole or rejected, with an error that names the damaged part. Each group's
//! state is consistent, but different groups are saved at different times. The file contains the cluster's secret, so
//! anyone who has it can link counters to attribute values.
//!
//! Each leader serves its group's state (`export`), and one node collects those (`gather`). Each becomes a *part* of the file.

mod dir;
pub(crate) mod export;
mod file;
pub(crate) mod gather;
mod restore;
mod summary;

// An error names the `Section` of the file that is damaged.
pub use file::{ArchiveError, Section};
pub use gather::{ArchiveStream, SaveError};
// `ElapsedTime` chooses how a restore treats the time since the backup.
pub use restore::{ElapsedTime, RestoreError, RestoreInto, Restored, restore};
pub use summary::{ArchiveSummary, PartSummary, read};

// The former name of [`ElapsedTime`].
pub use ElapsedTime as Counted;
