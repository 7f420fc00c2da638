//! Injects latency into outgoing frames, to emulate several regions on one machine.
//!
//! Invariant: frames keep their order and their delays overlap, so throughput is unaffected. Without a delay the clock
//! is never read. Handshakes and calls of non-members are never delayed.

use std::sync::Arc;
use std::time::Duration;

use leasehold_model::NodeId;
use tokio::time::Instant;

/// Returns the one-way delay to a node.
pub type Delays = Arc<dyn Fn(NodeId) -> Duration + Send + Sync>;

/// The injected delay to one peer.
#[derive(Clone, Default)]
pub(super) struct PeerDelay(Option<(NodeId, Delays)>);

impl PeerDelay {
    pub(super) fn to(node: Option<NodeId>, delays: Option<Delays>) -> Self {
        Self(node.zip(delays))
    }

    /// When a frame queued now may be written; `None` means immediately.
    pub(super) fn due(&self) -> Option<Instant> {
        let (node, delays) = self.0.as_ref()?;
        let delay = delays(*node);
        (delay > Duration::ZERO).then(|| Instant::now() + delay)
    }
}
