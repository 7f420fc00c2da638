//! Relays the owners' notices to this node's wallet and its connected sidecars. A recall asks a holder to return tokens, and
//! a credit, sent after a reset or refund, invalidates cached denials.
//!
//! Invariant: a recall goes to its holder only. A sidecar that does not read loses its own notices and delays nobody.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use leasehold_lease::EdgeId;
use leasehold_lease::recall::Notice;
use parking_lot::Mutex;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, mpsc};
use tokio::time::{Instant, sleep, sleep_until};

use crate::authority::NodeLeases;

/// Notices in each queue here, and so in one message. A credit lost beyond it leaves a cached denial to expire.
pub(super) const NOTICES_MAX: usize = 4 << 10;
/// A credit is sent a second time after this long, since it may have overtaken the denial that it voids.
const REPEAT_AFTER: Duration = Duration::from_millis(400);
/// How long a credit is kept for sidecars that reconnect: as long as they cache a denial.
const REPLAY_FOR: Duration = Duration::from_secs(60);
/// How long a broker waits for the sub-leases of sidecars that must leave it.
const RECALL_TIMEOUT: Duration = Duration::from_millis(500);
/// It repeats their recall this often, which also keeps their keys from being leased again.
const RECALL_INTERVAL: Duration = Duration::from_millis(10);

/// The notice queues of connected sidecars, and the recent credits.
#[derive(Debug, Default)]
pub(crate) struct Relay {
    subscribers: Mutex<Subscribers>,
    /// The node's own leases, if it is a broker.
    leases: Option<Arc<NodeLeases>>,
}

#[derive(Debug, Default)]
struct Subscribers {
    /// A sidecar that looks for another node can briefly have a second stream to this one.
    edges: BTreeMap<EdgeId, Vec<mpsc::Sender<Notice>>>,
    /// The latest credits, oldest first.
    credits: VecDeque<(Instant, Notice)>,
}

impl Relay {
    pub(super) fn new(leases: Option<Arc<NodeLeases>>) -> Self {
        Self { leases, ..Self::default() }
    }

    /// The notices for a sidecar, beginning with the credits that it may have missed.
    pub(super) fn subscribe(&self, edge: EdgeId) -> mpsc::Receiver<Notice> {
        let (sender, receiver) = mpsc::channel(NOTICES_MAX);
        let mut subscribers = self.subscribers.lock();
        for &(_, credit) in subscribers.credits.iter().filter(|(at, _)| at.elapsed() < REPLAY_FOR) {
            let _ = sender.try_send(credit);
        }
        subscribers.edges.retain(|_, senders| {
            senders.retain(|sender| !sender.is_closed());
            !senders.is_empty()
        });
        subscribers.edges.entry(edge).or_default().push(sender);
        receiver
    }

    /// Relays until the owners are gone.
    pub(super) async fn run(&self, mut notices: broadcast::Receiver<Notice>) {
        let mut repeats = VecDeque::<(Instant, Notice)>::new();
        loop {
            let due = repeats.front().map(|&(due, _)| due);
            let notice = tokio::select! {
                biased;
                received = notices.recv() => match received {
                    Ok(credit @ Notice::Credit { .. }) => {
                        push(&mut repeats, (Instant::now() + REPEAT_AFTER, credit));
                        push(&mut self.subscribers.lock().credits, (Instant::now(), credit));
                        credit
                    }
                    Ok(recall @ Notice::Recall { .. }) => recall,
                    Err(RecvError::Lagged(lost)) => {
                        tracing::debug!(lost, "notices to lease holders were dropped");
                        continue;
                    }
                    Err(RecvError::Closed) => return,
                },
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                    repeats.pop_front().expect("a repeat is due").1
                }
            };
            // Notify the broker first, or its sidecars could fetch the stale denial from it again.
            let recalls = self.leases.as_ref().map_or_else(Vec::new, |leases| leases.notify(notice));
            recalls.into_iter().chain([notice]).for_each(|notice| self.send(notice));
        }
    }

    /// Takes back the sub-leases of slow limits before sidecars are sent away, because no other node could credit them.
    pub(crate) async fn recall_sub_leases(&self) {
        let Some(leases) = &self.leases else { return };
        let deadline = Instant::now() + RECALL_TIMEOUT;
        while Instant::now() < deadline {
            let recalls = leases.recall_sub_leases();
            if recalls.is_empty() {
                return;
            }
            recalls.into_iter().for_each(|recall| self.send(recall));
            sleep(RECALL_INTERVAL).await;
        }
    }

    fn send(&self, notice: Notice) {
        let subscribers = self.subscribers.lock();
        let recipients = match notice {
            Notice::Recall { holder, .. } => subscribers.edges.range(holder..=holder),
            Notice::Credit { .. } => subscribers.edges.range(..),
        };
        for sender in recipients.flat_map(|(_, senders)| senders) {
            let _ = sender.try_send(notice);
        }
    }
}

fn push<T>(queue: &mut VecDeque<T>, item: T) {
    if queue.len() == NOTICES_MAX {
        queue.pop_front();
    }
    queue.push_back(item);
}

#[cfg(test)]
mod tests {
    use leasehold_model::Key;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_recall_reaches_its_holder_and_a_credit_reaches_everybody_twice_and_after_a_reconnect() {
        let (relay, (owner, notices)) = (Relay::default(), broadcast::channel(4));
        let (holder, other) = (relay.subscribe(EdgeId(1)), relay.subscribe(EdgeId(2)));
        // A second stream that ends takes nothing from the first.
        drop(relay.subscribe(EdgeId(1)));
        // A credit goes to every holder, so it reveals only the high half of its key.
        let (recall, credit) =
            (Notice::Recall { key: Key::MIN, holder: EdgeId(1) }, Notice::Credit { key_high: 7 });
        owner.send(recall).unwrap();
        owner.send(credit).unwrap();
        tokio::time::timeout(Duration::from_secs(1), relay.run(notices)).await.unwrap_err();
        let all =
            |mut queue: mpsc::Receiver<_>| std::iter::from_fn(|| queue.try_recv().ok()).collect::<Vec<_>>();
        assert_eq!(all(holder), [recall, credit, credit]);
        assert_eq!(all(other), [credit, credit]);
        assert_eq!(all(relay.subscribe(EdgeId(2))), [credit]);
        tokio::time::sleep(REPLAY_FOR).await;
        assert_eq!(all(relay.subscribe(EdgeId(2))), []);
    }
}
