//! Asking many nodes one thing, all at once.
//!
//! Invariant: it ends within the time that was given, and whoever doesn't answer in it is silent. It is a look from outside:
//! no decision about a request waits for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use leasehold_consensus::transport::{Kind, Transport};
use leasehold_consensus::types::GroupId;
use leasehold_control::Control;
use leasehold_model::NodeId;
use leasehold_placement::Standing;
use leasehold_wire::peer::PeerError;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

/// What is asked.
#[derive(Clone, Debug)]
pub(crate) struct Survey {
    pub(crate) kind: Kind,
    pub(crate) payload: Bytes,
    /// Who doesn't answer within this is silent.
    pub(crate) within: Duration,
}

/// What one node says.
#[derive(Debug)]
pub(crate) struct Heard {
    pub(crate) node: NodeId,
    /// `None`: it is silent.
    pub(crate) answer: Option<Bytes>,
    pub(crate) asked_at: Instant,
    pub(crate) took: Duration,
}

impl Survey {
    /// What these nodes say, in the order in which they do.
    pub(crate) async fn ask(
        &self,
        transport: &Transport,
        nodes: impl IntoIterator<Item = NodeId>,
    ) -> Vec<Heard> {
        let mut asked = JoinSet::new();
        for node in nodes {
            let (Self { kind, payload, within }, transport) = (self.clone(), transport.clone());
            asked.spawn(async move {
                let asked_at = Instant::now();
                let answer = transport.call(node, kind, GroupId::CONTROL, payload, within).await.ok();
                Heard { node, answer, asked_at, took: asked_at.elapsed() }
            });
        }
        asked.join_all().await
    }

    /// What these nodes and this one say, as far as it can be understood: `own` is this one's answer.
    pub(crate) async fn ask_with_own<A>(
        &self,
        (me, transport): (NodeId, &Transport),
        nodes: impl IntoIterator<Item = NodeId>,
        own: impl Future<Output = A>,
        decode: impl Fn(Bytes) -> Result<A, PeerError>,
    ) -> BTreeMap<NodeId, A> {
        let others = nodes.into_iter().filter(|node| *node != me);
        let (own, heard) = tokio::join!(timeout(self.within, own), self.ask(transport, others));
        let understood =
            heard.into_iter().filter_map(|heard| Some((heard.node, decode(heard.answer?).ok()?)));
        understood.chain(own.ok().map(|own| (me, own))).collect()
    }
}

/// The names of all nodes but `me` that weren't given up.
pub(crate) fn others(control: &Control, me: NodeId) -> BTreeMap<NodeId, Arc<str>> {
    let others = control.nodes().values().filter(|node| node.id != me && node.standing != Standing::Dead);
    others.map(|node| (node.id, Arc::clone(&node.name))).collect()
}
