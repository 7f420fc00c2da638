//! Reassembles, parses and publishes the rule sets that a node sends.
//!
//! Invariant: a set is activated atomically. One that fails to parse leaves the old one active, and an older set of the
//! same cluster never replaces a newer one.

mod cache;

use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_decide::Region;
use leasehold_identity::Name;
use leasehold_limit::KeySecret;
use leasehold_limit::rules::{Domain, RuleBook, RuleError, UPLOADED_FILE_NAME, parse, parse_one};
use leasehold_model::{Key, RulesVersion};
use leasehold_placement::{Shards, ShareMap};
use leasehold_wire::lease::{DOMAINS_MAX, RuleSet};
use tokio::sync::watch;

/// Total size of a set's rule files. Larger sets are rejected, so that a faulty node cannot exhaust a client's memory.
const RULES_BYTES_MAX: usize = 64 << 20;

/// A rule set received from a node.
#[derive(Clone, Debug)]
pub struct KnownRules {
    /// The rules, by domain.
    pub book: Arc<RuleBook>,
    /// The node's region, in which this process's usage also counts.
    pub region: Option<Region>,
    /// The cluster's shard count. 0 means a single shard.
    pub shards: u32,
    /// A fingerprint of the secret from which counter keys are derived.
    origin: [u8; 16],
    /// The set as a node sent it, and that node's region.
    source_set_and_region: Option<Arc<(RuleSet, String)>>,
    /// See [`Self::identity`].
    identity: Option<Arc<Name>>,
}

impl KnownRules {
    /// Parses the texts of rule files without a node. Counter keys are derived from `secret`.
    ///
    /// # Errors
    /// Returns every error in the files.
    pub fn of(
        version: RulesVersion,
        secret: [u8; 16],
        domains: impl IntoIterator<Item = String>,
    ) -> Result<Self, Vec<RuleError>> {
        let secret = KeySecret::new(secret);
        let domains =
            collect_domains(domains.into_iter().map(|text| parse(UPLOADED_FILE_NAME, &text, &secret)))?;
        let book = Arc::new(RuleBook::new(version, domains)?);
        Ok(Self {
            book,
            region: None,
            shards: 0,
            origin: secret.origin(),
            source_set_and_region: None,
            identity: None,
        })
    }

    /// The value that identifies the cluster's key space.
    #[must_use]
    pub const fn origin(&self) -> [u8; 16] {
        self.origin
    }

    /// The identity in the certificate under which a node sent the set. The set has only the domains that it allows.
    #[must_use]
    pub const fn identity(&self) -> Option<&Arc<Name>> {
        self.identity.as_ref()
    }

    pub(super) fn sent_to(self, identity: Option<Arc<Name>>) -> Self {
        Self { identity, ..self }
    }

    /// Whether the home region of the counter's shard is the node's, or there are no regions.
    pub(super) fn is_in_nodes_region(&self, key: Key) -> bool {
        self.source_set_and_region.as_deref().is_some_and(|(set, region)| {
            region.is_empty()
                || Shards::new(set.shards).map_or(true, |shards| set.home_shards.contains(&shards.of(key)))
        })
    }

    /// Whether the owner is in another region, although the node's region is a home too.
    pub(super) fn is_in_other_region(&self, key: Key) -> bool {
        self.source_set_and_region.as_deref().is_some_and(|(set, _)| !set.home_shards.is_empty())
            && !self.is_in_nodes_region(key)
    }

    /// Parses a complete set from a node in `region`. It shares its unchanged domains with `known`.
    ///
    /// # Errors
    /// Returns every parse error. The usual cause is rules written for a later version.
    pub(super) fn read(set: &RuleSet, region: &str, known: Option<&Self>) -> Result<Self, Vec<RuleError>> {
        let known = known.into_iter().flat_map(|known| known.book.domains.values());
        let known: BTreeMap<_, _> = known.map(|domain| (domain.secret.to_bytes(), domain)).collect();
        let domains = collect_domains(set.domains.iter().map(|one| {
            let unchanged = known.get(&one.secret.to_bytes()).filter(|known| *known.source == *one.text);
            unchanged.map_or_else(
                || parse_one(UPLOADED_FILE_NAME, &one.text, &one.secret),
                |&same| Ok(same.clone()),
            )
        }))?;
        let book = RuleBook { since: set.since, ..RuleBook::new(set.version, domains)? };
        let source_set_and_region = Some(Arc::new((set.clone(), region.to_owned())));
        let region = Region::new(region, set.shards, set.home_shards.iter().copied());
        Ok(Self {
            book: Arc::new(book),
            region,
            shards: set.shards,
            origin: set.origin,
            source_set_and_region,
            identity: None,
        })
    }

