//! Assigns versions and timestamps to the rule sets of a standalone node.
//!
//! Invariant: with stored counters, a version is on disk before it is used. A counter ignores limits of a version older
//! than its own, so versions must keep rising across restarts.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use leasehold_limit::rules::RuleError;
use leasehold_model::{RulesVersion, Stamp};

use crate::authority::ShardClock;
use crate::clock;
use crate::rules::atomic_file;
use crate::rules::source::ReadError;

/// The source of rule versions and activation times.
#[derive(Debug)]
pub(super) enum Versions {
    /// Counters are in memory only. Timestamps come from the shard's clock, if there is one.
    InMemory(Option<ShardClock>),
    /// Counters are stored, and `file` has the last version used.
    Stored { file: PathBuf, first: RulesVersion },
}

impl Versions {
    /// Continues after the last version that the data directory has seen.
    pub(super) fn stored_in(data: &Path) -> Result<Self, ReadError> {
        let file = data.join("rules-version");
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
            Self::InMemory(_) => RulesVersion(1),
            Self::Stored { first, .. } => *first,
        }
    }

    /// Records that a version is about to be used.
    pub(super) fn persist(&self, version: RulesVersion) -> Result<(), Vec<RuleError>> {
        let Self::Stored { file, .. } = self else { return Ok(()) };
        atomic_file::write(file, &format!("{}\n", version.0)).map_err(|error| {
            vec![RuleError {
                file: file.display().to_string(),
                line: 0,
                column: 0,
                field: String::new(),
                message: error.to_string(),
                fix: "make the data directory writable, then change the rules again".to_owned(),
            }]
        })
    }

    /// The time from which a new rule set applies.
    pub(super) fn now(&self) -> Stamp {
        match self {
            Self::InMemory(clock) => clock.as_ref().map_or(Stamp::ZERO, ShardClock::now),
            // The shard's clock follows wall time.
            Self::Stored { .. } => Stamp(clock::wall().0),
        }
    }
}
