//! The task that sends *transfers*: a leader's requests to move usage to another region's share of a limit.
//! It also tells this node's leaders of refunds in other regions.

use leasehold_lease::recall::Notice;
use leasehold_model::ShardId;
use leasehold_router::Router;
use leasehold_shard::Transfer;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::host::NodeHost;

/// A transfer, and the shard whose leader started it. Leaders bound how many they have in progress.
pub(super) type StartedTransfer = (ShardId, Transfer);

pub(super) async fn run(
    router: Router<NodeHost>,
    mut started: mpsc::UnboundedReceiver<StartedTransfer>,
    stop: CancellationToken,
) {
    let mut notices = router.host().leaders.notifier.subscribe();
    loop {
        tokio::select! {
            Some((shard, transfer)) = started.recv() => drop(leasehold_task::spawn(carry_out(router.clone(), shard, transfer))),
            notice = notices.recv() => {
                // The upper half of a counter's key identifies it in every region.
                if let Ok(Notice::Credit { key_high }) = notice {
                    router.host().leaders.notify_reset_or_refund(key_high);
                }
            }
            () = stop.cancelled() => return,
        }
    }
}

async fn carry_out(router: Router<NodeHost>, shard: ShardId, transfer: Transfer) {
    let reply = router.transfer(&transfer).await;
    router.host().leaders.finish_usage_transfer(shard, &transfer, reply.as_ref()).await;
}
