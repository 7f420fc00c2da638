//! What moves shards and leaders, and tells how they stand: the loops that a member runs beside serving.
//!
//! Invariant: nothing here is on the path of a request. Whatever stops or fails here, shards go on where they are.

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
use crate::inspect::lent::{self, Lent};
use crate::inspect::questions::{self, Question, Told};
use crate::inspect::recall::{self, Recalled};
use crate::inspect::report::{self, Report};
use crate::inspect::status;
use crate::peers::calls;
use crate::rebalance::{balance, change, plan};
use crate::rehome::Rehomer;
use crate::router::Router;

/// See the module. Clones are handles to the same one.
#[derive(Clone, Debug)]
pub(crate) struct Coordinator {
    context: Arc<Context>,
    backups: Arc<Backups>,
}

impl Coordinator {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { backups: Arc::new(Backups::new(Arc::clone(&context))), context }
    }

    /// Answers other nodes' questions about replicas, and their requests for changes.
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
            .register(calls::LEASES, Access::Members, move |call| lent::answer(Arc::clone(&context), call));
        let context = Arc::clone(&self.context);
        self.context.transport.register(calls::RECALL, Access::Members, move |call| {
            std::future::ready(recall::answer(&context, call))
        });
        let backups = Arc::clone(&self.backups);
        self.context
            .transport
            .register(calls::EXPORT, Access::Members, move |call| export::answer(Arc::clone(&backups), call));
    }

    /// Starts the planner, which acts while this node leads the control group, and the balance of leaders.
    pub(crate) fn run(&self, stop: &CancellationToken) {
        let (context, ended) = (Arc::clone(&self.context), stop.clone());
        leasehold_task::spawn(async move { ended.run_until_cancelled(plan::run(context)).await });
        let (context, ended) = (Arc::clone(&self.context), stop.clone());
        leasehold_task::spawn(async move { ended.run_until_cancelled(balance::run(context)).await });
    }

    /// How the cluster stands, as all nodes that can be reached say; with the hashes of all states if they are wanted.
    pub(crate) async fn report(&self, hashes: bool) -> Report {
        report::gather(&self.context, hashes).await
    }

    /// The state of the replicas on every reachable node, this one included.
    pub(crate) async fn statuses(&self, within: Duration) -> status::Statuses {
        let request = StatusRequest { groups: Vec::new(), hash: false };
        status::ask_all(&self.context, self.context.within_reach(), &request, within).await
    }

    /// What is out on leases, as the leaders that can be reached say.
    pub(crate) async fn lent(&self, tenant: Option<TenantId>, most: u32) -> Lent {
        lent::gather(&self.context, tenant, most).await
    }

    /// What is remembered of a request, as the leaders that can be reached say.
    pub(crate) async fn recall(&self, id: RequestId) -> Recalled {
        recall::gather(&self.context, id).await
    }

    /// Puts an archive of the cluster together.
    ///
    /// # Errors
    /// [`SaveError`], before anything is told.
    pub(crate) fn archive(&self, wall: WallTime) -> Result<ArchiveStream, SaveError> {
        gather::start(&self.backups, wall)
    }

    /// What adds and retires regions. There is one for each node.
    pub(crate) fn rehomer(&self, router: Router, bounds: Bounds) -> Rehomer {
        Rehomer {
            context: Arc::clone(&self.context),
            backups: Arc::clone(&self.backups),
            router,
            bounds,
            raising: Arc::default(),
        }
    }

    /// What all other members say to a question.
    pub(crate) async fn ask_members(&self, question: Question, payload: Bytes) -> Vec<Told> {
        questions::ask_all(&self.context, question, payload).await
    }

    /// Has a shard led by this replica of it, now and whenever it can.
    ///
    /// # Errors
    /// Why it isn't, in words.
    pub(crate) async fn move_leader(&self, shard: ShardId, to: NodeId) -> Result<(), String> {
        balance::move_leader(&self.context, shard, to).await
    }

    /// Hands everything that this node leads to others, for good: the node is about to stop. Those that nobody takes over in time are left to an election.
    pub(crate) async fn hand_over(&self, within: Duration) {
        self.context.leaving.store(true, Ordering::SeqCst);
        for group in self.context.runner.groups() {
            self.context.runner.prefer(group, false);
        }
        balance::hand_over(&self.context, within).await;
    }

    /// Hands over what this node leads, for now: it leads again when it can.
    pub(crate) async fn step_back(&self, within: Duration) {
        balance::hand_over(&self.context, within).await;
    }
}
