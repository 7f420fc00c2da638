//! Sends rule changes to where the rules are stored: a standalone node's files, or the control group.

use std::sync::Arc;
use std::time::Duration;

use leasehold_cluster::{Cluster, Phase};
use leasehold_control::{Command, Control, FeatureLevels, Refusal, Reply, RulesChange};
use leasehold_front::AdminError;
use leasehold_limit::rules::{Domain, StoredOverrides};
use leasehold_model::RulesVersion;
use tokio::time::{Instant, timeout};

use super::forward::forward;
use super::{ClusterRules, FileRules, RulesInForce, Source};
use crate::admin::commands;

/// The timeout for committing a rule change. After it, the operator is told that the outcome is unknown.
pub(super) const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a response waits for this node to activate committed rules; other nodes take about as long. After it, the change
/// is reported as successful anyway.
const ACTIVATION_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a change is retried after conflicts with concurrent ones.
pub(super) const REWRITE_TIMEOUT: Duration = Duration::from_secs(20);

/// Where a node's rules are stored.
#[derive(Clone, Debug)]
pub(crate) enum RuleStore {
    /// Files that this node reads and writes.
    Files(Arc<FileRules>),
    /// The cluster, whose rules this node follows.
    Cluster { rules: Arc<ClusterRules>, cluster: Cluster },
}

impl RuleStore {
    pub(crate) fn in_force(&self) -> &Arc<RulesInForce> {
        match self {
            Self::Files(files) => files.in_force(),
            Self::Cluster { rules, .. } => rules.in_force(),
        }
    }

    /// Validates and activates one domain's rules. With `expected`, only if that is the active version.
    pub(crate) async fn put(
        &self,
        text: &str,
        expected: Option<RulesVersion>,
        actor: &str,
    ) -> Result<RulesVersion, AdminError> {
        match self {
            Self::Files(files) => {
                let text = text.to_owned();
                change_files(Arc::clone(files), move |files| files.put(&text, expected)).await
            }
            Self::Cluster { rules, cluster } => {
                let (in_force, text) = (Arc::clone(rules.in_force()), text.to_owned());
                // The largest file takes far longer to parse than a check may wait for this thread.
                let parsed = run_blocking(move || in_force.parse(&text).map_err(AdminError::Invalid)).await?;
                if let Some(mistake) = parsed.unsupported_at(control_state(cluster)?.feature_level()) {
                    return Err(AdminError::Invalid(vec![mistake.clone()]));
                }
                let Domain { name, source, .. } = parsed;
                refuse_if_synced_from_files(rules)?;
                let keep_overrides = move |old: Option<&str>| {
                    StoredOverrides::of(old.unwrap_or_default())
                        .append_to(&source)
                        .map_err(AdminError::Refused)
                };
                rewrite_domain_text(rules, cluster, &name, expected, actor, Arc::new(keep_overrides)).await
            }
        }
    }

    /// Replaces all rules of a standalone node that has them pushed by a control plane, instead of reading files.
    pub(crate) async fn replace(&self, texts: Vec<(String, String)>) -> Result<(), AdminError> {
        match self.clone() {
            Self::Files(files) if *files.source() == Source::Pushed => {
                run_blocking(move || files.replace(texts)).await
            }
            Self::Files(_) | Self::Cluster { .. } => Err(AdminError::ReadOnly(
                "only a standalone node that was started for it takes pushed rules".to_owned(),
            )),
        }
    }

    /// Removes one domain's rules. With `expected`, only if that is the active version.
    pub(crate) async fn remove(
        &self,
        domain: &str,
        expected: Option<RulesVersion>,
        actor: &str,
    ) -> Result<RulesVersion, AdminError> {
        match self {
            Self::Files(files) => {
                let domain = domain.to_owned();
                change_files(Arc::clone(files), move |files| files.remove(&domain, expected)).await
            }
            Self::Cluster { rules, cluster } => {
                rules.in_force().require_domain(domain)?;
                refuse_if_synced_from_files(rules)?;
                let change = RulesChange { domain: domain.into(), text: None, expected, by: actor.into() };
                change_cluster(rules, cluster, change).await
            }
        }
    }
}

async fn change_files(
    files: Arc<FileRules>,
    change: impl FnOnce(&FileRules) -> Result<RulesVersion, AdminError> + Send + 'static,
) -> Result<RulesVersion, AdminError> {
    run_blocking(move || change(&files)).await
}

pub(super) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, AdminError> + Send + 'static,
) -> Result<T, AdminError> {
    let changed = leasehold_task::spawn_blocking(work).await;
    let interrupted = |_| Err(AdminError::Failed("the write was interrupted; read the rules".to_owned()));
    changed.unwrap_or_else(interrupted)
}

/// This node's replica of the control group, which may be behind.
pub(super) fn control_state(cluster: &Cluster) -> Result<Arc<Control>, AdminError> {
    match &*cluster.phase().borrow() {
        Phase::Member(control) => Ok(Arc::clone(control)),
        Phase::Waiting(why) => Err(AdminError::Unavailable(format!("{why}; nothing was changed"))),
    }
}

