//! The active rules, which are built and swapped as a whole set.
//!
//! Invariants: an invalid set leaves the old one active, and versions only increase. The sets come from [`files`] on a
//! standalone node, and from [`cluster`] otherwise.

mod atomic_file;
mod cache;
mod cluster;
mod control_watcher;
mod files;
mod follower; // Applies the rule files that a majority of the nodes have.
mod forward;
mod override_queue;
mod overrides;
mod rule_store;
mod source;
mod tree;
mod watcher;

use std::sync::{Arc, OnceLock};

use leasehold_decide::{Region, RuleHistory};
use leasehold_front::{AdminError, DomainStatus, RulesStatus};
use leasehold_limit::KeySecret;
use leasehold_limit::rules::{
    Domain, RuleBook, RuleError, UPLOADED_FILE_NAME, merge_ratelimit, parse, parse_all,
};
use leasehold_model::{RulesVersion, Stamp};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::metrics::{Metrics, RuleMeters};
#[cfg(test)]
pub(crate) use atomic_file::WriteError;
pub(crate) use cache::RuleCache;
pub(crate) use cluster::{ClusterRules, ConfiguredRules};
pub(crate) use control_watcher::ControlWatcher;
pub(crate) use files::{FileRules, LoadError, is_standalone_data};
pub(crate) use follower::RuleFileSync;
pub(crate) use forward::register_edit_handler;
pub(crate) use rule_store::RuleStore;
pub(crate) use source::Source;
pub use source::{EXAMPLE_RULES_YAML, read_rule_tree, rule_files};
pub(crate) use watcher::{RuleFileWatcher, reload};

/// The most errors logged for one reload. The status lists them all.
const MISTAKES_LOGGED_MAX: usize = 50;

/// The rules in force, if any are known yet.
#[derive(Debug)]
pub(crate) struct RulesInForce {
    /// A description of the rules' source, for the status.
    source: String,
    /// The secret that counter keys are hashed with. A cluster's is known before its first rules, and never changes.
    secret: Mutex<KeySecret>,
    metrics: Arc<Metrics>,
    /// The domain of requests that name none. Without rules they all pass, so the log warns of that.
    default_domain: Option<String>,
    pub(crate) history: RuleHistory<RuleMeters>,
    /// What the [`RuleCache`] held at start. Its counter keys are not the cluster's.
    pub(crate) cached: OnceLock<Arc<ActiveRules>>,
    /// Publishes the version after each swap.
    changes: watch::Sender<RulesVersion>,
    reload_history: Mutex<ReloadHistory>,
}

/// One rule set, with its per-rule metrics.
pub(crate) type ActiveRules = leasehold_decide::Active<RuleMeters>;

type DomainFileNames = Vec<(Arc<str>, String)>;

#[derive(Debug, Default)]
struct ReloadHistory {
    mistakes: Vec<RuleError>,
    /// Those of subfolders that are left out until a restart.
    skipped: Vec<RuleError>,
    accepted: u64,
    refused: u64,
}

impl RulesInForce {
    pub(crate) fn without_rules(
        source: String,
        secret: KeySecret,
        metrics: Arc<Metrics>,
        default_domain: Option<String>,
    ) -> Self {
        let (history, reload_history) = (RuleHistory::default(), Mutex::default());
        let changes = watch::Sender::new(RulesVersion(0));
        let secret = Mutex::new(secret);
        Self {
            source,
            secret,
            metrics,
            default_domain,
            history,
            cached: OnceLock::new(),
            changes,
            reload_history,
        }
    }

    /// The rule set in force. `None`: it isn't known yet.
    pub(crate) fn active(&self) -> Option<Arc<ActiveRules>> {
        self.history.active()
    }

    /// Subscribes to the version of the active rules.
    pub(crate) fn changes(&self) -> watch::Receiver<RulesVersion> {
        self.changes.subscribe()
    }

