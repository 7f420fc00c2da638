//! Keeps a cluster's rules equal to the files that a majority of its nodes have.
//!
//! Invariant: a stale volume mount never rolls rules back. Mounts only move forward and any two
//! majorities share a node, so once a majority has had a set of files, no majority has an older
//! set. A change is conditional on the rules version from before the nodes were polled.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leasehold_cluster::{Cluster, MemberQuery, Phase};
use leasehold_control::{Command, Control, Refusal, Reply, RulesChange};
use leasehold_limit::KeySecret;
use leasehold_limit::rules::{RuleError, StoredOverrides, join_documents};
use leasehold_model::RulesVersion;
use leasehold_wire::peer::{RuleFilesDigest, StatsRequest};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::rule_store::COMMIT_TIMEOUT;
use super::source::RuleFile;
use super::{ConfiguredRules, RulesInForce, Source};

const POLL_EVERY: Duration = Duration::from_secs(1);

/// Polls between two warnings that the files are not in force. A kubelet takes up to 90 seconds to update a mount.
const POLLS_PER_WARNING: u32 = 120;

/// Validation and digests need no secrecy.
const NO_SECRET: KeySecret = KeySecret::new([0; 16]);

/// Polls this node's rule files, and proposes them once a majority has the same.
#[derive(Debug)]
pub(crate) struct RuleFileSync {
    source: Source,
    /// `None` while the files are unreadable or invalid.
    digest: Mutex<Option<RuleFilesDigest>>,
    has_synced: AtomicBool,
}

/// The files at the last poll, and the result of parsing them at a feature level.
struct Reading {
    files: Result<Vec<RuleFile>, RuleError>,
    feature_level: u32,
    rules: Result<ConfiguredRules, Vec<RuleError>>,
}

impl RuleFileSync {
    pub(crate) fn new(source: Source) -> Self {
        Self { source, digest: Mutex::default(), has_synced: AtomicBool::new(false) }
    }

    /// The digest of this node's files, which nodes compare to find a majority.
    pub(crate) fn digest(&self) -> Option<RuleFilesDigest> {
        *self.digest.lock()
    }

    /// Whether the cluster's rules have equalled the files since the start.
    pub(crate) fn has_synced(&self) -> bool {
        self.has_synced.load(Ordering::Relaxed)
    }

    pub(crate) async fn run(self: Arc<Self>, cluster: Cluster, in_force: Arc<RulesInForce>) {
        let (mut last, mut polls_out_of_sync) = (None, 0_u32);
        loop {
            sleep(POLL_EVERY).await;
            let Phase::Member(control) = cluster.phase().borrow().clone() else { continue };
            let (this, state, status, before) =
                (Arc::clone(&self), Arc::clone(&control), Arc::clone(&in_force), last.take());
            last = leasehold_task::spawn_blocking(move || this.read(before, &state, &status)).await.ok();
            let Some(Reading { rules: Ok(rules), .. }) = &last else { continue };
            let (wanted, state) = (rules.clone(), Arc::clone(&control));
            // This compares all rules, and may parse thousands of overrides.
            let Ok(changes) =
                leasehold_task::spawn_blocking(move || changes_with_overrides(&state, &wanted)).await
            else {
                continue;
            };
            if changes.is_empty() {
                self.has_synced.store(true, Ordering::Relaxed);
                polls_out_of_sync = 0;
            } else if let Err(reason) = self.propose(&cluster, control.rules_version(), changes).await {
                polls_out_of_sync = polls_out_of_sync.wrapping_add(1);
                if polls_out_of_sync.is_multiple_of(POLLS_PER_WARNING) {
                    tracing::warn!(reason, "this node's rule files are still not in force");
                } else if polls_out_of_sync == 1 {
                    tracing::info!(reason, "this node's rule files are not in force");
                }
            }
        }
    }

