//! Watches the control group's state, activates its rules on this node, and sets the node's readiness.
//!
//! Invariant: the node is not ready before it has the cluster's rules, including a new cluster's initial ones. A request
//! without rules would be allowed. After a restart, the older rules in its snapshot and log are not activated.

use std::sync::Arc;
use std::time::Duration;

use leasehold_cluster::{Cluster, Phase};
use leasehold_control::{Command, Control, Reply};
use leasehold_front::Readiness;
use leasehold_service::ReadinessGate;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::rules::{ClusterRules, ConfiguredRules, RuleFileSync};

/// How long the bootstrapping node has to propose the initial rules before this node does.
const INITIAL_RULES_DELAY: Duration = Duration::from_secs(1);
/// How often a restarted node checks whether it has caught up, while it holds back its rules.
const CATCH_UP_POLL: Duration = Duration::from_millis(50);
/// The timeout for proposing one domain's rules.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

/// The background task that applies control group changes to this node's rules and readiness.
pub(crate) struct ControlWatcher {
    cluster: Cluster,
    rules: Arc<ClusterRules>,
    readiness_gate: Arc<ReadinessGate>,
    initial: ConfiguredRules,
    /// Whether the cluster still lacks its initial rules. `None`: its state is not known yet.
    awaiting: Option<bool>,
    /// Whether the rules that it last saw may be older than those from before the restart.
    is_replaying: bool,
    sighups: Option<Signal>,
}

impl ControlWatcher {
    /// Installs the SIGHUP handler. Call it before a port opens, because from then on SIGHUP must not end the process.
    pub(crate) fn new(
        cluster: Cluster,
        rules: Arc<ClusterRules>,
        readiness_gate: Arc<ReadinessGate>,
        initial: ConfiguredRules,
    ) -> Self {
        Self {
            cluster,
            rules,
            readiness_gate,
            initial,
            awaiting: None,
            is_replaying: false,
            sighups: signal(SignalKind::hangup()).ok(),
        }
    }

    /// Activates the cluster's rules, if they are known `within` this time. Call it before [`Self::run`].
    pub(crate) async fn wait_for_rules(&mut self, within: Duration) {
        let (mut phase, deadline) = (self.cluster.phase(), Instant::now() + within);
        loop {
            let now = phase.borrow_and_update().clone();
            if self.refresh(now).await || Instant::now() >= deadline {
                return;
            }
            if let Ok(Err(_)) = timeout(CATCH_UP_POLL, phase.changed()).await {
                return;
            }
        }
    }

