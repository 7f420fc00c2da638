//! Rules that a sidecar loads locally. It then uses the cluster only for counters, as
//! envoyproxy/ratelimit uses Redis.
//!
//! Invariant: sidecars of one cluster with the same key prefix derive the same counter keys. Their rules all carry the
//! cluster's version, so each request is decided by its own sidecar's limit, and a fixed window keeps its count.

use std::sync::Arc;

use leasehold_client::KnownRules;
use leasehold_front::RulesStatus;
use leasehold_limit::KeySecret;
use leasehold_limit::rules::{RuleBook, UPLOADED_FILE_NAME, parse};
use tokio::sync::watch;

/// A subscription to locally loaded rules, and the prefix of their counter keys.
#[derive(Clone)]
pub struct OwnRules {
    pub(crate) books: watch::Receiver<Option<Arc<RuleBook>>>,
    pub(crate) status: Arc<dyn Fn() -> RulesStatus + Send + Sync>,
    key_prefix: String,
}

impl OwnRules {
    /// Follows `books`, which hold envoyproxy/ratelimit domains parsed with any secret. Checks fail until the first arrives.
    /// `status` reports how they have loaded.
    #[must_use]
    pub fn new(
        books: watch::Receiver<Option<Arc<RuleBook>>>,
        status: impl Fn() -> RulesStatus + Send + Sync + 'static,
        key_prefix: String,
    ) -> Self {
        Self { books, status: Arc::new(status), key_prefix }
    }

    /// `book` with the counter keys of the cluster that sent `node_rules`. Takes as long as parsing it.
    pub(crate) fn with_cluster_keys(&self, book: &RuleBook, node_rules: &KnownRules) -> Option<RuleBook> {
        let secret_fingerprint = node_rules.origin();
        let secret = KeySecret::new(KeySecret::new(secret_fingerprint).domain(&self.key_prefix).to_bytes());
        let domains = book.domains.iter().map(|(name, domain)| {
            Some((Arc::clone(name), parse(UPLOADED_FILE_NAME, &domain.source, &secret).ok()?))
        });
        Some(RuleBook { domains: domains.collect::<Option<_>>()?, ..*node_rules.book })
    }
}

impl std::fmt::Debug for OwnRules {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OwnRules").finish_non_exhaustive()
    }
}
