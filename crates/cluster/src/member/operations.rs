//! The requests that a node can make of its cluster.
//!
//! The futures are boxed, because an `async fn` is compiled again in every crate that awaits it, and these reach all of Raft.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use leasehold_control as control;
use leasehold_model::{NodeId, RequestId, ShardId, TenantId};
use leasehold_router::Unanswered;
use leasehold_shard::{Acquire, Batch, Demand, LimitSpec, Reply};
use tokio::time::Instant;

use super::Cluster;
use crate::inspect::lent::Lent;
use crate::inspect::questions::{Question, Told};
use crate::inspect::recall::Recalled;
use crate::inspect::report::Report;
use crate::rehome::{RehomeError, RetireError, Retirement};

impl Cluster {
    /// Has commands applied by the leaders of their counters' shards; one reply each, in order.
    ///
    /// # Errors
    /// [`Unanswered`].
    #[inline(never)]
    pub fn propose(&self, batch: Batch, deadline: Instant) -> BoxFuture<'_, Result<Vec<Reply>, Unanswered>> {
        Box::pin(async move { self.0.part()?.router.propose(batch, deadline).await })
    }

    /// Decides a check of one counter at once, if this node leads its shard and needs no commit first. `id` is that of a
    /// sidecar's session. `None`: nothing was charged, and it has to be [proposed](Self::propose).
    #[must_use]
    pub fn check_locally(&self, spec: &LimitSpec, demand: Demand, id: Option<RequestId>) -> Option<Reply> {
        self.0.part().ok()?.router.check_locally(spec, demand, id)
    }

    /// What an acquire would be answered. Takes and records nothing.
    ///
    /// # Errors
    /// [`Unanswered`].
    #[inline(never)]
    pub fn preview<'a>(
        &'a self,
        limits: &'a [LimitSpec],
        acquire: &'a Acquire,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Reply, Unanswered>> {
        Box::pin(async move { self.0.part()?.router.preview(limits, acquire, deadline).await })
    }

    /// Has the control group carry out a command.
    ///
    /// # Errors
    /// [`Unanswered`]. What the group refuses is a reply.
    #[inline(never)]
    pub fn command(
        &self,
        command: control::Command,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<control::Reply, Unanswered>> {
        Box::pin(async move { self.0.part()?.router.command(command, deadline).await })
    }

    /// Raises the feature level. If that divides global limits among regions, their used quota is carried over first,
    /// which goes on when the caller stops waiting.
    ///
    /// # Errors
    /// [`RehomeError`]. What the control group refuses is a reply.
    #[inline(never)]
    pub fn raise_level(
        &self,
        level: u32,
        by: Arc<str>,
    ) -> BoxFuture<'_, Result<control::Reply, RehomeError>> {
        Box::pin(async move {
            let rehomer = self.0.part()?.rehomer.clone();
            self.detach(async move { rehomer.raise_level(level, by).await }).await?
        })
    }

    /// What retiring a region that will not return gives up. With `by`, who asks, it is carried out.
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
            let rehomer = self.0.part()?.rehomer.clone();
            self.detach(async move { rehomer.retire(&region, by).await }).await?
        })
    }

    /// Runs `work` until it ends or the node stops, whether or not the caller still waits.
    async fn detach<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Unanswered> {
        let done = tokio::spawn(self.0.stop.clone().run_until_cancelled_owned(work)).await;
        done.ok().flatten().ok_or(Unanswered::Stopping)
    }

    /// How the cluster stands, as all nodes that can be reached say; with the hashes of all states if they are wanted.
    ///
    /// # Errors
    /// [`Unanswered`] while the node belongs to none.
    #[inline(never)]
    pub fn report(&self, hashes: bool) -> BoxFuture<'_, Result<Report, Unanswered>> {
        Box::pin(async move {
            let mut report = self.0.part()?.coordinator.report(hashes).await;
            if !self.0.vitals.rules_settled(report.rules, self.0.clock.boot()) {
                // Gossip lags behind a change, so another version says nothing about the node yet.
                for member in &mut report.members {
                    member.rules = member.rules.filter(|version| *version == report.rules);
                }
            }
            Ok(report)
        })
    }

    /// The `most` leases with the most units out, and all leases in numbers, as the leaders that can be reached say; the
    /// leases of one tenant's counters only, if one is named. More than 1,000 are not told.
    ///
    /// # Errors
    /// [`Unanswered`] while the node belongs to no cluster.
    #[inline(never)]
    pub fn lent(&self, tenant: Option<TenantId>, most: u32) -> BoxFuture<'_, Result<Lent, Unanswered>> {
        Box::pin(async move { Ok(self.0.part()?.coordinator.lent(tenant, most).await) })
    }

    /// What became of a request that was asked under an id, as the leaders that can be reached remember. Charges nothing.
    ///
    /// # Errors
    /// [`Unanswered`] while the node belongs to no cluster.
    #[inline(never)]
    pub fn recall(&self, id: RequestId) -> BoxFuture<'_, Result<Recalled, Unanswered>> {
        Box::pin(async move { Ok(self.0.part()?.coordinator.recall(id).await) })
    }

    /// What all other members say to a question, by their names; those that don't answer in time are told as silent.
    ///
    /// # Errors
    /// [`Unanswered`] while the node belongs to no cluster.
    #[inline(never)]
    pub fn ask_members(
        &self,
        question: Question,
        payload: Bytes,
    ) -> BoxFuture<'_, Result<Vec<Told>, Unanswered>> {
        Box::pin(async move { Ok(self.0.part()?.coordinator.ask_members(question, payload).await) })
    }

    /// Has a shard led by this replica of it.
    ///
    /// # Errors
    /// Why it isn't, in words.
    #[inline(never)]
    pub fn move_leader(&self, shard: ShardId, to: NodeId) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            self.0.part().map_err(|error| error.to_string())?.coordinator.move_leader(shard, to).await
        })
    }

    /// Hands all shards that this node leads to others, before a stop.
    #[inline(never)]
    pub fn hand_over(&self, within: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Ok(part) = self.0.part() {
                part.coordinator.hand_over(within).await;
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
