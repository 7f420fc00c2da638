//! The requests that a node can make of its cluster.
//!
//! The futures are boxed, because an `async fn` is compiled again in every crate that awaits it, and these reach all of Raft.
//!
//! The `rehomer` adds and retires regions. The `coordinator` runs rebalancing, status reports and backups.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt as _};
use leasehold_consensus::transport::{Access, Incoming, Refusal};
use leasehold_consensus::types::GroupId;
use leasehold_control as control;
use leasehold_model::future::box_in_place;
use leasehold_model::{NodeId, RequestId, ShardId, Stamp, TenantId};
use leasehold_router::RequestError;
use leasehold_shard::{Acquire, Batch, Demand, LimitSpec, Reply};
use tokio::time::Instant;

use super::Cluster;
use crate::inspect::leases::LeaseReport;
use crate::inspect::queries::{MemberQuery, MemberReply};
use crate::inspect::report::Report;
use crate::inspect::request_status::RequestOutcome;
use crate::peers::calls::RULES_EDIT;
use crate::rehome::{RehomeError, RetireError, Retirement};

impl Cluster {
    /// Sends commands to the leaders of their shards. Returns one reply per command, in order.
    ///
    /// # Errors
    /// [`RequestError`].
    #[inline(never)]
    pub fn propose(
        &self,
        batch: Batch,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Vec<Reply>, RequestError>> {
        box_in_place(|| async move { self.0.services()?.router.propose(batch, deadline).await })
    }

    /// Decides a check of one counter at once, if this node leads its shard and needs no commit first. `id` is that of a
    /// sidecar's session. `None`: nothing was charged, and it has to be [proposed](Self::propose).
    #[must_use]
    pub fn check_locally(&self, spec: &LimitSpec, demand: Demand, id: Option<RequestId>) -> Option<Reply> {
        self.0.services().ok()?.router.check_locally(spec, demand, id)
    }

    /// The time by a shard's clock, if this node serves that shard.
    #[must_use]
    pub fn shard_time(&self, shard: ShardId) -> Option<Stamp> {
        self.0.services().ok()?.router.shard_time(shard)
    }

    /// Evaluates an acquire without charging or recording anything.
    ///
    /// # Errors
    /// [`RequestError`].
    #[inline(never)]
    pub fn preview<'a>(
        &'a self,
        limits: &'a [LimitSpec],
        acquire: &'a Acquire,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Reply, RequestError>> {
        box_in_place(|| async move { self.0.services()?.router.preview(limits, acquire, deadline).await })
    }

    /// Submits a command to the control group.
    ///
    /// # Errors
    /// [`RequestError`]. A refusal is a reply, not an error.
    #[inline(never)]
    pub fn command(
        &self,
        command: control::Command,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<control::Reply, RequestError>> {
        Box::pin(async move { self.0.services()?.router.command(command, deadline).await })
    }

    /// Raises the feature level. If that divides global limits among regions, their used quota is carried over first,
    /// which goes on when the caller stops waiting.
    ///
    /// # Errors
    /// [`RehomeError`]. A refusal is a reply, not an error.
    #[inline(never)]
    pub fn raise_level(
        &self,
        level: u32,
        by: Arc<str>,
    ) -> BoxFuture<'_, Result<control::Reply, RehomeError>> {
        Box::pin(async move {
            let rehomer = self.0.services()?.rehomer.clone();
            self.detach(async move { rehomer.raise_level(level, by).await }).await?
        })
    }

    #[cfg(test)]
    pub(crate) fn rehomer(&self) -> crate::rehome::Rehomer {
        self.0.services().expect("the node is a member").rehomer.clone()
    }

