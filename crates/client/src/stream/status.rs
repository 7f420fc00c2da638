//! The primary stream's connection state and statistics.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold_limit::rules::RuleError;
use leasehold_model::NodeId;
use leasehold_wire::lease::Welcome;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Address;
use super::reconnect::IMMEDIATE_ATTEMPTS;
use crate::UpstreamUnavailable;

/// After this long without a connection the upstream counts as unavailable, even if some addresses are untried. It is
/// several times a healthy node's connect time.
const UNAVAILABLE_AFTER: Duration = Duration::from_secs(1);
/// Failed attempts between two warnings: about a minute.
const WARNS_EVERY: u64 = 40;

/// The node at the other end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Where it was reached.
    pub address: Address,
    /// Its id.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Its region.
    pub region: String,
    /// The negotiated feature level.
    pub feature_level: u32,
}

/// A stream's statistics since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts<N = u64> {
    /// Completed handshakes.
    pub connections: N,
    /// Failed connection attempts.
    pub failures: N,
    /// Request batches sent.
    pub messages: N,
    /// Requests sent, including retries.
    pub asks: N,
    /// Responses to requests that were still pending.
    pub answers: N,
    /// Requests that timed out.
    pub expired: N,
    /// Rule sets that failed to parse.
    pub rules_refused: N,
}

pub(super) type Meters = Counts<AtomicU64>;

#[derive(Debug)]
pub(super) struct ConnectionStatus {
    addresses: u64,
    state: Mutex<State>,
    pub(super) meters: Meters,
    /// When the newest parsed rule set arrived, and its errors.
    rule_errors: Mutex<(Instant, Vec<RuleError>)>,
}

#[derive(Debug)]
enum State {
    Connected(Arc<Peer>),
    Disconnected {
        since: Instant,
        /// Failed attempts since the disconnect.
        failures: u64,
        /// The failures that show an outage.
        failures_max: u64,
        why: Arc<str>,
    },
}

impl ConnectionStatus {
    pub(super) fn new(addresses: usize, now: Instant) -> Self {
        let (addresses, why) = (u64::try_from(addresses).unwrap_or(u64::MAX), "not connected yet".into());
        let state = State::Disconnected { since: now, failures: 0, failures_max: addresses, why };
        Self {
            addresses,
            state: Mutex::new(state),
            meters: Meters::default(),
            rule_errors: Mutex::new((now, Vec::new())),
        }
    }

    /// Sets are parsed concurrently, so an earlier one may finish later.
    pub(super) fn parsed_rules(&self, arrived: Instant, errors: &[RuleError]) {
        let mut newest = self.rule_errors.lock();
        if arrived >= newest.0 {
            *newest = (arrived, errors.to_vec());
        }
    }

    pub(super) fn rule_errors(&self) -> Vec<RuleError> {
        self.rule_errors.lock().1.clone()
    }

    pub(super) fn connected(&self, address: &Address, welcome: Welcome) {
        count(&self.meters.connections, 1);
        let Welcome { feature_level, node, node_name, region, asks_max: _ } = welcome;
        let peer = Peer { address: address.clone(), node, name: node_name, region, feature_level };
        *self.state.lock() = State::Connected(Arc::new(peer));
    }

    /// Records a lost connection or a failed attempt.
    pub(super) fn disconnected(&self, why: &str) {
        let mut state = self.state.lock();
        if let State::Disconnected { failures, why: last, .. } = &mut *state {
            count(&self.meters.failures, 1);
            (*failures, *last) = (failures.saturating_add(1), why.into());
        } else {
            // One address may lead to several nodes, and to the one that stops again.
            let failures_max = self.addresses.max(IMMEDIATE_ATTEMPTS);
            *state =
                State::Disconnected { since: Instant::now(), failures: 0, failures_max, why: why.into() };
        }
    }

    /// Rate limits warnings: one for the first failure at each address, then one in [`WARNS_EVERY`].
    pub(super) fn should_warn(&self) -> bool {
        match &*self.state.lock() {
            State::Connected(_) | State::Disconnected { failures: 0, .. } => false,
            State::Disconnected { failures, .. } => {
                *failures <= self.addresses || failures.is_multiple_of(WARNS_EVERY)
            }
        }
    }

    pub(super) fn peer(&self) -> Option<Arc<Peer>> {
        match &*self.state.lock() {
            State::Connected(peer) => Some(Arc::clone(peer)),
            State::Disconnected { .. } => None,
        }
    }

    /// `Some` once enough attempts have failed, or after [`UNAVAILABLE_AFTER`] without a connection.
    pub(super) fn away(&self, now: Instant) -> Option<UpstreamUnavailable> {
        match &*self.state.lock() {
            State::Connected(_) => None,
            State::Disconnected { since, failures, failures_max, why } => {
                let is_away = failures >= failures_max || now.duration_since(*since) >= UNAVAILABLE_AFTER;
                is_away.then(|| UpstreamUnavailable { since: *since, why: Arc::clone(why) })
            }
        }
    }

    pub(super) fn count_expired(&self, amount: usize) {
        count(&self.meters.expired, amount);
    }

    pub(super) fn counts(&self) -> Counts {
        let read = |meter: &AtomicU64| meter.load(Ordering::Relaxed);
        let meters = &self.meters;
        Counts {
            connections: read(&meters.connections),
            failures: read(&meters.failures),
            messages: read(&meters.messages),
            asks: read(&meters.asks),
            answers: read(&meters.answers),
            expired: read(&meters.expired),
            rules_refused: read(&meters.rules_refused),
        }
    }
}

pub(super) fn count(meter: &AtomicU64, amount: usize) {
    meter.fetch_add(u64::try_from(amount).unwrap_or(u64::MAX), Ordering::Relaxed);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn welcome() -> Welcome {
        Welcome {
            feature_level: 1,
            node: NodeId(1),
            node_name: "n".into(),
            region: String::new(),
            asks_max: 1,
        }
    }

    #[tokio::test]
    async fn the_upstream_is_unavailable_once_every_address_failed_or_a_second_passed() {
        let now = Instant::now();
        let status = ConnectionStatus::new(2, now);
        assert_eq!(status.away(now), None);
        status.disconnected("refused");
        assert_eq!(status.away(now), None);
        assert!(status.away(now + UNAVAILABLE_AFTER).is_some());
        status.disconnected("refused as well");
        assert_eq!(status.away(now).map(|away| away.why), Some("refused as well".into()));
    }

    #[tokio::test]
    async fn each_address_that_fails_is_warned_of_and_then_one_attempt_of_many() {
        let status = ConnectionStatus::new(3, Instant::now());
        let warns = |_: &u64| {
            status.disconnected("refused");
            status.should_warn()
        };
        assert_eq!((1..=100).filter(warns).collect::<Vec<_>>(), [1, 2, 3, 40, 80]);
    }

    #[tokio::test]
    async fn a_lost_connection_begins_the_count_anew() {
        let status = ConnectionStatus::new(1, Instant::now());
        status.disconnected("refused");
        status.connected(&Address::Tcp("a:1".into()), welcome());
        assert_eq!(status.away(Instant::now()), None);
        assert_eq!(status.peer().unwrap().name, "n");
        status.disconnected("reset");
        assert_eq!(status.away(Instant::now()), None);
        assert_eq!(status.peer(), None);
        (0..IMMEDIATE_ATTEMPTS).for_each(|_| status.disconnected("refused"));
        assert!(status.away(Instant::now()).is_some());
    }
}