    /// Parses the files if they have changed, and reports their mistakes. Blocks on the disk.
    fn read(&self, last: Option<Reading>, control: &Control, in_force: &RulesInForce) -> Reading {
        let (files, feature_level) =
            (self.source.read().map_err(|error| error.into_rule_error()), control.feature_level());
        let unchanged = last.filter(|last| last.files == files && last.feature_level == feature_level);
        let reading = unchanged.unwrap_or_else(|| {
            let rules = files
                .as_ref()
                .map_err(|mistake| vec![mistake.clone()])
                .and_then(|files| ConfiguredRules::parse(files, &NO_SECRET))
                .and_then(|rules| {
                    rules.unsupported_by(control).map_or(Ok(rules), |mistake| Err(vec![mistake]))
                });
            *self.digest.lock() = rules.as_ref().ok().map(digest);
            in_force.reload_history.lock().mistakes.clear();
            Reading { files, feature_level, rules }
        });
        if let Err(mistakes) = &reading.rules {
            in_force.refuse(mistakes.clone());
        }
        reading
    }

    /// Makes the changes, one domain at a time, if a majority of the nodes has the same files.
    async fn propose(
        &self,
        cluster: &Cluster,
        mut expected: RulesVersion,
        changes: Vec<DomainChange>,
    ) -> Result<(), String> {
        // `Figures` is the query for a node's statistics. Its reply includes the digest.
        let others =
            cluster.query_members(MemberQuery::Figures, StatsRequest { rules_max: 0 }.encode()).await;
        let others = others.map_err(|error| error.to_string())?;
        let digests = others.iter().filter_map(|other| RuleFilesDigest::find_in(other.answer.as_ref()?));
        let (votes, nodes) =
            (1 + digests.filter(|other| Some(*other) == self.digest()).count(), 1 + others.len());
        if votes <= nodes / 2 {
            return Err(format!("{votes} of {nodes} nodes have them, and a majority is needed"));
        }
        for (domain, text) in changes {
            let change =
                RulesChange { domain, text: text?, expected: Some(expected), by: "the rule files".into() };
            let reply = cluster.command(Command::Rules(change), Instant::now() + COMMIT_TIMEOUT).await;
            match reply.map_err(|error| error.to_string())? {
                Reply::Rules(version) => expected = version,
                // Another node is making the change. The next poll compares again.
                Reply::Refused(Refusal::RulesConflict(_)) | Reply::Done | Reply::Map(_) => break,
                Reply::Refused(refusal) => return Err(refusal.to_string()),
            }
        }
        Ok(())
    }
}

fn digest(rules: &ConfiguredRules) -> RuleFilesDigest {
    let text = join_documents(rules.texts().iter().map(|(_, text)| &**text));
    // Deriving a domain's secret hashes its name, so it serves as a hash function here.
    RuleFilesDigest::new(NO_SECRET.domain(&text).to_bytes())
}

/// A domain and its new text, or the reason why its overrides do not fit.
type DomainChange = (Arc<str>, Result<Option<Arc<str>>, String>);

/// The [`changes`], each with the overrides that its domain has stored.
fn changes_with_overrides(control: &Control, rules: &ConfiguredRules) -> Vec<DomainChange> {
    let with_overrides = |(domain, text): (Arc<str>, Option<Arc<str>>)| {
        let stored = StoredOverrides::of(control.rules().get(&domain).map_or("", |current| &current.text));
        (domain, text.map(|text| stored.append_to(&text).map(Arc::from)).transpose())
    };
    changes(control, rules).into_iter().map(with_overrides).collect()
}

/// Each domain that differs, with its new text. Removals come first, to make room at the bound on domains.
fn changes(control: &Control, rules: &ConfiguredRules) -> Vec<(Arc<str>, Option<Arc<str>>)> {
    let (current, wanted) = (control.rules(), rules.texts());
    let without_file =
        current.iter().filter(|(domain, _)| wanted.binary_search_by_key(domain, |(name, _)| name).is_err());
    // A domain with stored overrides is emptied, not removed, so that they survive until its file
    // returns.
    let removed = without_file.map(|(name, current)| {
        let (_without_overrides, overrides) = StoredOverrides::split(&current.text);
        let has_overrides = !overrides.is_empty();
        (Arc::clone(name), has_overrides.then(|| Arc::<str>::from(format!("domain: '{name}'\nlimits: []\n"))))
    });
    let all = removed.chain(wanted.iter().cloned().map(|(name, text)| (name, Some(text))));
    all.filter(|(name, text)| {
        current.get(name).map(|current| StoredOverrides::split(&current.text).0) != text.as_deref()
    })
    .collect()
}
