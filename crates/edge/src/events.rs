//! Polls the sidecar's node, rules, readiness and use of failure modes, and records each change in the event log.

use std::sync::Arc;
use std::time::Duration;

use leasehold_client::{Clock as _, SystemClock};
use leasehold_decide::{Decider as _, Readiness};
use leasehold_front::events::EventKind;
use leasehold_model::RulesVersion;
use leasehold_platform::wall_time;
use leasehold_service::decisions::Reported;
use leasehold_service::{FallbackWatch, NewEvent};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use crate::core::SharedState;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The state at the previous poll. Each method updates one part, and returns the event for a change.
#[derive(Default)]
struct LastState {
    ready: bool,
    /// The connected node.
    node: Option<String>,
    rules: RulesVersion,
    /// Notices when failure modes start and stop deciding checks.
    fallback: FallbackWatch,
}

/// Records until stopped.
pub(crate) async fn record_events(core: Arc<SharedState>, stop: CancellationToken) {
    let text = format!("leasehold {} started as a sidecar", env!("CARGO_PKG_VERSION"));
    core.events.record(wall_time(), NewEvent::new(EventKind::Started, text));
    let mut last = LastState::default();
    // The decision counts that the node has been sent.
    let mut reported = Reported::default();
    let mut tick = interval(POLL_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while stop.run_until_cancelled(tick.tick()).await.is_some() {
        core.record_traffic(&mut reported);
        let node = core.stream.peer().map(|peer| match &*peer.name {
            "" => peer.address.to_string(),
            name => name.to_owned(),
        });
        let rules = core.book().map_or(RulesVersion(0), |book| book.version);
        let events = [
            last.node(node),
            last.rules(rules),
            last.readiness(core.readiness()),
            last.fallback.poll(core.metrics.degraded(), SystemClock.boot()),
        ];
        events.into_iter().flatten().for_each(|event| core.events.record(wall_time(), event));
    }
}

impl LastState {
    fn node(&mut self, node: Option<String>) -> Option<NewEvent> {
        if self.node == node {
            return None;
        }
        let before = std::mem::replace(&mut self.node, node.clone());
        match (before, node) {
            (_, Some(node)) => {
                let text = format!("this sidecar leases from {node}");
                Some(NewEvent::new(EventKind::NodeReached, text).node(node))
            }
            (Some(node), None) => {
                let text =
                    format!("the connection with {node} is gone: leases stay usable until they expire");
                Some(NewEvent::new(EventKind::NodeLost, text).node(node))
            }
            (None, None) => None,
        }
    }

    fn rules(&mut self, rules: RulesVersion) -> Option<NewEvent> {
        let before = std::mem::replace(&mut self.rules, rules);
        (before != rules).then(|| {
            NewEvent::new(EventKind::RulesApplied, format!("rules of version {rules} are in force here"))
        })
    }

    fn readiness(&mut self, readiness: Readiness) -> Option<NewEvent> {
        let was_ready = std::mem::replace(&mut self.ready, readiness == Readiness::Ready);
        match readiness {
            Readiness::Ready if !was_ready => {
                Some(NewEvent::new(EventKind::Ready, "this sidecar is ready for clients"))
            }
            Readiness::NotReady(reason) if was_ready => Some(NewEvent::new(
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
    fn each_change_is_reported_once() {
        let mut last = LastState::default();
        let events = [
            last.node(None),
            last.node(Some("a".to_owned())),
            last.node(Some("a".to_owned())),
            last.node(Some("b".to_owned())),
            last.node(None),
            last.rules(RulesVersion(0)),
            last.rules(RulesVersion(2)),
            last.rules(RulesVersion(2)),
            last.readiness(Readiness::NotReady("starting".to_owned())),
            last.readiness(Readiness::Ready),
            last.readiness(Readiness::Ready),
            last.readiness(Readiness::NotReady("draining".to_owned())),
        ];
        let events: Vec<_> = events.into_iter().map(|event| event.is_some()).collect();
        let expected = [false, true, false, true, true, false, true, false, false, true, false, true];
        assert_eq!(events, expected);
    }
}
