//! A stateless replica: it loads its own rules, and counts in a cluster through a sidecar.
//!
//! Invariant: it never changes the cluster's rules, so a replica with stale files affects only its own answers.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use leasehold_edge::config::Flags;
use leasehold_edge::{Config, Edge, OwnRules, StartOptions};
use leasehold_front::{DomainStatus, RulesStatus};
use leasehold_limit::KeySecret;
use leasehold_limit::rules::{RuleBook, RuleError};
use leasehold_model::RulesVersion;
use leasehold_node::{StartError, parse_rule_files, read_rule_tree};
use tokio::sync::watch;
use tokio::task::block_in_place;

use super::RuleFiles;
use crate::commands::{edge, node};
use crate::failure::Failure;

/// A change applies when two polls agree, so that a file is not read half written.
const POLL_EVERY: Duration = Duration::from_millis(500);

/// The cluster that holds the counters.
pub(super) struct UpstreamCluster {
    pub(super) flags: Flags,
    pub(super) key_prefix: String,
}

pub(super) struct Replica {
    pub(super) edge: Edge,
    loader: Loader,
}

#[derive(Clone)]
struct Loader {
    /// Derives the counter keys until a node has been reached, so it must outlast a reload.
    secret: KeySecret,
    books: watch::Sender<Option<Arc<RuleBook>>>,
    stats: watch::Sender<LoadStats>,
}

#[derive(Clone, Default)]
struct LoadStats {
    accepted: u64,
    refused: u64,
    /// The errors of the last load.
    mistakes: Vec<RuleError>,
}

impl Replica {
    pub(super) async fn start(upstream: &UpstreamCluster, admin: SocketAddr) -> Result<Self, Failure> {
        let config = Config::default().with(upstream.flags.clone());
        let mut config = config.map_err(|message| Failure::usage(anyhow!("LEASEHOLD_REGION: {message}")))?;
        (config.clients.listen, config.admin.listen, config.admin.plaintext) = (None, admin, true);
        config.name = format!("ratelimit {}", leasehold_platform::host_name().trim());
        let (loader, mut options) = (Loader::new(), StartOptions::default());
        let (books, for_status) = (loader.books.subscribe(), loader.clone());
        options.own_rules =
            Some(OwnRules::new(books, move || for_status.status(), upstream.key_prefix.clone()));
        Ok(Self { edge: Edge::start_with(config, options).await.map_err(edge::start_failure)?, loader })
    }

    pub(super) fn replace_rules(&self, files: RuleFiles) -> Result<(), Vec<RuleError>> {
        self.loader.load(&Ok(files))
    }

    /// Loads the folder, and returns the task that loads its changes.
    pub(super) fn follow_files(&self, folder: PathBuf) -> Result<impl Future<Output = ()> + use<>, Failure> {
        let (loader, mut loaded) = (self.loader.clone(), read_rule_tree(&folder));
        loader.load(&loaded).map_err(|mistakes| node::start_failure(StartError::Rules(mistakes)))?;
        Ok(async move {
            let mut previous = loaded.clone();
            loop {
                tokio::time::sleep(POLL_EVERY).await;
                let read = block_in_place(|| read_rule_tree(&folder));
                if read == previous && read != loaded {
                    for mistake in loader.load(&read).err().unwrap_or_default() {
                        tracing::warn!(%mistake, "rules refused: the old rules stay in force");
                    }
                    loaded = previous;
                }
                previous = read;
            }
        })
    }
}

impl Loader {
    fn new() -> Self {
        let (books, stats) = Default::default();
        Self { secret: KeySecret::new(rand::random()), books, stats }
    }

    fn load(&self, files: &Result<RuleFiles, RuleError>) -> Result<(), Vec<RuleError>> {
        let files = files.as_ref().map_err(|mistake| vec![mistake.clone()]);
        let book = files.and_then(|files| block_in_place(|| parse(files, &self.secret)));
        self.stats.send_modify(|stats| {
            let mistakes = book.as_ref().err().cloned().unwrap_or_default();
            stats.accepted += u64::from(book.is_ok());
            stats.refused += u64::from(book.is_err() && mistakes != stats.mistakes);
            stats.mistakes = mistakes;
        });
        let book = book?;
        if book.domains.is_empty() {
            tracing::warn!("there are no rules: all requests pass");
        }
        self.books.send_replace(Some(Arc::new(book)));
        Ok(())
    }

    fn status(&self) -> RulesStatus {
        let (book, stats) = (self.books.borrow().clone().unwrap_or_default(), self.stats.borrow().clone());
        let domains = book.domains.values();
        RulesStatus {
            version: RulesVersion(stats.accepted),
            source: "this replica".to_owned(),
            domains: domains
                .map(|one| DomainStatus { name: one.name.to_string(), rules: one.rules.len(), overrides: 0 })
                .collect(),
            errors: stats.mistakes,
            reloads_accepted: stats.accepted.saturating_sub(1),
            reloads_refused: stats.refused,
        }
    }
}

fn parse(files: &RuleFiles, secret: &KeySecret) -> Result<RuleBook, Vec<RuleError>> {
    let texts = files.iter().map(|(name, text)| (name.clone(), &**text));
    let (domains, mut mistakes) = parse_rule_files(texts, secret);
    // Replicas can disagree on a limit, and only a fixed window keeps its count under both.
    mistakes.extend(domains.iter().filter(|(_, domain)| !domain.is_ratelimit()).map(|(file, _)| RuleError {
        file: file.clone(),
        line: 1,
        column: 1,
        field: "limits".to_owned(),
        message: "with LEASEHOLD_UPSTREAM, only files with `descriptors` load".to_owned(),
        fix: "apply native rules to the cluster, and run `leasehold edge`".to_owned(),
    }));
    if mistakes.is_empty() { RuleBook::new(RulesVersion(0), domains) } else { Err(mistakes) }
}
