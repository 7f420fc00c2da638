//! Admin queries that one node sends to all others. The payloads are opaque here; the caller supplies the handlers.
//!
//! Invariant: no check waits for a query. A node that times out is listed without an answer.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use leasehold_consensus::transport::{Access, Incoming, Kind, Refusal, Transport};
use leasehold_model::NodeId;
use leasehold_task::run_blocking;

use crate::context::Context;
use crate::peers::calls;
use crate::peers::fan_out::{FanOut, PeerReply, other_member_names};

const TIMEOUT: Duration = Duration::from_secs(1);

/// The kind of an admin query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberQuery {
    /// The names of the connected sidecars.
    EdgeNames,
    /// The node's most frequently checked keys.
    TopKeys,
    /// The node's statistics.
    Figures,
}

/// One member's reply to a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberReply {
    /// The node.
    pub node: NodeId,
    /// Its name.
    pub name: Arc<str>,
    /// `None` if the call failed or timed out.
    pub answer: Option<Bytes>,
}

impl MemberQuery {
    const fn kind(self) -> Kind {
        match self {
            Self::EdgeNames => calls::EDGE_NAMES,
            Self::TopKeys => calls::TOP_KEYS,
            Self::Figures => calls::STATS,
        }
    }
}

/// Registers the handler of a query. It runs on a blocking thread, and returns `None` for a malformed payload.
pub(crate) fn register_handler(
    transport: &Transport,
    query: MemberQuery,
    answer: impl Fn(Bytes) -> Option<Bytes> + Send + Sync + 'static,
) {
    let answer = Arc::new(answer);
    let answer = move |call: Incoming| {
        let answer = Arc::clone(&answer);
        async move { run_blocking(&answer, |answer| answer(call.payload)).await.ok_or(Refusal::Malformed) }
    };
    transport.register(query.kind(), Access::Members, answer);
}

/// Queries all other members that are not dead.
pub(crate) async fn ask_all(context: &Context, query: MemberQuery, payload: Bytes) -> Vec<MemberReply> {
    let names = other_member_names(&context.control(), context.node);
    let fan_out = FanOut { kind: query.kind(), payload, within: TIMEOUT };
    let responses = fan_out.call(&context.transport, names.keys().copied()).await;
    let to_reply = |PeerReply { node, answer, .. }| {
        Some(MemberReply { node, name: Arc::clone(names.get(&node)?), answer })
    };
    let mut replies: Vec<_> = responses.into_iter().filter_map(to_reply).collect();
    replies.sort_by(|a, b| a.name.cmp(&b.name));
    replies
}
