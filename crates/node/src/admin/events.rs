//! Records changes of the node and its cluster in the event log for operators.
//!
//! Invariant: this only observes. Nothing waits for it, and a missed change affects only the event log.

mod changes;

use std::sync::Arc;
use std::time::Duration;

use leasehold_cluster::{Cluster, ClusterEvent, LeaderChange, Phase, Warning};
use leasehold_control::Control;
use leasehold_decide::{Decider, Readiness};
use leasehold_front::events::EventKind;
use leasehold_model::RulesVersion;
use leasehold_service::{FallbackWatch, NewEvent};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, watch};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use crate::authority::NodeAuthority;
use crate::clock;
use crate::core::Core;
use crate::rules::RuleStore;

/// How often state without change notifications is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The background task that turns state changes into events.
pub(crate) struct EventRecorder<A> {
    core: Arc<Core<A>>,
    cluster: Option<ClusterWatch>,
    rules: watch::Receiver<RulesVersion>,
    detector: ChangeDetector,
}

/// A cluster node's subscriptions, and the last control state that it saw.
struct ClusterWatch {
    cluster: Cluster,
    events: broadcast::Receiver<ClusterEvent>,
    phase: watch::Receiver<Phase>,
    control: Option<Arc<Control>>,
}

/// The state at the previous poll. Each method updates one part, and returns the events for the change.
#[derive(Default)]
struct ChangeDetector {
    ready: bool,
    reason: String,
    reloads_refused: u64,
    disk_full: bool,
    warnings: Vec<Warning>,
    /// Detects when checks begin or cease to be answered by their failure mode.
    fallback: FallbackWatch,
}

impl<A: NodeAuthority> EventRecorder<A> {
    /// Subscribes at once, so that no change before [`Self::run`] is missed.
    pub(crate) fn new(core: &Arc<Core<A>>) -> Self {
        let cluster = match &core.rule_store {
            RuleStore::Files(_) => None,
            RuleStore::Cluster { cluster, .. } => {
                let (events, mut phase) = (cluster.events(), cluster.phase());
                phase.mark_changed();
                Some(ClusterWatch { cluster: cluster.clone(), events, phase, control: None })
            }
        };
        let mut rules = core.rules.changes();
        rules.mark_changed();
        Self { core: Arc::clone(core), cluster, rules, detector: ChangeDetector::default() }
    }

    /// Records until stopped.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let version = env!("CARGO_PKG_VERSION");
        self.record(NewEvent::new(EventKind::Started, format!("leasehold {version} started")));
        let mut tick = interval(POLL_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                _ = tick.tick() => self.poll(),
                changed = self.rules.changed() => if changed.is_ok() { self.rules_changed() } else { return },
                update = next_update(&mut self.cluster) => self.handle_update(update),
            }
        }
    }

    fn record(&self, event: NewEvent) {
        self.core.events.record(clock::wall(), event);
    }

    fn rules_changed(&mut self) {
        let version = *self.rules.borrow_and_update();
        if version > RulesVersion(0) {
            self.record(NewEvent::new(
                EventKind::RulesApplied,
                format!("rules of version {version} are in force here"),
            ));
        }
    }

    fn handle_update(&mut self, update: Update) {
        let events = match (update, &mut self.cluster) {
            // At startup every peer is newly connected, and its name is not known yet.
            (Update::Event(ClusterEvent::Reached(_)), Some(ClusterWatch { control: None, .. })) => Vec::new(),
            (Update::Event(event), Some(cluster_watch)) => vec![cluster_watch.describe(event)],
            (Update::Phase, Some(cluster_watch)) => cluster_watch.control_changes(),
            (Update::Missed(missed), _) => {
                tracing::debug!(missed, "events were missed");
                Vec::new()
            }
            (Update::Event(_) | Update::Phase, None) => Vec::new(),
        };
        events.into_iter().for_each(|event| self.record(event));
    }

    /// Polls the state that has no change notifications.
    fn poll(&mut self) {
        if let Some(active) = self.core.rules.active() {
            self.core.traffic.note(clock::boot(), || {
                let own_verdicts_by_rule = active.meters.kept_tallies(&active.book);
                let mut all = self
                    .core
                    .metrics
                    .sidecar_streams()
                    .reported_decisions
                    .lock()
                    .added_to(own_verdicts_by_rule);
                all.retain(|tally| active.book.domains.contains_key(&*tally.domain));
                all
            });
        }
        let readiness = self.core.readiness();
        let disk_full =
            self.cluster.as_ref().is_some_and(|cluster_watch| cluster_watch.cluster.gauges().log_full);
        let refused = self.core.metrics.reloads_refused();
        let fallback = self.detector.fallback.poll(self.core.metrics.degraded(), clock::boot());
        let events = [
            self.detector.on_readiness(readiness),
            self.detector.on_disk_full(disk_full),
            self.detector.on_refused_reloads(refused),
            fallback,
        ];
        let warnings =
            self.cluster.as_ref().map(|cluster_watch| cluster_watch.cluster.warnings()).unwrap_or_default();
        let new_warnings = self.detector.new_warnings(warnings);
        events.into_iter().flatten().chain(new_warnings).for_each(|event| self.record(event));
    }
}

