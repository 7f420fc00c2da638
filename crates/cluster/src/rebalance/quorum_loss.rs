//! A stopping node has leaders close their standing leases, if their shards have no majority without it. They could not
//! commit that later, and the next leaders would charge every counter as after a crash.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use leasehold_consensus::transport::{Incoming, Refusal};
use leasehold_consensus::types::GroupId;
use leasehold_model::{NodeId, ShardId};
use tokio::time::timeout;

use super::change::{ASK_TIMEOUT, check_willing_to_lead};
use crate::context::Context;
use crate::peers::calls;

/// Covers a leader's own wait for its last commit, and a round trip between regions.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Covers the rest of the caller's stop.
const CLOSED_FOR: Duration = Duration::from_secs(2);

/// Handles a `CLOSE_STANDING_LEASE` call. Followers get it too, because one may be taking the group over.
pub(crate) async fn answer(context: Arc<Context>, call: Incoming) -> Result<Bytes, Refusal> {
    context.leaders.keep_standing_lease_closed(call.group, CLOSED_FOR).await;
    Ok(Bytes::new())
}

/// Returns once the leaders of the shards that depend on this node have closed their leases, or failed to.
pub(crate) async fn prepare(context: &Context) {
    let (control, me) = (context.control(), context.node);
    let shards = (0..).map(ShardId).zip(&control.map().shards);
    let shards: Vec<_> = shards.filter(|(_, placement)| placement.replicas.contains(&me)).collect();
    let peers = shards.iter().flat_map(|(_, placement)| placement.replicas.iter().copied());
    let peers: BTreeSet<_> = peers.filter(|&node| node != me && context.connected(node)).collect();
    let stays = async |&node: &NodeId| {
        // A node that is stopping too refuses to lead any group.
        let willing = timeout(ASK_TIMEOUT, check_willing_to_lead(context, GroupId::CONTROL, node)).await;
        (willing == Ok(Ok(()))).then_some(node)
    };
    let staying: BTreeSet<_> = join_all(peers.iter().map(stays)).await.into_iter().flatten().collect();
    let mut closing = Vec::new();
    for (shard, placement) in shards {
        let others = placement.replicas.iter().filter(|node| peers.contains(node));
        if others.clone().filter(|node| staying.contains(node)).count() <= placement.replicas.len() / 2 {
            let (kind, group) = (calls::CLOSE_STANDING_LEASE, GroupId::of_shard(shard));
            closing.extend(
                others.map(|&node| context.transport.call(node, kind, group, Bytes::new(), CLOSE_TIMEOUT)),
            );
        }
    }
    join_all(closing).await;
}
