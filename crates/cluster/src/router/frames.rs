//! The task that replicates usage between regions. It carries *frames* (batches of usage events) from each
//! shard that this node leads to its *peers*, the shards with the same counters in other regions.
//!
//! Invariant: delivery is best effort. A leader repeats what its peer does not acknowledge.

use std::collections::BTreeMap;
use std::time::Duration;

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

/// The sending shard, the receiving region and the frame.
pub(super) type OutgoingFrame = (ShardId, u8, Frame);

pub(super) async fn run(router: Router<NodeHost>, mut outgoing: mpsc::Receiver<OutgoingFrame>) {
    let (host, mut in_flight, mut last_leaders) = (router.host(), FuturesUnordered::new(), BTreeMap::new());
    loop {
        tokio::select! {
            Some((shard, region, mut frame)) = outgoing.recv(), if in_flight.len() < FRAMES_MAX => {
                // Finds the receiving shard, and addresses the frame to it.
                if let Some(peer) = peers::address(&host.control(), shard, region, &mut frame) {
                    let last = last_leaders.get(&peer).copied().flatten();
                    in_flight.push(async move { (peer, deliver(host, peer, last, frame).await) });
                }
            }
            Some((peer, leader)) = in_flight.next() => {
                last_leaders.insert(peer, leader);
            }
            else => return,
        }
    }
}

/// Tries each node that may lead `shard`, and returns the one that does.
async fn deliver(host: &NodeHost, shard: ShardId, last: Option<NodeId>, frame: Frame) -> Option<NodeId> {
    // `followed` is the leader that this node's replica follows.
    let Leaders::Elsewhere { followed, others } = host.leaders(Group::Shard(shard)) else {
        host.leaders.receive(shard, frame);
        return None;
    };
    let (payload, mut tried) = (encode_frame(&frame), vec![host.node()]);
    for node in last.into_iter().chain(followed).chain(others) {
        if tried.contains(&node) {
            continue;
        }
        tried.push(node);
        let sent = host
            .transport
            .call(node, calls::REPLICATE, GroupId::of_shard(shard), payload.clone(), CALL_TIMEOUT)
            .await;
        if !sent.as_ref().is_err_and(|error: &CallError| error.unsent()) {
            host.leaders.meters.count_frame(payload.len());
        }
        if sent.is_ok() {
            return Some(node);
        }
    }
    None
}
