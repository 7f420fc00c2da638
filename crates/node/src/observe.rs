//! Records what happens to a node and around it as events for operators.
//!
//! Invariant: it only looks. Nothing waits for it, and what it misses is missing in the feed and nowhere else. What makes an
//! event out of two states is a function of them, in `changes`.

mod changes;

use std::sync::Arc;
use std::time::Duration;

use leasehold_cluster::{Cluster, Happening, LeaderChange, Phase, Warning};
use leasehold_control::Control;
use leasehold_decide::{Decider, Readiness};
use leasehold_front::events::EventKind;
use leasehold_model::RulesVersion;
use leasehold_service::{FallbackWatch, Happened};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, watch};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use crate::authority::NodeAuthority;
use crate::clock;
use crate::core::Core;
use crate::rules::Keeper;

/// How often that is looked at which nobody tells.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// See the module.
pub(crate) struct Observer<A> {
    core: Arc<Core<A>>,
    cluster: Option<Watched>,
    rules: watch::Receiver<RulesVersion>,
    seen: Seen,
}

/// What a node of a cluster is told.
struct Watched {
    cluster: Cluster,
    happenings: broadcast::Receiver<Happening>,
    phase: watch::Receiver<Phase>,
    control: Option<Arc<Control>>,
}

/// What was seen at the last look.
#[derive(Default)]
struct Seen {
    ready: bool,
    reason: String,
    reloads_refused: u64,
    disk_full: bool,
    warnings: Vec<Warning>,
    fallback: FallbackWatch,
}

impl<A: NodeAuthority> Observer<A> {
    /// Listens from now on.
    pub(crate) fn new(core: &Arc<Core<A>>) -> Self {
        let cluster = match &core.keeper {
            Keeper::Files(_) => None,
            Keeper::Cluster { cluster, .. } => {
                let (happenings, mut phase) = (cluster.happenings(), cluster.phase());
                phase.mark_changed();
                Some(Watched { cluster: cluster.clone(), happenings, phase, control: None })
            }
        };
        let mut rules = core.rules.changes();
        rules.mark_changed();
        Self { core: Arc::clone(core), cluster, rules, seen: Seen::default() }
    }

    /// Records until stopped.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let version = env!("CARGO_PKG_VERSION");
        self.record(Happened::new(EventKind::Started, format!("leasehold {version} started")));
        let mut tick = interval(LOOK_EVERY);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                _ = tick.tick() => self.look(),
                changed = self.rules.changed() => if changed.is_ok() { self.rules_changed() } else { return },
                news = news(&mut self.cluster) => self.take(news),
            }
        }
    }

    fn record(&self, happened: Happened) {
        self.core.events.record(clock::wall(), happened);
    }

    fn rules_changed(&mut self) {
        let version = *self.rules.borrow_and_update();
        if version > RulesVersion(0) {
            self.record(Happened::new(
                EventKind::RulesApplied,
                format!("rules of version {version} are in force here"),
            ));
        }
    }

    fn take(&mut self, news: News) {
        let told = match (news, &mut self.cluster) {
            // While a node starts, everybody it finds is new to it, and has no name yet.
            (News::Happened(Happening::Reached(_)), Some(Watched { control: None, .. })) => Vec::new(),
            (News::Happened(happening), Some(watched)) => vec![watched.describe(happening)],
            (News::Phase, Some(watched)) => watched.follow(),
            (News::Missed(missed), _) => {
                tracing::debug!(missed, "events were missed");
                Vec::new()
            }
            (News::Happened(_) | News::Phase, None) => Vec::new(),
        };
        told.into_iter().for_each(|happened| self.record(happened));
    }

    /// Looks at what nobody tells.
    fn look(&mut self) {
        if let Some(active) = self.core.rules.active() {
            self.core.traffic.note(clock::boot(), || {
                let own = active.meters.tallies(&active.book);
                self.core.metrics.leases().decisions.lock().added_to(own)
            });
        }
        let readiness = self.core.readiness();
        let disk_full = self.cluster.as_ref().is_some_and(|watched| watched.cluster.gauges().log_full);
        let refused = self.core.metrics.reloads_refused();
        let fallback = self.seen.fallback.look(self.core.metrics.degraded(), clock::boot());
        let told =
            [self.seen.readiness(readiness), self.seen.disk(disk_full), self.seen.refused(refused), fallback];
        let warnings = self.cluster.as_ref().map(|watched| watched.cluster.warnings()).unwrap_or_default();
        let warned = self.seen.warned(warnings);
        told.into_iter().flatten().chain(warned).for_each(|happened| self.record(happened));
    }
}

