//! The rules of a cluster node, which follow the control group's in version order.
//!
//! Invariant: a set that this node cannot parse leaves the previous one active, and logs an error. The proposing node
//! validated it, so the two must run different builds.

use std::sync::{Arc, OnceLock};

use leasehold_control::{Control, RulesChange};
use leasehold_decide::Region;
use leasehold_limit::KeySecret;
use leasehold_limit::rules::{RuleBook, RuleError, StoredOverrides, join_documents, unsupported_at};
use leasehold_model::RulesVersion;
use tokio::sync::watch;

use super::override_queue::OverrideQueue;
use super::source::{RuleFile, Source};
use super::{ActiveRules, LoadError, RuleCache, RuleFileSync, RulesInForce, parse_domains};
use crate::metrics::Metrics;

/// The rules of a node in a cluster.
#[derive(Debug)]
pub(crate) struct ClusterRules {
    in_force: Arc<RulesInForce>,
    /// The region of this node; may be empty.
    region: String,
    /// The last version processed, whether accepted or rejected. `None`: the control group's rules are not known yet.
    processed_version: watch::Sender<Option<RulesVersion>>,
    cache: Option<RuleCache>,
    /// With `--follow-rules`, the task that proposes changes of the rule files.
    pub(crate) rule_file_sync: OnceLock<Arc<RuleFileSync>>,
    /// Keeps this node's changes from conflicting with each other.
    pub(super) rewrite_lock: tokio::sync::Mutex<()>,
    pub(super) override_queue: OverrideQueue,
}

/// The rules in this node's files, which a cluster is bootstrapped with or synced to: each domain and its text, sorted by
/// domain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ConfiguredRules(Vec<(Arc<str>, Arc<str>)>);

impl ClusterRules {
    /// Starts without a rule set.
    pub(crate) fn new(
        cluster: &str,
        secret: KeySecret,
        metrics: Arc<Metrics>,
        default_domain: Option<String>,
        region: String,
    ) -> Self {
        let source = format!("cluster {cluster}");
        let in_force = RulesInForce::without_rules(source, secret, metrics, default_domain);
        Self {
            in_force: Arc::new(in_force),
            region,
            processed_version: watch::Sender::new(None),
            cache: None,
            rule_file_sync: OnceLock::new(),
            rewrite_lock: tokio::sync::Mutex::default(),
            override_queue: OverrideQueue::default(),
        }
    }

    /// Keeps every rule set in `cache`, which held `cached` at start.
    pub(crate) fn with_cache(self, cache: RuleCache, cached: Option<Arc<RuleBook>>) -> Self {
        if let Some(book) = cached {
            let meters = self.in_force.metrics.meters(&book);
            self.in_force.cached.get_or_init(|| Arc::new(ActiveRules { book, meters, region: None }));
        }
        Self { cache: Some(cache), ..self }
    }

    pub(crate) fn in_force(&self) -> &Arc<RulesInForce> {
        &self.in_force
    }

    /// Subscribes to the last version processed.
    pub(crate) fn processed_version(&self) -> watch::Receiver<Option<RulesVersion>> {
        self.processed_version.subscribe()
    }

    /// Whether this version or a later one has been processed.
    pub(crate) fn has_processed(&self, version: RulesVersion) -> bool {
        self.processed_version.borrow().is_some_and(|processed| processed >= version)
    }

    /// Whether no rules are active yet, and those of `control` are not the ones that this node had before its restart.
    pub(crate) fn differs_from_cached(&self, control: &Control) -> bool {
        self.in_force.cached.get().filter(|_| self.in_force.active().is_none()).is_some_and(|cached| {
            join_documents(cached.book.domains.values().map(|domain| &*domain.source))
                != join_documents(control.rules().values().map(|rules| &*rules.text))
        })
    }

    /// Activates the control group's rules if they are newer. Blocks while it parses the domains that have changed.
    pub(crate) fn activate_from(&self, control: &Control) {
        let version = control.rules_version();
        let Some(cluster) = control.cluster() else { return };
        if self.has_processed(version) {
            return;
        }
        *self.in_force.secret.lock() = KeySecret::new(cluster.secret);
        let region = Region::new(&self.region, cluster.shards, control.map().at_home(&self.region));
        let region = Region::with_shares(region, control.share_map());
        match self.build(control).map(|book| self.in_force.with_meters(book, region)) {
            Ok(first) if self.in_force.active().is_none() => {
                self.in_force.activate_initial(first);
                tracing::info!(%version, "the cluster's rules are in force");
            }
            Ok(next) => drop(self.in_force.accept(next)),
            Err(mistakes) => {
                self.in_force.refuse(mistakes);
                tracing::error!(
                    %version,
                    "the cluster's rules are not understood here: run the same version of the program on all nodes"
                );
            }
        }
        if let (Some(cache), Some(active)) = (&self.cache, self.in_force.active()) {
            cache.write(&active.book);
        }
        self.processed_version.send_replace(Some(version));
    }

