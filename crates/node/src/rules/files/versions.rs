//! Assigns versions and timestamps to the rule sets of a standalone node.
//!
//! Invariant: with stored counters, a version is on disk before it is used. A counter ignores limits of a version older
//! than its own, so versions must keep rising across restarts.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use leasehold_limit::rules::RuleBook;
use leasehold_model::{RulesVersion, Stamp};

use crate::authority::ShardClock;
use crate::clock;
use crate::rules::atomic_file::{self, WriteError};
use crate::rules::source::ReadError;

const VERSION_FILE: &str = "rules-version";
/// A digest of the last rule set, and the Unix time in nanoseconds at which it took effect.
const SINCE_FILE: &str = "rules-since";

/// The source of rule versions.
#[derive(Debug)]
pub(super) enum Versions {
    /// Counters are in memory only.
    InMemory,
    /// Counters are stored, and `file` has the last version used.
    Stored { file: PathBuf, first: RulesVersion },
}

impl Versions {
    /// Continues after the last version that the data directory has seen.
    pub(super) fn stored_in(data: &Path) -> Result<Self, ReadError> {
        let file = data.join(VERSION_FILE);
        let last = match std::fs::read_to_string(&file) {
            Ok(text) => text.trim().parse::<u64>().map_err(std::io::Error::other),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
            Err(error) => Err(error),
        };
        let last = last.map_err(|source| ReadError { path: file.clone(), source })?;
        Ok(Self::Stored { file, first: RulesVersion(last.saturating_add(1)) })
    }

    pub(super) const fn first(&self) -> RulesVersion {
        match self {
            Self::InMemory => RulesVersion(1),
            Self::Stored { first, .. } => *first,
        }
    }

    /// Records that a version is about to be used.
    pub(super) fn persist(&self, version: RulesVersion) -> Result<(), WriteError> {
        let Self::Stored { file, .. } = self else { return Ok(()) };
        atomic_file::write(file, &format!("{}\n", version.0))
    }

    /// Dates a rule set that is about to be activated. By that time, sidecars tell a restarted node's rules from earlier ones.
    /// With stored counters, the limits of unchanged rules keep their older time, from which those counters refill.
    pub(super) fn date(&self, book: &mut RuleBook, clock: Option<&ShardClock>) {
        // The shard's clock starts at wall time.
        book.since = clock.map_or_else(|| Stamp(clock::wall().0), ShardClock::now);
        let Self::Stored { file, .. } = self else { return };
        let file = file.with_file_name(SINCE_FILE);
        let hashes = book.domains.values().map(|domain| domain.secret.session(domain.source.as_bytes()));
        let digest = format!("{:032x} ", hashes.fold(0, u128::wrapping_add));
        let stored = std::fs::read_to_string(&file).unwrap_or_default();
        if let Some(Ok(since)) = stored.strip_prefix(&digest).map(|since| since.trim().parse()) {
            book.follow(&RuleBook { since: Stamp(since), ..book.clone() });
        } else if let Err(error) = atomic_file::write(&file, &format!("{digest}{}\n", book.since.0)) {
            tracing::warn!(%error, "after a restart, these rules will count as changed");
        }
    }
}

/// Whether a standalone node has used this data directory.
pub(crate) fn is_standalone_data(data: &Path) -> bool {
    data.join(VERSION_FILE).exists()
}
