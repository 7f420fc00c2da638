//! The request path of a node: [`leasehold_router`] on tokio, the peer transport and this node's Raft groups.

pub mod await_recall;
mod catch_up;
mod control_commands;
mod deliver;
mod frames;
mod group_clocks;
mod host;
mod leaders;
mod local_groups;
mod majority;
mod notices;
mod planted;
mod refill;
mod serve;
mod timer;
mod transfers;

use std::fmt;
use std::sync::Arc;

use leasehold_consensus::runner::Runner;
use leasehold_consensus::transport::Transport;
use leasehold_consensus::types::GroupId;
use leasehold_control::Control;
use leasehold_lease::recall::Notice;
use leasehold_model::{Key, NodeId, RequestId, ShardId, Stamp};
use leasehold_observe::DurationsSnapshot;
use leasehold_placement::Shards;
use leasehold_router::{Counts, Group, Meters, RequestError};
use leasehold_shard::{Acquire, Batch, Demand, LimitSpec, Reply};
use tokio::sync::{Notify, broadcast, mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use crate::clock::Clock;
use crate::router::group_clocks::GroupClocks;
use crate::router::local_groups::LocalGroups;
use crate::router::timer::TokioTimer;
pub(crate) use catch_up::CLOCK_READ_TIMEOUT;
use catch_up::ClockCatchUp;
use host::NodeHost;
pub(crate) use leaders::Leaders;
pub(crate) use majority::MajorityTime;
use notices::Notifier;

/// Returns a group's leader according to gossip.
pub type Hint = Arc<dyn Fn(GroupId) -> Option<NodeId> + Send + Sync>;

/// The parts of a node that its router uses.
pub struct RouterParts {
    /// This node's id.
    pub node: NodeId,
    /// The node's Raft replicas, with state machines from [`machines`](crate::machines).
    pub runner: Runner,
    /// The connections to other nodes.
    pub transport: Transport,
    /// The time source for the timestamps of log entries.
    pub clock: Arc<dyn Clock>,
    /// The control state as this node has applied it.
    pub control: watch::Receiver<Arc<Control>>,
    /// Leader hints, which only decide which node is tried next.
    pub hint: Hint,
}

/// Sends requests to the leaders of their groups. Clones share one router, which stops when the last is
/// dropped.
#[derive(Clone, Debug)]
pub struct Router {
    core: leasehold_router::Router<NodeHost>,
    stop: CancellationToken,
    _stop_on_drop: Arc<DropGuard>,
}

impl fmt::Debug for RouterParts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RouterParts").field("node", &self.node).finish_non_exhaustive()
    }
}

impl Router {
    /// Starts a router for this node's own requests. Call [`Self::serve`] to answer other nodes too.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    #[must_use]
    pub fn new(parts: RouterParts) -> Self {
        let RouterParts { node, runner, transport, clock, control, hint } = parts;
        // Advances group clocks to the majority's wall time after an outage.
        let catch_up = ClockCatchUp::new(node, clock, transport.clone());
        let local = LocalGroups { node, runner, clocks: GroupClocks::new(catch_up.clock.clone()), catch_up };
        let (meters, stop) = (Arc::<Meters>::default(), CancellationToken::new());
        let notifier = Notifier::new(node, transport.clone(), control.clone());
        // Leaders queue their traffic to other regions here: transfers between shares, and frames between copies.
        let (to_transfer, started) = mpsc::unbounded_channel();
        let (to_peers, outgoing) = mpsc::channel(frames::FRAMES_MAX);
        let leaders =
            Leaders::new(local, control, notifier, to_transfer, to_peers, Arc::clone(&meters), stop.clone());
        leasehold_task::spawn(
            stop.clone().run_until_cancelled_owned(Arc::clone(&leaders).enable_early_appends()),
        );
        let host = NodeHost {
            tasks: TaskTracker::new(),
            leaders,
            transport,
            gossiped_leader: hint,
            timer: TokioTimer::new(),
            wake: Notify::new(),
        };
        let core = leasehold_router::Router::new(host, meters);
        leasehold_task::spawn(deliver::run(core.clone(), stop.clone()));
        leasehold_task::spawn(
            stop.clone().run_until_cancelled_owned(deliver::report_connections(core.clone())),
        );
        leasehold_task::spawn(stop.clone().run_until_cancelled_owned(frames::run(core.clone(), outgoing)));
        leasehold_task::spawn(transfers::run(core.clone(), started, stop.clone()));
        Self { core, _stop_on_drop: Arc::new(stop.clone().drop_guard()), stop }
    }

