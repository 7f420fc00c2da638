//! The groups that this node leads: a [`Leader`] for each shard, with a task that commits its entries.
//!
//! Invariant: a leader's timestamp is taken under its lock, and before the Raft lease is checked.

mod closing;

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use leasehold_consensus::types::GroupId;
use leasehold_control::{self as control, Control, FeatureLevels};
use leasehold_model::{Nanos, ShardId};
use leasehold_observe::Durations;
use leasehold_router::{AttemptError, Leader, Meters, Next, Replica, ReplicationCounts, Submitted, peers};
use leasehold_shard::{Acquire, Batch, Command, Entry, Frame, LimitSpec, Reply, Transfer};
use leasehold_wire::replication::encode_entry;
use parking_lot::{Mutex, MutexGuard, RwLock};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::frames::OutgoingFrame;
use super::notices::Notifier;
use super::refill::Refill;
use super::transfers::StartedTransfer;
use crate::machine::ShardMachine;
use crate::router::local_groups::{APPLY_TIMEOUT, LocalGroups};

/// How often a leader with uncommitted usage checks whether it has its Raft lease back.
const SUSPENDED_POLL: Duration = Duration::from_millis(20);

/// Usage is flushed this long before the node's heartbeats, which those entries then replace.
const FLUSH_BEFORE_HEARTBEAT: Nanos = Nanos::from_millis(20);

type ReplySender = oneshot::Sender<Result<Vec<Reply>, AttemptError>>;

/// Runs the requests that reach this node as a group's leader.
#[derive(Debug)]
pub(crate) struct Leaders {
    pub(super) local_groups: LocalGroups,
    pub(super) control: watch::Receiver<Arc<Control>>,
    pub(super) notifier: Notifier,
    /// This node's state for refill leases.
    pub(super) refill: Refill,
    transfers: mpsc::UnboundedSender<StartedTransfer>,
    frames: mpsc::Sender<OutgoingFrame>,
    pub(super) meters: Arc<Meters>,
    /// The latency from an entry's proposal until it is applied.
    pub(super) commits: Durations,
    /// Every shard that this node has led since startup, or [kept closed](Self::keep_standing_lease_closed).
    shards: RwLock<BTreeMap<ShardId, Arc<LedShard>>>,
    stop: CancellationToken,
}

#[derive(Debug)]
struct LedShard {
    group: GroupId,
    leader: Mutex<Leader<ReplySender>>,
    work: Notify,
    /// The commit task found that this node does not serve the shard, and may have left work undone. Changed
    /// under the lock of `leader`.
    is_suspended: AtomicBool,
    /// Unlike [`Leader::close`], this outlasts a term.
    closed_until: Mutex<Instant>,
}

impl Leaders {
    pub(super) fn new(
        local_groups: LocalGroups,
        control: watch::Receiver<Arc<Control>>,
        notifier: Notifier,
        transfers: mpsc::UnboundedSender<StartedTransfer>,
        frames: mpsc::Sender<OutgoingFrame>,
        meters: Arc<Meters>,
        stop: CancellationToken,
    ) -> Arc<Self> {
        Arc::new(Self {
            local_groups,
            control,
            notifier,
            refill: Refill::default(),
            transfers,
            frames,
            meters,
            commits: Durations::default(),
            shards: RwLock::default(),
            stop,
        })
    }

    /// The reply to a command that needs no commit first.
    pub(super) fn answer_from_memory(
        self: &Arc<Self>,
        shard: ShardId,
        limits: &[LimitSpec],
        command: &Command,
    ) -> Option<Reply> {
        self.with_serving_leader(&*self.led_shard(shard)?, |leader, replica| {
            leader.answer(replica, limits, command)
        })?
    }

    /// The replies to a batch, after a commit if it needs one.
    pub(super) async fn submit(
        self: &Arc<Self>,
        shard: ShardId,
        batch: Arc<Batch>,
        timeout: Duration,
    ) -> Result<Vec<Reply>, AttemptError> {
        self.across_leader_change(shard, timeout, |left| self.submit_once(shard, Arc::clone(&batch), left))
            .await
    }

