//! The task that replicates usage between regions. It carries *frames* (batches of usage events) from each
//! shard that this node leads to its *peers*, the shards with the same counters in other regions.
//!
//! Invariant: delivery is best effort. A leader repeats what its peer does not acknowledge. After a timeout, large frames
//! go without their events until one is accepted in time. Those repeats would otherwise keep a slow link congested.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use leasehold_consensus::transport::CallError;
use leasehold_consensus::types::GroupId;
use leasehold_model::{NodeId, ShardId};
use leasehold_router::{Group, Host as _, Leaders, Router, peers};
use leasehold_shard::Frame;
use leasehold_wire::replication::encode_frame;
use tokio::sync::mpsc;

use super::host::NodeHost;
use crate::peers::calls;

/// The most frames that are queued for this task, and the most in flight. A full queue drops new ones.
pub(super) const FRAMES_MAX: usize = 4 << 10;

const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// A frame up to this size stays whole after a timeout, so that a frozen leader's successor gets its events without delay.
const SMALL_FRAME_BYTES: usize = 8 << 10;

/// The sending shard, the receiving region and the frame.
pub(super) type OutgoingFrame = (ShardId, u8, Frame);

/// What the last delivery to a peer has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Delivery {
    Accepted(NodeId),
    /// No node leads it, or none is connected.
    Refused,
    /// This node did not answer in time, and no other leads it.
    TimedOut(NodeId),
}

pub(super) async fn run(router: Router<NodeHost>, mut outgoing: mpsc::Receiver<OutgoingFrame>) {
    let (host, mut in_flight, mut deliveries) = (router.host(), FuturesUnordered::new(), BTreeMap::new());
    loop {
        tokio::select! {
            Some((shard, region, mut frame)) = outgoing.recv(), if in_flight.len() < FRAMES_MAX => {
                // Finds the receiving shard, and addresses the frame to it.
                if let Some(peer) = peers::address(&host.control(), shard, region, &mut frame) {
                    let last = deliveries.get(&peer).copied().unwrap_or(Delivery::Refused);
                    in_flight.push(async move { (peer, deliver(host, peer, last, frame).await) });
                }
            }
            Some((peer, delivery)) = in_flight.next() => {
                deliveries.insert(peer, delivery);
            }
            else => return,
        }
    }
}

async fn deliver(host: &NodeHost, shard: ShardId, last: Delivery, frame: Frame) -> Delivery {
    // `followed` is the leader that this node's replica follows.
    let Leaders::Elsewhere { followed, others } = host.leaders(Group::Shard(shard)) else {
        host.leaders.receive(shard, frame);
        return Delivery::Refused;
    };
    let send = |node, payload: Bytes| async move {
        let bytes = payload.len();
        let sent = host
            .transport
            .call(node, calls::REPLICATE, GroupId::of_shard(shard), payload, CALL_TIMEOUT)
            .await;
        if !sent.as_ref().is_err_and(|error| error.unsent()) {
            host.leaders.meters.count_frame(bytes);
        }
        sent.map(drop)
    };
    try_in_turn(host.node(), last, followed.into_iter().chain(others), frame, send).await
}

/// Sends a frame to the node of the last delivery, and then to the other `candidates`, until one accepts it.
async fn try_in_turn<F: Future<Output = Result<(), CallError>>>(
    me: NodeId,
    last: Delivery,
    candidates: impl Iterator<Item = NodeId>,
    mut frame: Frame,
    send: impl Fn(NodeId, Bytes) -> F,
) -> Delivery {
    let (first, mut is_congested) = match last {
        Delivery::Accepted(node) => (Some(node), false),
        Delivery::Refused => (None, false),
        Delivery::TimedOut(node) => (Some(node), true),
    };
    let (mut payload, mut tried, mut delivery) = (encode_frame(&frame), vec![me], Delivery::Refused);
    for node in first.into_iter().chain(candidates) {
        if tried.contains(&node) {
            continue;
        }
        tried.push(node);
        if is_congested && payload.len() > SMALL_FRAME_BYTES {
            frame.drop_events();
            payload = encode_frame(&frame);
        }
        match send(node, payload.clone()).await {
            Ok(()) => return Delivery::Accepted(node),
            Err(CallError::Deadline) if delivery == Delivery::Refused => {
                (delivery, is_congested) = (Delivery::TimedOut(node), true);
            }
            Err(_) => {}
        }
    }
    delivery
}

#[cfg(test)]
mod tests;