    /// The same rules in a cluster that may divide global limits.
    pub(super) fn with_shares(self, share_map: Option<ShareMap>) -> Self {
        Self { region: Region::with_shares(self.region, share_map), ..self }
    }

    /// Whether `other` is a later set of the same cluster.
    #[must_use]
    pub fn is_older_than(&self, other: &Self) -> bool {
        self.book.version < other.book.version && !self.supersedes(other)
    }

    /// Whether this set supersedes `known`.
    fn supersedes(&self, known: &Self) -> bool {
        self.origin != known.origin
            || self.book.version > known.book.version
            // A restored backup has a lower version that took effect later.
            || self.book.since > known.book.since
            || self.book.version == known.book.version
                && (self.book.since != known.book.since
                    || self.region != known.region
                    || self.shards != known.shards
                    || self.identity != known.identity)
    }
}

/// Collects all domains, each with its source name for error messages, or else all errors.
fn collect_domains(
    texts: impl Iterator<Item = Result<Domain, Vec<RuleError>>>,
) -> Result<Vec<(String, Domain)>, Vec<RuleError>> {
    let (mut domains, mut errors) = (Vec::new(), Vec::new());
    for parsed in texts {
        match parsed {
            Ok(domain) => domains.push((UPLOADED_FILE_NAME.to_owned(), domain)),
            Err(found) => errors.extend(found),
        }
    }
    if errors.is_empty() { Ok(domains) } else { Err(errors) }
}

/// Activates `next` if it supersedes the current rules, and returns whether it did.
pub(super) fn activate_if_newer(
    rules: &watch::Sender<Option<Arc<KnownRules>>>,
    mut next: KnownRules,
) -> bool {
    let previous = rules.borrow().clone();
    if let Some(previous) = previous {
        if previous.origin != next.origin {
            tracing::warn!(
                "these rules are from another cluster, or from one that lost its data: all counts start anew"
            );
        }
        Arc::make_mut(&mut next.book).follow(&previous.book);
    }
    rules.send_if_modified(|known| {
        if known.as_ref().is_some_and(|known| !next.supersedes(known)) {
            return false;
        }
        *known = Some(Arc::new(next));
        true
    })
}

/// Reassembles a rule set that spans several messages.
#[derive(Debug, Default)]
pub(super) struct RuleSetAssembler {
    partial: Option<RuleSet>,
}

/// Why a rule set was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum AssemblyError {
    #[error("a rule set of version {first} continues with version {next}")]
    Mixed { first: RulesVersion, next: RulesVersion },
    #[error("rules of more than {DOMAINS_MAX} domains, or {RULES_BYTES_MAX} bytes")]
    TooMany,
}

impl RuleSetAssembler {
    /// Adds a message; returns the set that it completes.
    pub(super) fn add(&mut self, part: RuleSet) -> Result<Option<RuleSet>, AssemblyError> {
        let set = match self.partial.take() {
            None => part,
            Some(partial) if partial.version != part.version => {
                return Err(AssemblyError::Mixed { first: partial.version, next: part.version });
            }
            Some(mut partial) => {
                partial.domains.extend(part.domains);
                partial.more = part.more;
                partial
            }
        };
        let bytes: usize = set.domains.iter().map(|one| one.text.len()).sum();
        if set.domains.len() > DOMAINS_MAX || bytes > RULES_BYTES_MAX {
            return Err(AssemblyError::TooMany);
        }
        if set.more {
            self.partial = Some(set);
            return Ok(None);
        }
        Ok(Some(set))
    }
}

#[cfg(test)]
mod tests;