    pub(crate) fn secret(&self) -> KeySecret {
        self.secret.lock().clone()
    }

    /// The version in force; 0 while none is.
    pub(crate) fn version(&self) -> RulesVersion {
        self.active().map_or(RulesVersion(0), |active| active.book.version)
    }

    /// The active rules and the result of the last reload.
    pub(crate) fn status(&self) -> RulesStatus {
        let active = self.active();
        let reload_history = self.reload_history.lock();
        let domains = active.iter().flat_map(|active| active.book.domains.values()).map(domain_status);
        RulesStatus {
            version: active.as_ref().map_or(RulesVersion(0), |active| active.book.version),
            source: self.source.clone(),
            domains: domains.collect(),
            errors: [&reload_history.mistakes[..], &reload_history.skipped].concat(),
            reloads_accepted: reload_history.accepted,
            reloads_refused: reload_history.refused,
        }
    }

    /// Validates one domain's rules.
    ///
    /// # Errors
    /// Every error found.
    pub(crate) fn parse(&self, text: &str) -> Result<Domain, Vec<RuleError>> {
        parse(UPLOADED_FILE_NAME, text, &self.secret())
    }

    /// A domain's active rules.
    ///
    /// # Errors
    /// The domain is unknown. The message lists the known ones.
    fn require_domain(&self, domain: &str) -> Result<Domain, AdminError> {
        let active = self.active();
        let domains = || active.iter().flat_map(|active| active.book.domains.keys());
        if let Some(found) = active.as_ref().and_then(|active| active.book.domains.get(domain)) {
            return Ok(found.clone());
        }
        let names: Vec<_> = domains().map(|name| &**name).collect();
        let there = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        Err(AdminError::NotFound(format!("there is no domain {domain:?}; there are: {there}")))
    }

    /// Parses a rule set from pairs of file name and text.
    fn build<'t>(
        &self,
        version: RulesVersion,
        effective_since: Stamp,
        texts: impl Iterator<Item = (String, &'t str)>,
    ) -> Result<(RuleBook, DomainFileNames), Vec<RuleError>> {
        let domains = parse_domains(texts, &self.secret())?;
        let names = domains.iter().map(|(file, domain)| (Arc::clone(&domain.name), file.clone())).collect();
        Ok((RuleBook { since: effective_since, ..RuleBook::new(version, domains)? }, names))
    }

    /// Registers the metrics of a set that is about to be activated.
    pub(crate) fn with_meters(&self, book: RuleBook, region: Option<Region>) -> ActiveRules {
        ActiveRules { meters: self.metrics.meters(&book), book: Arc::new(book), region }
    }

    /// Activates the initial set, which does not count as a reload.
    fn activate_initial(&self, first: ActiveRules) {
        self.swap(first);
    }

    /// Puts a changed set in force.
    fn accept(&self, mut next: ActiveRules) -> RulesVersion {
        if let Some(previous) = self.active() {
            Arc::make_mut(&mut next.book).follow(&previous.book);
        }
        let version = self.swap(next);
        self.metrics.reload_accepted();
        let mut reload_history = self.reload_history.lock();
        reload_history.mistakes.clear();
        reload_history.accepted += 1;
        tracing::info!(%version, source = self.source, "new rules are in force");
        version
    }

    pub(crate) fn swap(&self, next: ActiveRules) -> RulesVersion {
        let version = next.book.version;
        let next = Arc::new(next);
        let old = self.history.activate(Arc::clone(&next));
        if let Some(old) = &old {
            self.metrics.forget_rules_missing_from(&old.book, &next.book);
        }
        self.metrics.rules_version(version);
        self.changes.send_replace(version);
        self.warn_of_missing(old.as_ref().map(|old| &*old.book), &next.book);
        // The warnings quote attribute values, which stay out of the log.
        for domain in next.book.domains.values().filter(|domain| !domain.warnings().is_empty()) {
            let (warnings, domain) = (domain.warnings().len(), &*domain.name);
            tracing::warn!(
                domain,
                warnings,
                "some rules probably have no effect: run `leasehold rules lint`"
            );
        }
        version
    }

