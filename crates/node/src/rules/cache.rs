//! A copy of the cluster's rules in a node's data directory.
//!
//! A node that restarts without a quorum cannot tell which entries of its log are committed, so it
//! has no rules, or only the older ones of a snapshot. The copy says what to answer proxies meanwhile. It
//! never becomes the active rule set, and a node starts without it too.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use leasehold_limit::KeySecret;
use leasehold_limit::rules::{RuleBook, join_documents};
use leasehold_model::RulesVersion;

use super::{atomic_file, parse_domains};
use crate::files::read_text;

/// The same size limit as for a sidecar's rules. A larger file is ignored.
const BYTES_MAX: usize = 64 << 20;

/// The file that holds the cached rules.
#[derive(Clone, Debug)]
pub(crate) struct RuleCache(PathBuf);

impl RuleCache {
    pub(crate) fn in_directory(data: &Path) -> Self {
        Self(data.join("rules.cache"))
    }

    /// Whether the node has had a cluster's rules before. Blocks on the disk.
    pub(crate) fn exists(&self) -> bool {
        self.0.exists()
    }

    /// Blocks on the disk.
    pub(crate) fn read(&self, secret: &KeySecret) -> Option<RuleBook> {
        let name = self.0.display().to_string();
        let text = match read_text(&self.0, BYTES_MAX) {
            Err(error) if error.kind() == ErrorKind::NotFound => return None,
            Ok(text) if text.is_empty() => return None,
            read => read.ok(),
        };
        let domains = text.and_then(|text| parse_domains([(name.clone(), &*text)].into_iter(), secret).ok());
        let book = domains.and_then(|domains| RuleBook::new(RulesVersion(0), domains).ok());
        if book.is_none() {
            tracing::warn!(path = name, "ignoring the unreadable rule cache");
        }
        book
    }

    /// Blocks on the disk.
    pub(super) fn write(&self, book: &RuleBook) {
        let text = join_documents(book.domains.values().map(|domain| &*domain.source));
        if let Err(error) = atomic_file::write(&self.0, &text) {
            tracing::warn!(%error, "cannot write the rule cache");
        }
    }
}
