//! Implements [`Host`], through which the pure router gets this node's time, randomness, tasks and leader
//! hints.

use std::fmt;
use std::sync::Arc;

use leasehold_consensus::transport::Transport;
use leasehold_consensus::types::GroupId;
use leasehold_control::Control;
use leasehold_model::{Nanos, NodeId, ShardId, TraceContext};
use leasehold_router::{Group, Host, Leaders as Candidates, Span, Task, Time, Timer};
use leasehold_shard::{Command, LimitSpec, Reply};
use tokio::sync::Notify;
use tokio_util::task::TaskTracker;
use tracing::Instrument as _;

use super::{Hint, Leaders, planted};
use crate::machine::ShardMachine;
use crate::router::timer::TokioTimer;

pub(super) struct NodeHost {
    pub(super) leaders: Arc<Leaders>,
    pub(super) transport: Transport,
    pub(super) gossiped_leader: Hint,
    pub(super) timer: TokioTimer,
    pub(super) wake: Notify,
    /// Messages in flight, and the work of requests that have been answered.
    pub(super) tasks: TaskTracker,
}

pub(super) struct CallSpan(tracing::Span);

pub(super) const fn group_id(group: Group) -> GroupId {
    match group {
        Group::Control => GroupId::CONTROL,
        Group::Shard(shard) => GroupId::of_shard(shard),
    }
}

impl fmt::Debug for NodeHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeHost").field("node", &self.node()).finish_non_exhaustive()
    }
}

impl Timer for NodeHost {
    fn now(&self) -> Time {
        self.timer.now()
    }

    fn sleep_until(&self, at: Time) -> impl Future<Output = ()> + Send {
        self.timer.sleep_until(at)
    }
}

impl Host for NodeHost {
    type Span = CallSpan;

    fn node(&self) -> NodeId {
        self.leaders.local_groups.node
    }

    fn control(&self) -> Arc<Control> {
        Arc::clone(&self.leaders.control.borrow())
    }

    fn retry_window(&self) -> Nanos {
        let runner = &self.leaders.local_groups.runner;
        let shard = runner.groups().into_iter().find(|group| group.shard().is_some());
        shard
            .and_then(|group| runner.with_machine(group, ShardMachine::bounds))
            .unwrap_or_default()
            .retry_window
    }

    /// Unless this node leads, the candidates are the leader in gossip, the preferred leader in the shard
    /// map, and the other replicas. For the control group they include connected peers, because there may be
    /// no control state yet.
    fn leaders(&self, group: Group) -> Candidates {
        let (local, id) = (&self.leaders.local_groups, group_id(group));
        if local.serves(id) || (group != Group::Control && local.runner.is_changing_leader(id)) {
            return Candidates::Here;
        }
        let control = self.control();
        let mut others: Vec<_> = (self.gossiped_leader)(id).into_iter().collect();
        match group {
            Group::Shard(shard) => {
                if let Some(placed) =
                    usize::try_from(shard.0).ok().and_then(|shard| control.map().shards.get(shard))
                {
                    others.extend(placed.leader.iter().chain(&placed.replicas));
                }
            }
            Group::Control => {
                let connected =
                    self.transport.peers().into_iter().filter(|(_, up)| *up).map(|(node, _)| node);
                others.extend(control.nodes().keys().copied().chain(connected));
            }
        }
        let leader_of_local_replica = local.remote_leader(id);
        Candidates::Elsewhere { followed: leader_of_local_replica, others }
    }

    fn answer_locally(&self, shard: ShardId, limits: &[LimitSpec], command: &Command) -> Option<Reply> {
        let reply = self.leaders.answer_from_memory(shard, limits, command);
        reply.or_else(|| {
            planted::answer_as_follower(
                &self.leaders.local_groups,
                &self.gossiped_leader,
                shard,
                limits,
                command,
            )
        })
    }

    fn random(&self) -> u128 {
        rand::random()
    }

    fn spawn(&self, task: Task) {
        // A request may be dropped after its runtime.
        if tokio::runtime::Handle::try_current().is_ok() {
            leasehold_task::spawn_tracked(
                &self.tasks,
                task.instrument(leasehold_observe::trace::current_span()),
            );
        }
    }

    fn wake(&self) {
        self.wake.notify_one();
    }

    fn span(&self, shard: ShardId) -> CallSpan {
        CallSpan(leasehold_observe::child!(
            "ask",
            leasehold.shard = i64::from(shard.0),
            leasehold.attempts = tracing::field::Empty,
            leasehold.outcome = tracing::field::Empty,
        ))
    }
}

impl Span for CallSpan {
    fn context(&self) -> Option<TraceContext> {
        leasehold_observe::trace::context(&self.0)
    }

    fn attempts(&self, attempts: u32) {
        self.0.record("leasehold.attempts", i64::from(attempts));
    }

    fn outcome(&self, outcome: &'static str) {
        self.0.record("leasehold.outcome", outcome);
    }
}
