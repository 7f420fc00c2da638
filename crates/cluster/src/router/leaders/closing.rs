//! Closes standing leases before a handover, a stop or a backup, which would otherwise charge every counter as a crash does.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_consensus::runner::TransferError;
use leasehold_consensus::types::GroupId;
use leasehold_control::FeatureLevels;
use leasehold_model::{Nanos, NodeId};
use leasehold_router::{Leader, Replica};
use tokio::time::{Instant, sleep, timeout};

use super::{Leaders, LedShard, ReplySender};

/// A handover waits this long for the last usage to commit. Then the successor treats it as a crash.
const CLOSE_MAX: Duration = Duration::from_millis(500);
/// Long enough for a backup's thread to take its view of the shard.
const BACKUP_PAUSE: Nanos = Nanos::from_millis(50);
/// Longer than a node takes to stop.
const STOP_MAX: Duration = Duration::from_secs(3_600);
const CLOSE_POLL: Duration = Duration::from_millis(2);

impl LedShard {
    fn keep_closed_until(&self, end: Instant) {
        let mut closed_until = self.closed_until.lock();
        *closed_until = end.max(*closed_until);
    }
}

impl Leaders {
    /// Transfers a group's leadership to another voter, after committing what this node has answered from
    /// memory.
    pub(crate) async fn transfer_leadership(
        &self,
        group: GroupId,
        to: NodeId,
        within: Duration,
    ) -> Result<(), TransferError> {
        self.close_standing_lease(group).await;
        // Resigning gives up the Raft lease, so the successor need not wait for it to expire.
        if self.control.borrow().feature_level() >= FeatureLevels::RESIGNATION {
            self.local_groups.runner.resign(group, to, within).await
        } else {
            self.local_groups.runner.transfer(group, to, within).await
        }
    }

    /// Commits a shard's usage and closes its standing lease, so that handing it over costs its counters nothing.
    async fn close_standing_lease(&self, group: GroupId) {
        self.await_closed(group, Leader::close).await;
    }

    /// The same, and takes no standing lease for `duration`, even if this node becomes the shard's leader only meanwhile.
    pub(crate) async fn keep_standing_lease_closed(self: &Arc<Self>, group: GroupId, duration: Duration) {
        if let Some(led) = group.shard().and_then(|shard| self.hosted_shard(shard)) {
            led.keep_closed_until(Instant::now() + duration);
            self.close_standing_lease(group).await;
        }
    }

    /// The same for a backup, after which the leader soon answers from memory again.
    pub(crate) async fn pause_standing_lease(&self, group: GroupId) {
        self.await_closed(group, |leader, replica| leader.close_for(replica, BACKUP_PAUSE)).await;
    }

    async fn await_closed(&self, group: GroupId, close: fn(&mut Leader<ReplySender>, Replica<'_>) -> bool) {
        let Some(led) = group.shard().and_then(|shard| self.shards.read().get(&shard).cloned()) else {
            return;
        };
        let closing = async {
            while self.with_serving_leader(&led, close) == Some(false) {
                led.work.notify_one();
                sleep(CLOSE_POLL).await;
            }
        };
        if timeout(CLOSE_MAX, closing).await.is_err() {
            tracing::info!(group = group.0, "the standing lease was not closed in time");
        }
    }

    /// Closes the standing leases of all shards before the node stops, even of those whose handover to it is under way.
    pub(crate) async fn close_standing_leases(self: &Arc<Self>) {
        let groups = self.local_groups.runner.groups().into_iter();
        join_all(groups.map(|group| self.keep_standing_lease_closed(group, STOP_MAX))).await;
    }
}
