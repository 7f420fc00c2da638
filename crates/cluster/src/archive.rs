//! A whole cluster in one file: put together by a running cluster, looked at without one, and made into the beginning of
//! another.
//!
//! Invariant: a file is good as a whole or refused with the part that isn't. What it holds of each group is what that
//! group's leader had applied at one moment; the moments of two groups are some time apart. It names counters (the cluster's
//! secret is in it), so whoever has the file can tell whose counters are whose.

mod dir;
pub(crate) mod export;
mod file;
pub(crate) mod gather;
mod restore;
mod summary;

pub use file::{ArchiveError, Section};
pub use gather::{ArchiveStream, SaveError};
pub use restore::{Counted, RestoreError, RestoreInto, Restored, restore};
pub use summary::{ArchiveSummary, PartSummary, read};