/// Identifies a warning across polls, while its measurements change.
fn subject(warning: &Warning) -> Option<&str> {
    match warning {
        Warning::DiskLow { .. } => None,
        Warning::ClockApart { name, .. } => Some(name),
    }
}

fn kind(warning: &Warning) -> EventKind {
    match warning {
        Warning::DiskLow { .. } => EventKind::DiskLow,
        Warning::ClockApart { .. } => EventKind::Clock,
    }
}

impl ChangeDetector {
    /// Returns an event for each new warning. The end of a warning is only logged.
    fn new_warnings(&mut self, current: Vec<Warning>) -> Vec<NewEvent> {
        let is_known = |warning: &&Warning| {
            let same = |known: &Warning| kind(known) == kind(warning) && subject(known) == subject(warning);
            self.warnings.iter().any(same)
        };
        let new = current.iter().filter(|warning| !is_known(warning));
        let events = new.map(|warning| {
            let event = NewEvent::new(kind(warning), warning.to_string());
            match subject(warning) {
                Some(node) => event.node(node),
                None => event,
            }
        });
        let events = events.collect();
        self.warnings = current;
        events
    }

    fn on_readiness(&mut self, readiness: Readiness) -> Option<NewEvent> {
        let (ready, reason) = match readiness {
            Readiness::Ready => (true, String::new()),
            Readiness::NotReady(reason) => (false, reason),
        };
        if (ready, &reason) == (self.ready, &self.reason) {
            return None;
        }
        let was_ready = std::mem::replace(&mut self.ready, ready);
        self.reason.clone_from(&reason);
        match (was_ready, ready) {
            (_, true) => Some(NewEvent::new(EventKind::Ready, "this node is ready for clients")),
            // Skip the changing reasons during startup.
            (false, false) => None,
            (true, false) => Some(NewEvent::new(
                EventKind::NotReady,
                format!("this node is not ready for clients: {reason}"),
            )),
        }
    }

    fn on_disk_full(&mut self, full: bool) -> Option<NewEvent> {
        let was_full = std::mem::replace(&mut self.disk_full, full);
        match (was_full, full) {
            (false, true) => {
                let text = "the disk of this node's log is full: it leads nothing until there is room";
                Some(NewEvent::new(EventKind::DiskFull, text))
            }
            (true, false) => {
                Some(NewEvent::new(EventKind::DiskRoom, "there is room for this node's log again"))
            }
            (true, true) | (false, false) => None,
        }
    }

    fn on_refused_reloads(&mut self, refused: u64) -> Option<NewEvent> {
        let before = std::mem::replace(&mut self.reloads_refused, refused);
        (refused > before).then(|| {
            let text = "rules were refused here; the old ones stay in force: GET /v1/rules says why";
            NewEvent::new(EventKind::RulesRefused, text)
        })
    }
}

impl ClusterWatch {
    fn describe(&self, event: ClusterEvent) -> NewEvent {
        let name = |node| changes::name(self.control.as_deref(), node);
        match event {
            ClusterEvent::Led(LeaderChange { shard, before: old_leader, now: new_leader, leaderless }) => {
                let group = shard
                    .map_or_else(|| "the control group".to_owned(), |shard| format!("shard {}", shard.0));
                let (old_leader, new_leader, leaderless_ms) =
                    (name(old_leader), name(new_leader), leaderless.millis_ceil());
                let text = match leaderless_ms {
                    0 => format!("{group} is led by {new_leader} after {old_leader}"),
                    _ => format!(
                        "{group} is led by {new_leader} after {old_leader}; it had no leader for {leaderless_ms} ms"
                    ),
                };
                let event = NewEvent::new(EventKind::LeaderChanged, text).node(new_leader).took(leaderless);
                event.shard(shard.map(|shard| shard.0))
            }
            ClusterEvent::Reached(node) => {
                let node = name(node);
                NewEvent::new(EventKind::NodeReached, format!("{node} is connected")).node(node)
            }
            ClusterEvent::Lost(node) => {
                let node = name(node);
                NewEvent::new(EventKind::NodeLost, format!("the connection with {node} is gone")).node(node)
            }
        }
    }

    /// Returns the events for the changes since the previous control state.
    fn control_changes(&mut self) -> Vec<NewEvent> {
        let after = match &*self.phase.borrow_and_update() {
            Phase::Member(control) => Arc::clone(control),
            Phase::Waiting(_) => return Vec::new(),
        };
        let before = self.control.replace(Arc::clone(&after));
        before.map(|before| changes::between(&before, &after)).unwrap_or_default()
    }
}

/// A notification from the cluster.
enum Update {
    Event(ClusterEvent),
    /// The subscription lagged by this many events.
    Missed(u64),
    /// The control group's state may have changed.
    Phase,
}

/// Waits for the next notification. Never completes on a standalone node.
async fn next_update(cluster_watch: &mut Option<ClusterWatch>) -> Update {
    let Some(cluster_watch) = cluster_watch else { return std::future::pending().await };
    tokio::select! {
        event = cluster_watch.events.recv() => match event {
            Ok(event) => Update::Event(event),
            Err(RecvError::Lagged(missed)) => Update::Missed(missed),
            Err(RecvError::Closed) => std::future::pending().await,
        },
        changed = cluster_watch.phase.changed() => match changed {
            Ok(()) => Update::Phase,
            Err(_) => std::future::pending().await,
        },
    }
}

#[cfg(test)]
mod tests;