    /// Runs until `stop`.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let mut phase = self.cluster.phase();
        loop {
            let now = phase.borrow_and_update().clone();
            self.refresh(now).await;
            tokio::select! {
                () = stop.cancelled() => break,
                changed = phase.changed() => if changed.is_err() { break },
                () = sleep(INITIAL_RULES_DELAY), if self.awaiting == Some(true) => self.propose_initial_rules().await,
                () = sleep(CATCH_UP_POLL), if self.is_replaying => {}
                () = next_sighup(&mut self.sighups), if self.rules.rule_file_sync.get().is_none() => {
                    tracing::info!("the cluster keeps the rules: change them by `leasehold rules apply`");
                }
            }
        }
    }

    /// Updates the node's rules and readiness, and returns whether it is ready.
    async fn refresh(&mut self, phase: Phase) -> bool {
        let readiness = self.update(phase).await;
        let is_ready = readiness == Readiness::Ready;
        if self.readiness_gate.set(readiness) && is_ready {
            tracing::info!(version = %self.rules.in_force().version(), "ready");
        }
        is_ready
    }

    /// Proposes the missing initial rules. The node that bootstrapped the cluster may have had none configured.
    async fn propose_initial_rules(&self) {
        if self.rules.rule_file_sync.get().is_some() {
            return;
        }
        let missing = match &*self.cluster.phase().borrow() {
            Phase::Member(control) if self.initial.are_still_being_added(control) => {
                self.initial.changes_for_missing_domains(control)
            }
            Phase::Member(_) | Phase::Waiting(_) => Vec::new(),
        };
        for change in missing {
            let domain = Arc::clone(&change.domain);
            match self.cluster.command(Command::Rules(change), Instant::now() + COMMAND_TIMEOUT).await {
                Ok(Reply::Rules(version)) => {
                    tracing::info!(%domain, %version, "gave the cluster its first rules")
                }
                Ok(reply @ (Reply::Done | Reply::Map(_) | Reply::Refused(_))) => {
                    return tracing::debug!(%domain, ?reply, "the cluster got other first rules");
                }
                Err(error) => return tracing::info!(%domain, %error, "the cluster has no first rules yet"),
            }
        }
    }

    /// Activates the cluster's rules, and returns the resulting readiness.
    async fn update(&mut self, phase: Phase) -> Readiness {
        let control = match phase {
            Phase::Waiting(why) => return Readiness::NotReady(why),
            Phase::Member(control) => control,
        };
        self.is_replaying = !self.cluster.is_control_caught_up() && self.rules.differs_from_cached(&control);
        if self.is_replaying {
            return Readiness::NotReady("this node's rules are catching up".to_owned());
        }
        if let Some(rule_file_sync) = self.rules.rule_file_sync.get().cloned() {
            if self.awaits_files(&control, &rule_file_sync) {
                let why =
                    "waiting for a majority of the nodes to have the same valid rule files; see the log";
                return Readiness::NotReady(why.to_owned());
            }
        } else if self.awaits_initial_rules(&control) {
            let why = "the cluster does not have all of its initial rules yet";
            return Readiness::NotReady(
                self.initial
                    .unsupported_by(&control)
                    .map_or_else(|| why.to_owned(), |error| error.to_string()),
            );
        }
        self.activate(&control).await;
        match self.rules.in_force().active() {
            Some(_) => Readiness::Ready,
            None => {
                Readiness::NotReady("the cluster's rules are not understood here; see the log".to_owned())
            }
        }
    }

    async fn activate(&self, control: &Arc<Control>) {
        let (rules, control) = (Arc::clone(&self.rules), Arc::clone(control));
        if rules.has_processed(control.rules_version()) {
            return;
        }
        // Parsing all rules is slow. A panic in the task is logged.
        drop(leasehold_task::spawn_blocking(move || rules.activate_from(&control)).await);
        // Gossip tells the other nodes which version this one uses.
        self.cluster.set_rules(self.rules.in_force().version());
    }

    /// Whether a cluster that follows files has yet to get its first set, or the rest of it.
    fn awaits_files(&mut self, control: &Control, rule_file_sync: &RuleFileSync) -> bool {
        let was_empty = self.awaiting.unwrap_or(control.rules().is_empty());
        let is_incomplete = control.rules().is_empty() || self.initial.are_still_being_added(control);
        *self.awaiting.insert(was_empty && is_incomplete && !rule_file_sync.has_synced())
    }

    /// Whether the cluster is new and still lacks some of its initial rules.
    fn awaits_initial_rules(&mut self, control: &Control) -> bool {
        let awaiting = self.awaiting.unwrap_or_else(|| {
            let new = control.rules_version().0 == 0;
            if !new && !self.initial.texts().is_empty() && !self.initial.equals_rules_of(control) {
                tracing::warn!(
                    version = %control.rules_version(),
                    "the cluster's rules are not those of the configuration, which count only when a cluster is created: \
                     change them by `leasehold rules apply`, or start the nodes with --follow-rules"
                );
            }
            new
        });
        let awaiting = awaiting && self.initial.are_still_being_added(control);
        self.awaiting = Some(awaiting);
        awaiting
    }
}

async fn next_sighup(sighups: &mut Option<Signal>) {
    match sighups {
        Some(sighups) => drop(sighups.recv().await),
        None => std::future::pending().await,
    }
}