    /// Retires a region that will not return, and reports what is lost. `by` is the author for the audit log; without it,
    /// this is a dry run.
    ///
    /// # Errors
    /// [`RetireError`].
    #[inline(never)]
    pub fn retire(
        &self,
        region: String,
        by: Option<Arc<str>>,
    ) -> BoxFuture<'_, Result<Retirement, RetireError>> {
        Box::pin(async move {
            let rehomer = self.0.services()?.rehomer.clone();
            self.detach(async move { rehomer.retire(&region, by).await }).await?
        })
    }

    /// Runs `work` until it ends or the node stops, whether or not the caller still waits.
    async fn detach<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, RequestError> {
        let done = tokio::spawn(self.0.stop.clone().run_until_cancelled_owned(work)).await;
        // It may have been done in part.
        done.ok().flatten().ok_or(RequestError::Deadline)
    }

    /// Collects the status of all reachable nodes, with state hashes if `hashes` is set.
    ///
    /// # Errors
    /// [`RequestError`] while the node belongs to no cluster.
    #[inline(never)]
    pub fn report(&self, hashes: bool) -> BoxFuture<'_, Result<Report, RequestError>> {
        Box::pin(async move {
            let mut report = self.0.services()?.coordinator.report(hashes).await;
            if !self.0.readiness.gossip_had_time_to_report(report.rules, self.0.clock.boot()) {
                // Gossip lags behind a change, so a different rules version does not yet mean that the node
                // is behind.
                for member in &mut report.members {
                    member.rules = member.rules.filter(|version| *version == report.rules);
                }
            }
            Ok(report)
        })
    }

    /// Collects lease totals, and the `most` leases with the most outstanding tokens, from all reachable leaders. `tenant`
    /// filters the list. Each leader reports at most 1,000 leases.
    ///
    /// # Errors
    /// [`RequestError`] while the node belongs to no cluster.
    #[inline(never)]
    pub fn leases(
        &self,
        tenant: Option<TenantId>,
        most: u32,
    ) -> BoxFuture<'_, Result<LeaseReport, RequestError>> {
        Box::pin(async move { Ok(self.0.services()?.coordinator.leases(tenant, most).await) })
    }

    /// The former name of [`Self::leases`].
    #[deprecated(note = "use `leases`")]
    pub fn lent(
        &self,
        tenant: Option<TenantId>,
        most: u32,
    ) -> BoxFuture<'_, Result<LeaseReport, RequestError>> {
        self.leases(tenant, most)
    }

    /// Looks up a request's outcome in the reply caches of all reachable leaders. Charges nothing.
    ///
    /// # Errors
    /// [`RequestError`] while the node belongs to no cluster.
    #[inline(never)]
    pub fn request_status(&self, id: RequestId) -> BoxFuture<'_, Result<RequestOutcome, RequestError>> {
        Box::pin(async move { Ok(self.0.services()?.coordinator.request_status(id).await) })
    }

    /// The former name of [`Self::request_status`].
    #[deprecated(note = "use `request_status`")]
    pub fn recall(&self, id: RequestId) -> BoxFuture<'_, Result<RequestOutcome, RequestError>> {
        self.request_status(id)
    }

    /// Sends a query to all other members. Replies are sorted by name, and have no answer if the member timed out.
    ///
    /// # Errors
    /// [`RequestError`] while the node belongs to no cluster.
    #[inline(never)]
    pub fn query_members(
        &self,
        query: MemberQuery,
        payload: Bytes,
    ) -> BoxFuture<'_, Result<Vec<MemberReply>, RequestError>> {
        Box::pin(async move { Ok(self.0.services()?.coordinator.query_members(query, payload).await) })
    }

    /// Sends an edit of the rules to the control group's leader. `None` if that is this node or unknown, or the call fails.
    #[inline(never)]
    pub fn forward_rules_edit(&self, payload: Bytes, within: Duration) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(async move {
            let leader = self.0.services().ok()?.runner.leadership(GroupId::CONTROL)?.borrow().leader;
            let leader = leader.filter(|&leader| leader != self.0.data.node())?;
            self.0.transport.call(leader, RULES_EDIT, GroupId::CONTROL, payload, within).await.ok()
        })
    }

    /// Registers the handler for [`Self::forward_rules_edit`]. It returns `None` for a malformed payload.
    pub fn register_rules_edit_handler(
        &self,
        answer: impl Fn(Bytes) -> BoxFuture<'static, Option<Bytes>> + Send + Sync + 'static,
    ) {
        self.0.transport.register(RULES_EDIT, Access::Members, move |call: Incoming| {
            answer(call.payload).map(|reply| reply.ok_or(Refusal::Malformed))
        });
    }

    /// Transfers a shard's leadership to its replica on `to`.
    ///
    /// # Errors
    /// A message for the operator.
    #[inline(never)]
    pub fn move_leader(&self, shard: ShardId, to: NodeId) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            self.0.services().map_err(|error| error.to_string())?.coordinator.move_leader(shard, to).await
        })
    }

    /// Hands all shards that this node leads to others, before a stop.
    #[inline(never)]
    pub fn hand_over(&self, within: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Ok(services) = self.0.services() {
                services.coordinator.hand_over(within).await;
            }
        })
    }

    /// Leaves the network and closes the log. The node comes back as itself when it is started with the same directory.
    #[inline(never)]
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.0.shutdown().await;
        })
    }
}