    pub(super) async fn preview(
        self: &Arc<Self>,
        shard: ShardId,
        limits: &[LimitSpec],
        acquire: &Acquire,
        timeout: Duration,
    ) -> Result<Reply, AttemptError> {
        let preview = || {
            self.with_serving_leader(&*self.led_shard(shard)?, |leader, replica| {
                leader.preview(replica, limits, acquire)
            })
        };
        self.across_leader_change(shard, timeout, |_| ready(preview().ok_or(AttemptError::NotLeader))).await
    }

    /// Holds a request while this node hands the shard over or takes it over. A refusal at that moment could name no node that
    /// serves, and the caller would back off for longer than the change takes.
    async fn across_leader_change<T, F: Future<Output = Result<T, AttemptError>>>(
        &self,
        shard: ShardId,
        timeout: Duration,
        attempt: impl Fn(Duration) -> F,
    ) -> Result<T, AttemptError> {
        let started = Instant::now();
        let outcome = attempt(timeout).await;
        let left = || timeout.saturating_sub(started.elapsed());
        if matches!(outcome, Err(AttemptError::NotLeader))
            && self.local_groups.runner.await_leader_change(GroupId::of_shard(shard), left()).await
        {
            return attempt(left()).await;
        }
        outcome
    }

    async fn submit_once(
        self: &Arc<Self>,
        shard: ShardId,
        batch: Arc<Batch>,
        timeout: Duration,
    ) -> Result<Vec<Reply>, AttemptError> {
        let led = self.led_shard(shard).ok_or(AttemptError::NotLeader)?;
        let mut replies = None;
        let reply_sender = || {
            let (reply_sender, receiver) = oneshot::channel();
            replies = Some(receiver);
            reply_sender
        };
        match (
            self.with_serving_leader(&led, |leader, replica| {
                leader.submit(replica, batch, timeout, reply_sender)
            }),
            replies,
        ) {
            (Some(Submitted::Done(done)), _) => done,
            (Some(Submitted::Waiting), Some(replies)) => replies.await.unwrap_or(Err(AttemptError::Unknown)),
            _ => Err(AttemptError::NotLeader),
        }
    }

    /// Reports the end of a transfer of usage. Waits out a lapse of the Raft lease, because the tokens are
    /// wasted otherwise.
    pub(super) async fn finish_usage_transfer(
        self: &Arc<Self>,
        shard: ShardId,
        transfer: &Transfer,
        reply: Option<&Reply>,
    ) {
        let Some(led) = self.led_shard(shard) else { return };
        while self
            .with_serving_leader(&led, |leader, replica| leader.transferred(replica, transfer, reply))
            .is_none()
            && self.local_groups.leads(led.group)
            && !self.stop.is_cancelled()
        {
            sleep(SUSPENDED_POLL).await;
        }
    }

    /// Passes a peer's frame to the shard's leader. `None` if this node does not serve the shard.
    pub(super) fn receive(self: &Arc<Self>, shard: ShardId, frame: Frame) -> Option<()> {
        self.with_serving_leader(&*self.led_shard(shard)?, |leader, replica| leader.receive(replica, frame))
    }

    /// The metrics of replication between regions, and the number of usage events that this node's leaders
    /// have yet to deliver.
    pub(crate) fn replication(&self) -> (ReplicationCounts, usize) {
        let served = self
            .local_groups
            .runner
            .groups()
            .into_iter()
            .filter(|&group| group.shard().is_some() && self.local_groups.serves(group));
        let backlog = |machine: &ShardMachine| machine.shard.replication().backlog();
        (
            self.meters.replication(),
            served.filter_map(|group| self.local_groups.runner.with_machine(group, backlog)).sum(),
        )
    }

    /// Tells every leader that a counter was reset or refunded. `key_high` is the upper half of its key.
    pub(super) fn notify_reset_or_refund(&self, key_high: u64) {
        let shards: Vec<_> = self.shards.read().values().cloned().collect();
        for led in shards {
            self.with_serving_leader(&led, |leader, replica| leader.credited(replica, key_high));
        }
    }

