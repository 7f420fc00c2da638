//! The entry point to a member's background work: rebalancing, status reports and backups.
//!
//! Invariant: nothing here is on the request path. If it stalls or fails, shards keep serving where they are.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use leasehold_consensus::transport::Access;
use leasehold_model::{NodeId, RequestId, ShardId, TenantId, WallTime};
use leasehold_shard::Bounds;
use leasehold_wire::peer::StatusRequest;
use tokio_util::sync::CancellationToken;

use crate::archive::export::{self, Backups};
use crate::archive::{ArchiveStream, SaveError, gather};
use crate::context::Context;
use crate::inspect::leases::{self, LeaseReport};
use crate::inspect::queries::{self, MemberQuery, MemberReply};
use crate::inspect::report::{self, Report};
use crate::inspect::request_status::{self, RequestOutcome};
use crate::inspect::status;
use crate::peers::calls;
use crate::rebalance::{balance, change, plan, quorum_loss};
use crate::rehome::Rehomer;
use crate::router::Router;

/// Clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct Coordinator {
    context: Arc<Context>,
    backups: Arc<Backups>,
}

impl Coordinator {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { backups: Arc::new(Backups::new(Arc::clone(&context))), context }
    }

    /// Registers the handlers for peers' status, change and export calls.
    pub(crate) fn serve(&self) {
        let context = Arc::clone(&self.context);
        self.context
            .transport
            .register(calls::STATUS, Access::Members, move |call| status::answer(Arc::clone(&context), call));
        let context = Arc::clone(&self.context);
        self.context
            .transport
            .register(calls::CHANGE, Access::Members, move |call| change::answer(Arc::clone(&context), call));
        let context = Arc::clone(&self.context);
        self.context
            .transport
            .register(calls::LEASES, Access::Members, move |call| leases::answer(Arc::clone(&context), call));
        let context = Arc::clone(&self.context);
        self.context.transport.register(calls::REPLY_LOOKUP, Access::Members, move |call| {
            std::future::ready(request_status::answer(&context, call))
        });
        let context = Arc::clone(&self.context);
        self.context.transport.register(calls::CLOSE_STANDING_LEASE, Access::Members, move |call| {
            quorum_loss::answer(Arc::clone(&context), call)
        });
        let backups = Arc::clone(&self.backups);
        self.context
            .transport
            .register(calls::EXPORT, Access::Members, move |call| export::answer(Arc::clone(&backups), call));
    }

    /// Starts leader balancing and the planner. The planner acts only while this node leads the control group.
    pub(crate) fn run(&self, stop: &CancellationToken) {
        let (context, ended) = (Arc::clone(&self.context), stop.clone());
        leasehold_task::spawn(async move { ended.run_until_cancelled(plan::run(context)).await });
        let (context, ended) = (Arc::clone(&self.context), stop.clone());
        leasehold_task::spawn(async move { ended.run_until_cancelled(balance::run(context)).await });
    }

    /// Collects the status of all reachable nodes, with state hashes if `hashes` is set.
    pub(crate) async fn report(&self, hashes: bool) -> Report {
        report::gather(&self.context, hashes).await
    }

    /// The state of the replicas on every reachable node, this one included.
    pub(crate) async fn statuses(&self, within: Duration) -> status::Statuses {
        let request = StatusRequest { groups: Vec::new(), hash: false };
        status::ask_all(&self.context, self.context.reachable_nodes(), &request, within).await
    }

    /// Collects the outstanding leases from all reachable leaders.
    pub(crate) async fn leases(&self, tenant: Option<TenantId>, most: u32) -> LeaseReport {
        leases::gather(&self.context, tenant, most).await
    }

    /// Looks a request up in the reply caches of all reachable leaders.
    pub(crate) async fn request_status(&self, id: RequestId) -> RequestOutcome {
        request_status::gather(&self.context, id).await
    }

    /// Starts streaming an archive of the cluster.
    ///
    /// # Errors
    /// [`SaveError`] if the stream cannot start.
    pub(crate) fn archive(&self, wall: WallTime) -> Result<ArchiveStream, SaveError> {
        gather::start(&self.backups, wall)
    }

    /// Creates the component that adds and retires regions. Call it once per node.
    pub(crate) fn rehomer(&self, router: Router, bounds: Bounds) -> Rehomer {
        Rehomer {
            context: Arc::clone(&self.context),
            backups: Arc::clone(&self.backups),
            router,
            bounds,
            level_raise_lock: Arc::default(),
        }
    }

    /// Sends a query to all other members.
    pub(crate) async fn query_members(&self, query: MemberQuery, payload: Bytes) -> Vec<MemberReply> {
        queries::ask_all(&self.context, query, payload).await
    }

    /// Transfers a shard's leadership to `to`, and makes that its preferred leader.
    ///
    /// # Errors
    /// A message for the operator.
    pub(crate) async fn move_leader(&self, shard: ShardId, to: NodeId) -> Result<(), String> {
        balance::move_leader(&self.context, shard, to).await
    }

    /// Transfers all leaderships before shutdown, and refuses new ones. Groups that are not transferred in time hold an
    /// election.
    pub(crate) async fn hand_over(&self, within: Duration) {
        self.context.stopping.store(true, Ordering::SeqCst);
        // As a preferred leader, this node would campaign first in those elections.
        for group in self.context.runner.groups() {
            self.context.runner.prefer(group, false);
        }
        balance::hand_over(&self.context, within).await;
        // If the other nodes are stopping too, there may be no majority for this later.
        self.context.leaders.close_standing_leases().await;
    }

    /// Closes this node's standing leases, and those that their leaders cannot close without it.
    pub(crate) async fn close_standing_leases(&self) {
        self.context.stopping.store(true, Ordering::SeqCst);
        tokio::join!(self.context.leaders.close_standing_leases(), quorum_loss::prepare(&self.context));
    }

    /// Transfers all leaderships, but lets the node lead again later.
    pub(crate) async fn step_down(&self, within: Duration) {
        balance::hand_over(&self.context, within).await;
    }
}
