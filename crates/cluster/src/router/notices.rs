//! Sends the notices of this node's leaders to the lease holders at every node.
//!
//! Invariant: no reply waits for a notice. A lost recall is repeated when the denied request polls again.

use std::sync::Arc;
use std::time::Duration;

use leasehold_consensus::transport::Transport;
use leasehold_control::Control;
use leasehold_lease::recall::Notice;
use leasehold_model::NodeId;
use leasehold_wire::lease::encode_notices;
use tokio::sync::{Semaphore, broadcast, watch};
use tokio::time::{Instant, sleep_until};

use crate::peers::calls;
use crate::peers::fan_out::{FanOut, other_member_names};

/// The most notices queued for this node's subscribers. At the bound, the oldest are dropped.
const QUEUED_MAX: usize = 4 << 10;
/// The most broadcasts in progress. At the bound, notices reach only this node.
const SENDING_MAX: usize = 4 << 10;
/// How many times a message is sent to a node that does not acknowledge it.
const ATTEMPTS_MAX: usize = 3;
/// The time between those attempts: longer than a round trip between regions.
const RETRY_INTERVAL: Duration = Duration::from_millis(400);

/// Broadcasts notices to local subscribers and to other nodes.
#[derive(Debug)]
pub(crate) struct Notifier {
    node: NodeId,
    transport: Transport,
    control: watch::Receiver<Arc<Control>>,
    subscribers: broadcast::Sender<Notice>,
    sending: Arc<Semaphore>,
}

impl Notifier {
    pub(crate) fn new(node: NodeId, transport: Transport, control: watch::Receiver<Arc<Control>>) -> Self {
        let (subscribers, sending) =
            (broadcast::Sender::new(QUEUED_MAX), Arc::new(Semaphore::new(SENDING_MAX)));
        Self { node, transport, control, subscribers, sending }
    }

    pub(crate) fn subscribe(&self) -> broadcast::Receiver<Notice> {
        self.subscribers.subscribe()
    }

    /// Hands notices to the subscribers of every node.
    pub(crate) fn publish(&self, notices: &[Notice]) {
        if !notices.is_empty() {
            self.deliver(notices);
            self.send_to_peers(notices);
        }
    }

    /// Hands notices to this node's subscribers, if it has any.
    pub(crate) fn deliver(&self, notices: &[Notice]) {
        for &notice in notices {
            let _ = self.subscribers.send(notice);
        }
    }

    /// An owner does not know which node a holder is connected to, so all of them get every notice.
    fn send_to_peers(&self, notices: &[Notice]) {
        let Ok(permit) = Arc::clone(&self.sending).try_acquire_owned() else { return };
        let fan_out =
            FanOut { kind: calls::NOTICES, payload: encode_notices(notices), within: RETRY_INTERVAL };
        let mut nodes: Vec<_> = other_member_names(&self.control.borrow(), self.node).into_keys().collect();
        let transport = self.transport.clone();
        leasehold_task::spawn(async move {
            for _ in 0..ATTEMPTS_MAX {
                let next = Instant::now() + RETRY_INTERVAL;
                let responses = fan_out.call(&transport, nodes).await;
                nodes = responses.iter().filter(|peer| peer.answer.is_none()).map(|peer| peer.node).collect();
                if nodes.is_empty() {
                    break;
                }
                sleep_until(next).await;
            }
            drop(permit);
        });
    }
}