    /// Proposes to the control group.
    pub(super) async fn command(
        &self,
        command: &control::Command,
        deadline: Instant,
    ) -> Result<control::Reply, AttemptError> {
        let (_, at) = self.local_groups.term_and_stamp(GroupId::CONTROL).ok_or(AttemptError::NotLeader)?;
        // An older replica cannot decode the entry, so the state machine's own check would come too late.
        if command.level() > self.control.borrow().feature_level() {
            return Ok(control::Reply::Refused(control::Refusal::NeedsLevel(command.level())));
        }
        self.local_groups
            .propose(GroupId::CONTROL, leasehold_wire::control::encode_command(at, command), deadline, || {
                false
            })
            .await
    }

    /// Makes idle shards commit an empty entry, so that their clocks advance and fresh counters are evicted.
    pub(super) fn tick(self: &Arc<Self>) {
        for led in
            self.local_groups.runner.groups().into_iter().filter_map(|group| self.led_shard(group.shard()?))
        {
            self.with_serving_leader(&led, |leader, replica| {
                if replica.shard.has_time_dependent_state() {
                    leader.tick();
                }
            });
        }
    }

    #[cfg(test)]
    pub(super) fn has_work(&self, shard: ShardId) -> bool {
        self.shards.read().get(&shard).is_some_and(|led| led.leader.lock().has_work())
    }

    /// The shard's leader state, created on first use. `None` if it has none yet, and this node does not serve the shard.
    fn led_shard(self: &Arc<Self>, shard: ShardId) -> Option<Arc<LedShard>> {
        if let Some(led) = self.shards.read().get(&shard) {
            return Some(Arc::clone(led));
        }
        self.local_groups.serves(GroupId::of_shard(shard)).then(|| self.hosted_shard(shard))?
    }

    /// The same for any shard of which this node has a replica.
    fn hosted_shard(self: &Arc<Self>, shard: ShardId) -> Option<Arc<LedShard>> {
        let group = GroupId::of_shard(shard);
        let bounds = self.local_groups.runner.with_machine(group, ShardMachine::bounds)?;
        let mut shards = self.shards.write();
        let led = shards.entry(shard).or_insert_with(|| {
            let leader = Mutex::new(Leader::new(bounds, rand::random(), Arc::clone(&self.meters)));
            let led = Arc::new(LedShard {
                group,
                leader,
                work: Notify::new(),
                is_suspended: AtomicBool::new(false),
                closed_until: Mutex::new(Instant::now()),
            });
            leasehold_task::spawn(Arc::clone(self).commit_until_stopped(Arc::clone(&led)));
            led
        });
        Some(Arc::clone(led))
    }