/// What a warning is about: it stands while its figures change.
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

impl Seen {
    /// Warnings that came. That one is over stands in the log.
    fn warned(&mut self, now: Vec<Warning>) -> Vec<Happened> {
        let stood = |warning: &&Warning| {
            let same = |known: &Warning| kind(known) == kind(warning) && subject(known) == subject(warning);
            self.warnings.iter().any(same)
        };
        let new = now.iter().filter(|warning| !stood(warning));
        let told = new.map(|warning| {
            let happened = Happened::new(kind(warning), warning.to_string());
            match subject(warning) {
                Some(node) => happened.node(node),
                None => happened,
            }
        });
        let told = told.collect();
        self.warnings = now;
        told
    }

    fn readiness(&mut self, readiness: Readiness) -> Option<Happened> {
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
            (_, true) => Some(Happened::new(EventKind::Ready, "this node is ready for clients")),
            // Of the many words while it starts the first and the last are enough.
            (false, false) => None,
            (true, false) => Some(Happened::new(
                EventKind::NotReady,
                format!("this node is not ready for clients: {reason}"),
            )),
        }
    }

    fn disk(&mut self, full: bool) -> Option<Happened> {
        let was_full = std::mem::replace(&mut self.disk_full, full);
        match (was_full, full) {
            (false, true) => {
                let text = "the disk of this node's log is full: it leads nothing until there is room";
                Some(Happened::new(EventKind::DiskFull, text))
            }
            (true, false) => {
                Some(Happened::new(EventKind::DiskRoom, "there is room for this node's log again"))
            }
            (true, true) | (false, false) => None,
        }
    }

    fn refused(&mut self, refused: u64) -> Option<Happened> {
        let before = std::mem::replace(&mut self.reloads_refused, refused);
        (refused > before).then(|| {
            let text = "rules were refused here; the old ones stay in force: GET /v1/rules says why";
            Happened::new(EventKind::RulesRefused, text)
        })
    }
}

impl Watched {
    fn describe(&self, happening: Happening) -> Happened {
        let name = |node| changes::name(self.control.as_deref(), node);
        match happening {
            Happening::Led(LeaderChange { shard, before, now, leaderless }) => {
                let group = shard
                    .map_or_else(|| "the control group".to_owned(), |shard| format!("shard {}", shard.0));
                let (before, now, without) = (name(before), name(now), leaderless.millis_ceil());
                let text = match without {
                    0 => format!("{group} is led by {now} after {before}"),
                    _ => format!("{group} is led by {now} after {before}; it had no leader for {without} ms"),
                };
                let happened = Happened::new(EventKind::LeaderChanged, text).node(now).took(leaderless);
                happened.shard(shard.map(|shard| shard.0))
            }
            Happening::Reached(node) => {
                let node = name(node);
                Happened::new(EventKind::NodeReached, format!("{node} is connected")).node(node)
            }
            Happening::Lost(node) => {
                let node = name(node);
                Happened::new(EventKind::NodeLost, format!("the connection with {node} is gone")).node(node)
            }
        }
    }

    /// What differs since the last state of the control group that was seen.
    fn follow(&mut self) -> Vec<Happened> {
        let after = match &*self.phase.borrow_and_update() {
            Phase::Member(control) => Arc::clone(control),
            Phase::Waiting(_) => return Vec::new(),
        };
        let before = self.control.replace(Arc::clone(&after));
        before.map(|before| changes::between(&before, &after)).unwrap_or_default()
    }
}

/// What a node of a cluster was told.
enum News {
    Happened(Happening),
    /// So many were missed.
    Missed(u64),
    /// The control group's state may have changed.
    Phase,
}

/// The next of it; never, where there is no cluster.
async fn news(watched: &mut Option<Watched>) -> News {
    let Some(watched) = watched else { return std::future::pending().await };
    tokio::select! {
        happening = watched.happenings.recv() => match happening {
            Ok(happening) => News::Happened(happening),
            Err(RecvError::Lagged(missed)) => News::Missed(missed),
            Err(RecvError::Closed) => std::future::pending().await,
        },
        changed = watched.phase.changed() => match changed {
            Ok(()) => News::Phase,
            Err(_) => std::future::pending().await,
        },
    }
}

#[cfg(test)]
mod tests;