fn refuse_if_synced_from_files(rules: &ClusterRules) -> Result<(), AdminError> {
    let why = "this node runs with --follow-rules; edit the rule files of a majority of the nodes";
    rules.rule_file_sync.get().map_or(Ok(()), |_| Err(AdminError::ReadOnly(why.to_owned())))
}

/// Computes a domain's next text from its current one.
type Rewrite = dyn Fn(Option<&str>) -> Result<String, AdminError> + Send + Sync;

/// Changes a domain's text by compare-and-swap. Without `expected`, it starts again after a concurrent change, and then
/// [`forward`]s the edit if it can.
pub(super) async fn rewrite_domain_text(
    rules: &ClusterRules,
    cluster: &Cluster,
    domain: &str,
    expected: Option<RulesVersion>,
    actor: &str,
    edit: Arc<Rewrite>,
) -> Result<RulesVersion, AdminError> {
    let deadline = Instant::now() + REWRITE_TIMEOUT;
    let _rewrite_lock = timeout(REWRITE_TIMEOUT, rules.rewrite_lock.lock()).await;
    if let Some(expected) = expected {
        await_version(rules, expected).await;
    }
    let mut lost_to = None;
    while Instant::now() < deadline {
        let (began, control) = (Instant::now(), control_state(cluster)?);
        let (current, old) =
            (control.rules_version(), control.rules().get(domain).map(|rules| Arc::clone(&rules.text)));
        if let Some(expected) = expected.filter(|&expected| expected > current) {
            return Err(AdminError::Conflict { expected, current });
        }
        let (edit, input) = (Arc::clone(&edit), old.clone());
        let edited = run_blocking(move || edit(input.as_deref())).await;
        // The text now has every change from before this call.
        if lost_to.is_some_and(|winner| winner <= current) {
            let new = edited.clone()?;
            if control.feature_level() >= FeatureLevels::QUOTAS
                && !cluster.leads_control_group()
                && let Some(version) = forward(cluster, (domain, actor), old.clone(), new).await
            {
                await_version(rules, version).await;
                return Ok(version);
            }
        }
        // A failed edit proposes no change, which confirms that it saw the current text.
        let text = edited.as_deref().ok().map(Arc::from).or(old);
        let change = RulesChange {
            domain: domain.into(),
            text,
            expected: expected.or(Some(current)),
            by: actor.into(),
        };
        match change_cluster(rules, cluster, change).await {
            Err(AdminError::Conflict { current, .. }) if expected.is_none() => {
                lost_to.get_or_insert(current);
                await_version(rules, current).await;
                if cluster.leads_control_group() {
                    await_next_change(cluster, current, began.elapsed()).await;
                }
            }
            result => return edited.and(result),
        }
    }
    Err(too_many_changes())
}

/// The winner of a race may have proposed its next change already, so that an immediate retry would lose again. The leader
/// learns first when that one commits, and then wins.
async fn await_next_change(cluster: &Cluster, current: RulesVersion, within: Duration) {
    let mut phase = cluster.phase();
    let changed =
        phase.wait_for(|phase| matches!(phase, Phase::Member(control) if control.rules_version() > current));
    drop(timeout(within, changed).await);
}

pub(super) fn too_many_changes() -> AdminError {
    AdminError::Unavailable("too many changes of rules or overrides at once; retry".into())
}

async fn change_cluster(
    rules: &ClusterRules,
    cluster: &Cluster,
    change: RulesChange,
) -> Result<RulesVersion, AdminError> {
    let expected = change.expected;
    let accepted = cluster.command(Command::Rules(change), Instant::now() + COMMIT_TIMEOUT).await;
    match accepted.map_err(commands::no_reply_error)? {
        Reply::Rules(version) => {
            await_version(rules, version).await;
            Ok(version)
        }
        Reply::Refused(Refusal::RulesConflict(current)) => {
            Err(AdminError::Conflict { expected: expected.unwrap_or(current), current })
        }
        Reply::Refused(Refusal::TooMany(max)) => Err(AdminError::Refused(format!(
            "a cluster holds at most {max} domains; remove one, or tell its rules apart by an attribute within another"
        ))),
        reply @ (Reply::Done | Reply::Map(_) | Reply::Refused(_)) => Err(commands::reply_error(reply)),
    }
}

/// Waits until this node has processed `version` or a later one.
async fn await_version(rules: &ClusterRules, version: RulesVersion) {
    let mut processed_version = rules.processed_version();
    let arrived =
        processed_version.wait_for(|processed| processed.is_some_and(|processed| processed >= version));
    if timeout(ACTIVATION_TIMEOUT, arrived).await.is_err() {
        tracing::warn!(%version, "this node does not follow the cluster's rules yet");
    }
}