    /// Runs `work` if this node serves the shard.
    fn with_serving_leader<R>(
        &self,
        led: &LedShard,
        work: impl FnOnce(&mut Leader<ReplySender>, Replica<'_>) -> R,
    ) -> Option<R> {
        let mut leader = led.leader.lock();
        let (term, at) = self.local_groups.term_and_stamp(led.group).filter(|_| !self.stop.is_cancelled())?;
        let (level, spans_regions) = {
            let control = self.control.borrow();
            let (level, mut regions) =
                (control.feature_level(), control.nodes().values().map(|node| &node.region));
            // This runs for every check, and the scan grows with the cluster.
            let is_read = level < FeatureLevels::REPLICATED_USAGE;
            (level, is_read && regions.next().is_some_and(|first| regions.any(|region| region != first)))
        };
        let had_work = leader.has_work();
        let result = self.local_groups.runner.with_machine(led.group, |machine: &ShardMachine| {
            work(&mut leader, Replica { shard: &machine.shard, term, at, level, spans_regions })
        });
        if led.is_suspended.swap(false, Relaxed) || (!had_work && leader.has_work()) {
            led.work.notify_one();
        }
        self.unlock_and_send(led, leader);
        result
    }

    /// Unlocks a leader, and sends its pending frames, transfers, notices and replies.
    fn unlock_and_send(&self, led: &LedShard, mut leader: MutexGuard<'_, Leader<ReplySender>>) {
        let (finished, notices, transfers) =
            (leader.take_finished(), leader.take_notices(), leader.take_transfers());
        for (region, frame) in leader.take_frames() {
            // If the queue is full, the leader resends the frame later.
            let _ = led.group.shard().map(|shard| self.frames.try_send((shard, region, frame)));
        }
        drop(leader);
        for started in transfers.into_iter().filter_map(|transfer| Some((led.group.shard()?, transfer))) {
            // This fails only if the router has stopped.
            let _ = self.transfers.send(started);
        }
        self.notifier.publish(&notices);
        for (reply_sender, replies) in finished {
            // The caller may be gone.
            let _ = reply_sender.send(replies);
        }
    }

    /// Waits until no older release is left, with which sending an entry while it is still being written is unsafe.
    pub(super) async fn enable_early_appends(self: Arc<Self>) {
        let mut control = self.control.clone();
        if control.wait_for(|control| control.feature_level() >= FeatureLevels::EARLY_APPENDS).await.is_ok() {
            self.local_groups.runner.enable_early_appends();
        }
    }

    async fn commit_until_stopped(self: Arc<Self>, led: Arc<LedShard>) {
        self.stop.run_until_cancelled(self.commit_all(&led)).await;
        let mut leader = led.leader.lock();
        leader.failed(AttemptError::Unknown);
        leader.step_down();
        self.unlock_and_send(&led, leader);
    }

    async fn commit_all(&self, led: &LedShard) {
        let (mut control, mut topology) = (self.control.clone(), None);
        control.mark_changed();
        loop {
            if control.has_changed().unwrap_or(false) {
                let control = control.borrow_and_update();
                // Which other regions the shard replicates its usage with.
                topology = led.group.shard().and_then(|shard| peers::topology(&control, shard));
            }
            // The control state with the control leader's last confirmation of it, from which refill leases
            // derive.
            let confirmed = self.confirmed();
            let poll = move |leader: &mut Leader<ReplySender>, replica: Replica<'_>| {
                leader.set_refill(led.group.shard().and_then(|shard| confirmed.lease(shard, replica.at)));
                leader.set_topology(topology);
                leader.set_cpu_scarce(self.local_groups.runner.is_cpu_scarce());
                // All shards flush in the same round, so that they share messages and disk syncs.
                let flush_at = replica
                    .at
                    .after(self.local_groups.runner.until_heartbeat())
                    .before(FLUSH_BEFORE_HEARTBEAT);
                leader.set_round(flush_at);
                if let Some(left) = led.closed_until.lock().checked_duration_since(Instant::now()) {
                    leader.close_for(replica, Nanos::from(left));
                }
                (leader.poll(replica), replica.at)
            };
            let pause = match self.with_serving_leader(led, poll) {
                Some((Next::Propose(entry), _)) => {
                    self.commit(led, &entry).await;
                    continue;
                }
                Some((Next::At(due), now)) => Some(Duration::from_nanos(due.since(now).0)),
                Some((Next::Idle, _)) => None,
                None => {
                    let mut leader = led.leader.lock();
                    leader.step_down();
                    led.is_suspended.store(true, Relaxed);
                    let may_resume = leader.is_writing_behind() && self.local_groups.leads(led.group);
                    self.unlock_and_send(led, leader);
                    may_resume.then_some(SUSPENDED_POLL)
                }
            };
            match pause {
                Some(pause) => drop(timeout(pause, led.work.notified()).await),
                None => led.work.notified().await,
            }
        }
    }

    async fn commit(&self, led: &LedShard, entry: &Entry) {
        let proposed = Instant::now();
        let exchange = led.leader.lock().exchange().clone();
        let term = self.local_groups.runner.term_led(led.group);
        // Giving the entry up would charge the shard's counters as a crash does, so only its callers stop waiting.
        let on_lapse = || {
            let mut leader = led.leader.lock();
            leader.step_down();
            self.unlock_and_send(led, leader);
            term.is_some() && self.local_groups.runner.term_led(led.group) == term
        };
        let outcome = self
            .local_groups
            .propose::<Vec<Reply>>(
                led.group,
                encode_entry(entry, &exchange),
                proposed + APPLY_TIMEOUT,
                on_lapse,
            )
            .await;
        let took = Nanos::from(proposed.elapsed());
        let level = self.control.borrow().feature_level();
        let mut leader = led.leader.lock();
        let applied = outcome.and_then(|replies| {
            self.commits.observe(took);
            let apply = |machine: &ShardMachine| leader.applied(&machine.shard, level, replies, took);
            self.local_groups.runner.with_machine(led.group, apply).ok_or(AttemptError::Unknown)
        });
        if let Err(error) = applied {
            leader.failed(error);
        }
        self.unlock_and_send(led, leader);
    }
}