    /// Answers other nodes as long as the router lives.
    pub fn serve(&self) {
        serve::register(&self.host().transport, self.leaders());
        let refill = refill::start(&self.host().transport, self.leaders());
        leasehold_task::spawn(self.stop.clone().run_until_cancelled_owned(refill));
    }

    /// Applies a batch to the shards of its counters, and returns one reply per command, in order. Commands
    /// of several shards are carried out one after the other. A batch that needs a higher feature level is
    /// refused as malformed.
    ///
    /// # Errors
    /// [`RequestError`] says whether the batch may have been applied. A retry under the same request ids is
    /// safe.
    pub async fn propose(&self, batch: Batch, deadline: Instant) -> Result<Vec<Reply>, RequestError> {
        self.core.propose(batch, self.host().timer.time(deadline)).await
    }

    /// Decides a check of one counter at once, if this node leads its shard and needs no commit first.
    pub(crate) fn check_locally(
        &self,
        spec: &LimitSpec,
        demand: Demand,
        id: Option<RequestId>,
    ) -> Option<Reply> {
        self.core.check_locally(spec, demand, id)
    }

    /// Evaluates an acquire without charging or recording anything.
    ///
    /// # Errors
    /// The leader of a shard didn't answer.
    pub async fn preview(
        &self,
        limits: &[LimitSpec],
        acquire: &Acquire,
        deadline: Instant,
    ) -> Result<Reply, RequestError> {
        self.core.preview(limits, acquire, self.host().timer.time(deadline)).await
    }

    /// Advances the clocks of the non-empty shards that this node leads, so that they evict expired state.
    /// Call it about once a second.
    pub fn tick(&self) {
        self.leaders().tick();
    }

    /// The router's metrics since startup.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.leaders().meters.read()
    }

    /// How many checks were sent to leaders in other regions.
    pub(crate) fn cross_region_checks(&self) -> u64 {
        self.leaders().meters.cross_region_checks()
    }

    /// The latency from proposal to apply, for the shards that this node leads.
    #[must_use]
    pub fn commit_times(&self) -> DurationsSnapshot {
        self.leaders().commits.read()
    }

    /// Stops the router. Requests in progress fail, with an unknown outcome if they may have been applied.
    pub fn stop(&self) {
        self.core.stop();
        self.stop.cancel();
    }

    /// Waits for the work that outlasts its request: late checks and reports, and rollbacks.
    pub(crate) async fn finish_background_work(&self) {
        self.host().tasks.close();
        self.host().tasks.wait().await;
    }

    /// The groups that this node leads.
    pub(crate) fn leaders(&self) -> &Arc<Leaders> {
        &self.host().leaders
    }

    /// How keys map to shards. `None` before bootstrap.
    pub(crate) fn shards(&self) -> Option<Shards> {
        Some(self.leaders().control.borrow().layout()?.shards)
    }

    /// The time by the shard's clock, if this node serves it.
    pub(crate) fn shard_time(&self, shard: ShardId) -> Option<Stamp> {
        Some(self.leaders().local_groups.term_and_stamp(GroupId::of_shard(shard))?.1)
    }

    /// Whether this node is the shard's serving leader.
    pub(crate) fn leads(&self, shard: ShardId) -> bool {
        self.leaders().local_groups.serves(GroupId::of_shard(shard))
    }

    /// Whether the counter's shard has this node's region as its home region, or has none.
    pub(crate) fn is_home(&self, key: Key) -> bool {
        let control = self.leaders().control.borrow();
        let shard = control.layout().and_then(|layout| usize::try_from(layout.shards.of(key).0).ok());
        let home = shard.and_then(|shard| control.map().shards.get(shard)?.home.as_ref());
        home.is_none_or(|home| {
            control.nodes().get(&self.leaders().local_groups.node).is_some_and(|node| node.region == *home)
        })
    }

    /// The node that most probably leads the shard. Only a hint.
    pub(crate) fn leader(&self, shard: ShardId) -> Option<NodeId> {
        let (local, group) = (&self.leaders().local_groups, GroupId::of_shard(shard));
        if local.serves(group) {
            return Some(local.node);
        }
        local
            .remote_leader(group)
            // Gossip first: the last response can be of any age.
            .or_else(|| (self.host().gossiped_leader)(group))
            .or_else(|| self.core.last_leader(Group::Shard(shard)))
    }

    pub(crate) fn notices(&self) -> broadcast::Receiver<Notice> {
        self.leaders().notifier.subscribe()
    }

    pub(crate) fn clock_catch_up(&self) -> &ClockCatchUp {
        &self.leaders().local_groups.catch_up
    }

    fn host(&self) -> &NodeHost {
        self.core.host()
    }
}

#[cfg(test)]
mod tests;