    /// Warns if a domain has lost its rules, or the default domain has none. Their requests are not limited.
    fn warn_of_missing(&self, old: Option<&RuleBook>, new: &RuleBook) {
        for domain in old.map(|old| domains_missing_from(old, new)).unwrap_or_default() {
            tracing::warn!(domain, "this domain has no rules any more: its requests pass without a limit");
        }
        if let Some(domain) = self.default_domain.as_deref().filter(|name| !new.domains.contains_key(*name)) {
            tracing::warn!(
                domain,
                "authorize.domain has no rules: requests that name no domain pass without a limit"
            );
        }
    }

    /// Records a rejected set. Returns whether its errors differ from the previous ones.
    fn refuse(&self, mistakes: Vec<RuleError>) -> bool {
        let mut reload_history = self.reload_history.lock();
        if reload_history.mistakes == mistakes {
            return false;
        }
        for mistake in mistakes.iter().take(MISTAKES_LOGGED_MAX) {
            let place = format!("{}:{}:{}", mistake.file, mistake.line, mistake.column);
            let (field, fix) = (&mistake.field, &mistake.fix);
            tracing::warn!(place, field, fix, "rules refused: {}", mistake.message);
        }
        tracing::warn!(mistakes = mistakes.len(), version = %self.version(), "the old rules stay in force");
        self.metrics.reload_refused();
        reload_history.mistakes = mistakes;
        reload_history.refused += 1;
        true
    }
}

/// Parses pairs of file name and text, and returns the valid domains and all errors. With `MERGE_DOMAIN_CONFIG=true` in the
/// environment, envoyproxy/ratelimit files of one domain are merged.
pub fn parse_rule_files<'t>(
    texts: impl Iterator<Item = (String, &'t str)>,
    secret: &KeySecret,
) -> (Vec<(String, Domain)>, Vec<RuleError>) {
    let (mut domains, mut mistakes) = (Vec::new(), Vec::new());
    for (name, text) in texts {
        match parse_all(&name, text, secret) {
            Ok(found) => domains.extend(found.into_iter().map(|domain| (name.clone(), domain))),
            Err(found) => mistakes.extend(found),
        }
    }
    if std::env::var("MERGE_DOMAIN_CONFIG")
        .is_ok_and(|value| ["true", "t", "1"].contains(&&*value.to_lowercase()))
    {
        domains =
            merge_ratelimit(domains, secret).map_err(|found| mistakes.extend(found)).unwrap_or_default();
    }
    (domains, mistakes)
}

/// As [`parse_rule_files`], all or nothing.
fn parse_domains<'t>(
    texts: impl Iterator<Item = (String, &'t str)>,
    secret: &KeySecret,
) -> Result<Vec<(String, Domain)>, Vec<RuleError>> {
    let (domains, mistakes) = parse_rule_files(texts, secret);
    if mistakes.is_empty() { Ok(domains) } else { Err(mistakes) }
}

/// Domains that had rules and have none now.
fn domains_missing_from<'o>(old: &'o RuleBook, new: &RuleBook) -> Vec<&'o str> {
    let limited =
        |book: &RuleBook, name: &str| book.domains.get(name).is_some_and(|domain| !domain.rules.is_empty());
    let names = old.domains.keys().map(|name| &**name);
    names.filter(|name| limited(old, name) && !limited(new, name)).collect()
}

fn domain_status(domain: &Domain) -> DomainStatus {
    DomainStatus {
        name: domain.name.to_string(),
        rules: domain.rules.len(),
        overrides: domain.rules.iter().map(|rule| rule.overrides.len()).sum(),
    }
}

#[cfg(test)]
mod tests;
