//! Records what happens to an edge as events for operators: which node it leases from, which rules it decides by, and when
//! answers are what stands in for counters. It only looks.

use std::sync::Arc;
use std::time::Duration;

use leasehold_client::{Clock as _, SystemClock};
use leasehold_decide::{Decider as _, Readiness};
use leasehold_front::events::EventKind;
use leasehold_model::RulesVersion;
use leasehold_service::decisions::Reported;
use leasehold_service::{FallbackWatch, Happened};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use crate::clock;
use crate::core::Core;

/// How often it looks.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// What was seen at the last look.
#[derive(Default)]
struct Seen {
    ready: bool,
    /// The node at the other end.
    node: Option<String>,
    rules: RulesVersion,
    fallback: FallbackWatch,
}

/// Records until stopped.
pub(crate) async fn observe(core: Arc<Core>, stop: CancellationToken) {
    let text = format!("leasehold {} started as a sidecar", env!("CARGO_PKG_VERSION"));
    core.events.record(clock::wall(), Happened::new(EventKind::Started, text));
    let mut seen = Seen::default();
    let mut reported = Reported::default();
    let mut tick = interval(LOOK_EVERY);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while stop.run_until_cancelled(tick.tick()).await.is_some() {
        core.note_traffic(&mut reported);
        let node = core.stream.peer().map(|peer| match &*peer.name {
            "" => peer.address.to_string(),
            name => name.to_owned(),
        });
        let rules = core.book().map_or(RulesVersion(0), |book| book.version);
        let told = [
            seen.node(node),
            seen.rules(rules),
            seen.readiness(core.readiness()),
            seen.fallback.look(core.metrics.degraded(), SystemClock.boot()),
        ];
        told.into_iter().flatten().for_each(|happened| core.events.record(clock::wall(), happened));
    }
}

impl Seen {
    fn node(&mut self, node: Option<String>) -> Option<Happened> {
        if self.node == node {
            return None;
        }
        let before = std::mem::replace(&mut self.node, node.clone());
        match (before, node) {
            (_, Some(node)) => {
                let text = format!("this sidecar leases from {node}");
                Some(Happened::new(EventKind::NodeReached, text).node(node))
            }
            (Some(node), None) => {
                let text = format!("the connection with {node} is gone: leases are spent to their end");
                Some(Happened::new(EventKind::NodeLost, text).node(node))
            }
            (None, None) => None,
        }
    }

    fn rules(&mut self, rules: RulesVersion) -> Option<Happened> {
        let before = std::mem::replace(&mut self.rules, rules);
        (before != rules).then(|| {
            Happened::new(EventKind::RulesApplied, format!("rules of version {rules} are in force here"))
        })
    }

    fn readiness(&mut self, readiness: Readiness) -> Option<Happened> {
        let was_ready = std::mem::replace(&mut self.ready, readiness == Readiness::Ready);
        match readiness {
            Readiness::Ready if !was_ready => {
                Some(Happened::new(EventKind::Ready, "this sidecar is ready for clients"))
            }
            Readiness::NotReady(reason) if was_ready => Some(Happened::new(
                EventKind::NotReady,
                format!("this sidecar is not ready for clients: {reason}"),
            )),
            Readiness::Ready | Readiness::NotReady(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_changed_is_told_once() {
        let mut seen = Seen::default();
        let told = [
            seen.node(None),
            seen.node(Some("a".to_owned())),
            seen.node(Some("a".to_owned())),
            seen.node(Some("b".to_owned())),
            seen.node(None),
            seen.rules(RulesVersion(0)),
            seen.rules(RulesVersion(2)),
            seen.rules(RulesVersion(2)),
            seen.readiness(Readiness::NotReady("starting".to_owned())),
            seen.readiness(Readiness::Ready),
            seen.readiness(Readiness::Ready),
            seen.readiness(Readiness::NotReady("draining".to_owned())),
        ];
        let told: Vec<_> = told.into_iter().map(|told| told.is_some()).collect();
        let expected = [false, true, false, true, true, false, true, false, false, true, false, true];
        assert_eq!(told, expected);
    }
}
