//! A *fan-out* sends one call to many nodes concurrently, and collects the replies.
//!
//! Invariant: a fan-out ends within its timeout, and nodes that are late have no answer. No check waits for a fan-out.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use leasehold_consensus::transport::{Kind, Transport};
use leasehold_consensus::types::GroupId;
use leasehold_control::Control;
use leasehold_model::NodeId;
use leasehold_placement::NodeState;
use leasehold_wire::peer::PeerError;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

/// The call to send.
#[derive(Clone, Debug)]
pub(crate) struct FanOut {
    pub(crate) kind: Kind,
    pub(crate) payload: Bytes,
    /// The timeout.
    pub(crate) within: Duration,
}

/// One node's result.
#[derive(Debug)]
pub(crate) struct PeerReply {
    pub(crate) node: NodeId,
    /// `None` if the call failed or timed out.
    pub(crate) answer: Option<Bytes>,
    pub(crate) asked_at: Instant,
    pub(crate) took: Duration,
}

impl FanOut {
    /// Calls `nodes`, and returns the results in order of completion.
    pub(crate) async fn call(
        &self,
        transport: &Transport,
        nodes: impl IntoIterator<Item = NodeId>,
    ) -> Vec<PeerReply> {
        let mut calls = JoinSet::new();
        for node in nodes {
            let (Self { kind, payload, within }, transport) = (self.clone(), transport.clone());
            calls.spawn(async move {
                let asked_at = Instant::now();
                let answer = transport.call(node, kind, GroupId::CONTROL, payload, within).await.ok();
                PeerReply { node, answer, asked_at, took: asked_at.elapsed() }
            });
        }
        calls.join_all().await
    }

    /// Calls `nodes`, and evaluates `own` as this node's reply. Omits replies that are late or cannot be decoded.
    pub(crate) async fn call_including_self<A>(
        &self,
        (me, transport): (NodeId, &Transport),
        nodes: impl IntoIterator<Item = NodeId>,
        own: impl Future<Output = A>,
        decode: impl Fn(Bytes) -> Result<A, PeerError>,
    ) -> BTreeMap<NodeId, A> {
        let others = nodes.into_iter().filter(|node| *node != me);
        let (own, replies) = tokio::join!(timeout(self.within, own), self.call(transport, others));
        let decoded = replies.into_iter().filter_map(|reply| Some((reply.node, decode(reply.answer?).ok()?)));
        decoded.chain(own.ok().map(|own| (me, own))).collect()
    }
}

/// The names of all other nodes that are not dead.
pub(crate) fn other_member_names(control: &Control, me: NodeId) -> BTreeMap<NodeId, Arc<str>> {
    let others = control.nodes().values().filter(|node| node.id != me && node.standing != NodeState::Dead);
    others.map(|node| (node.id, Arc::clone(&node.name))).collect()
}