    /// The control group's rules, which share their unchanged domains with the active set.
    fn build(&self, control: &Control) -> Result<RuleBook, Vec<RuleError>> {
        let mut unchanged =
            self.in_force.active().map(|active| active.book.domains.clone()).unwrap_or_default();
        let secret = self.in_force.secret();
        unchanged.retain(|name, domain| {
            control.rules().get(name).is_some_and(|rules| rules.text == domain.source)
                && domain.secret == secret.domain(name)
        });
        let changed = control.rules().iter().filter(|(name, _)| !unchanged.contains_key(*name));
        let texts = changed.map(|(name, rules)| (name.to_string(), &*rules.text));
        let (mut book, _) = self.in_force.build(control.rules_version(), control.rules_since(), texts)?;
        book.domains.append(&mut unchanged);
        Ok(book)
    }
}

impl ConfiguredRules {
    /// Reads and validates the rules. Blocks on the disk.
    ///
    /// # Errors
    /// The files are unreadable or invalid.
    pub(crate) fn read(source: &Source, secret: &KeySecret) -> Result<Self, LoadError> {
        Self::parse(&source.read().map_err(LoadError::Read)?, secret).map_err(LoadError::Mistakes)
    }

    pub(super) fn parse(files: &[RuleFile], secret: &KeySecret) -> Result<Self, Vec<RuleError>> {
        let texts = files.iter().map(|file| (file.path.display().to_string(), &*file.text));
        let book = parse_domains(texts, secret).and_then(|domains| RuleBook::new(RulesVersion(0), domains));
        // Keeps each text as it was written, without any overrides from the API.
        let domains = book?.domains;
        Ok(Self(
            domains
                .into_values()
                .map(|domain| (Arc::clone(&domain.name), domain.written_source().into()))
                .collect(),
        ))
    }

    /// Domains and their texts.
    pub(crate) fn texts(&self) -> &[(Arc<str>, Arc<str>)] {
        &self.0
    }

    /// Why the cluster's feature level does not allow them, if it doesn't.
    pub(crate) fn unsupported_by(&self, control: &Control) -> Option<RuleError> {
        unsupported_at(control.feature_level(), &self.0)
    }

    /// Whether bootstrap is incomplete: the cluster has a strict subset of these rules, and has seen no other change.
    pub(crate) fn are_still_being_added(&self, control: &Control) -> bool {
        let known = control.rules();
        let changes = usize::try_from(control.rules_version().0).unwrap_or(usize::MAX);
        changes == known.len() && known.len() < self.0.len() && self.contains_rules_of(control)
    }

    /// The changes that add the missing domains. Each is conditional on the version, so it never follows an operator's
    /// change.
    pub(crate) fn changes_for_missing_domains(&self, control: &Control) -> Vec<RulesChange> {
        if self.unsupported_by(control).is_some() {
            return Vec::new();
        }
        let missing = self.0.iter().filter(|(domain, _)| !control.rules().contains_key(domain));
        let change = |(expected, (domain, text)): (u64, &(Arc<str>, Arc<str>))| RulesChange {
            domain: Arc::clone(domain),
            text: Some(Arc::clone(text)),
            expected: Some(RulesVersion(expected)),
            by: "the configuration".into(),
        };
        (control.rules_version().0..).zip(missing).map(change).collect()
    }

    fn contains_rules_of(&self, control: &Control) -> bool {
        let initial_text =
            |domain: &Arc<str>| self.0.iter().find(|(name, _)| name == domain).map(|(_, text)| text);
        control.rules().iter().all(|(domain, rules)| {
            let (without_overrides, _) = StoredOverrides::split(&rules.text);
            initial_text(domain).is_some_and(|text| **text == *without_overrides)
        })
    }

    /// Whether the cluster has exactly these.
    pub(crate) fn equals_rules_of(&self, control: &Control) -> bool {
        control.rules().len() == self.0.len() && self.contains_rules_of(control)
    }
}

#[cfg(test)]
mod tests;
