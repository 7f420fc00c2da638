//! Asks of shards, wherever their leaders are: here through this node's own log, else by a message to the leader.
//!
//! Invariant: an ask whose outcome isn't known is asked again under the same ids or reported as unanswered; nothing is ever
//! undone on a guess. Every acquire that goes out has an id: its caller's, or one drawn here.

mod consult;
mod leaders;
mod serve;
mod shard_ask;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use leasehold_consensus::runner::Runner;
use leasehold_consensus::transport::Transport;
use leasehold_consensus::types::GroupId;
use leasehold_control::{Control, FeatureLevels};
use leasehold_lease::recall::Notice;
use leasehold_model::{BootTime, Nanos, NodeId, ShardId, TraceContext};
use leasehold_observe::TimesTaken;
use leasehold_placement::Shards;
use leasehold_shard::{Batch, Reply};
use parking_lot::{Mutex, MutexGuard, RwLock};
use rand::Rng;
use tokio::sync::{Semaphore, broadcast, watch};
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::Span;

use crate::attempt::AttemptError;
use crate::clock::CatchUp;
use crate::counts::{Count, Meters};
use crate::forward::Forwarder;
use crate::lane::{Carry, IDLE_MAX, Lane, Refused};
use crate::leader_client::{Hint, LeaderClient};
use crate::lines::Lines;
use crate::local_groups::LocalGroups;
use crate::machine::ShardMachine;
use crate::planted;
use crate::proposer::Proposer;
use crate::reviewer::{Notifier, Reviewer};
use crate::sessions::Session;
use crate::spread::Refusers;
use crate::{Clock, Counts, Unanswered};

pub(crate) use shard_ask::ShardAsk;

/// Pause between attempts when nobody knows who leads: short beside an election, long beside an answer.
const PAUSE_MS: std::ops::RangeInclusive<u64> = 5..=20;
/// The pause grows with the attempts to so many times that, still short beside an election: thousands that wait for one
/// must not take the time it needs.
const PAUSE_TIMES_MAX: u32 = 4;
/// A tick that isn't applied by then is as good as the next one.
const TICK_MAX: Duration = Duration::from_secs(1);
/// Requests over several shards that are under way, returns of what such took, and shards that are asked on what they took.
/// Further requests are refused as overloaded; the others are given up beyond it, and their units are stranded.
const SPREAD_MAX: usize = 4 << 10;

/// What a router needs of its node.
pub struct RouterParts {
    /// This node.
    pub node: NodeId,
    /// Its groups, made by [`machines`](crate::machines).
    pub runner: Runner,
    /// Its connections to the others.
    pub transport: Transport,
    /// What it stamps by.
    pub clock: Arc<dyn Clock>,
    /// The control state as this node has applied it.
    pub control: watch::Receiver<Arc<Control>>,
    /// Who leads by word of others; believed only as far as whom to ask next.
    pub hint: Hint,
}

/// See the module. Clones are handles to the same one.
#[derive(Clone, Debug)]
pub struct Router(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    local: Arc<LocalGroups>,
    leaders: Arc<LeaderClient>,
    notifier: Arc<Notifier>,
    meters: Arc<Meters>,
    control: watch::Receiver<Arc<Control>>,
    shards: RwLock<BTreeMap<ShardId, Arc<ShardPath>>>,
    spreading: Arc<Semaphore>,
    returning: Arc<Semaphore>,
    asking_on: Arc<Semaphore>,
    reporting: Arc<Semaphore>,
    refusers: Mutex<Refusers>,
    clock: Arc<dyn Clock>,
    stop: CancellationToken,
}

/// What asks of one shard share on this node.
#[derive(Debug)]
struct ShardPath {
    group: GroupId,
    session: Arc<Session>,
    reviewer: Arc<Reviewer>,
    /// Into this node's log.
    log: Mutex<Option<Lane>>,
    /// To the leader.
    leader: Mutex<Option<Lane>>,
}

impl fmt::Debug for RouterParts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RouterParts").field("node", &self.node).finish_non_exhaustive()
    }
}

impl Router {
    /// A router that asks; [`Self::serve`] has it answer other nodes too.
    #[must_use]
    pub fn new(parts: RouterParts) -> Self {
        let RouterParts { node, runner, transport, clock, control, hint } = parts;
        let catch_up = CatchUp::new(node, Arc::clone(&clock), transport.clone());
        let local =
            Arc::new(LocalGroups { node, runner, lines: Lines::new(catch_up.clock.clone()), catch_up });
        let meters = Arc::<Meters>::default();
        let notifier = Arc::new(Notifier::new(node, transport.clone(), control.clone()));
        let leaders = LeaderClient {
            local: Arc::clone(&local),
            transport,
            control: control.clone(),
            hint,
            routes: Mutex::default(),
            meters: Arc::clone(&meters),
        };
        Self(Arc::new(Inner {
            local,
            leaders: Arc::new(leaders),
            notifier,
            meters,
            control,
            shards: RwLock::default(),
            spreading: Arc::new(Semaphore::new(SPREAD_MAX)),
            returning: Arc::new(Semaphore::new(SPREAD_MAX)),
            asking_on: Arc::new(Semaphore::new(SPREAD_MAX)),
            reporting: Arc::new(Semaphore::new(SPREAD_MAX)),
            refusers: Mutex::default(),
            clock,
            stop: CancellationToken::new(),
        }))
    }

    /// Moves time on in the shards that this node leads and that hold anything: what has become fresh is dropped. To be
    /// called about once a second.
    pub fn tick(&self) {
        let tick = Arc::new(Batch::default());
        for group in self.0.local.runner.groups() {
            let Some(shard) = group.shard() else { continue };
            let holds = |machine: &ShardMachine| machine.shard.holds_anything();
            if self.0.local.serves(group) && self.0.local.runner.with_machine(group, holds) == Some(true) {
                // Where too much waits, entries move time on anyway.
                let _ = self.0.shard(shard).to_log(&self.0, &tick, Instant::now() + TICK_MAX, None);
            }
        }
    }

    /// What was counted since the start.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.0.meters.read()
    }

    /// How long entries of shards led here took from their proposal until they were applied.
    #[must_use]
    pub fn commit_times(&self) -> TimesTaken {
        self.0.meters.commits.read()
    }

    /// Ends what is under way, as unknown where it is.
    pub fn stop(&self) {
        self.0.stop.cancel();
    }

    /// How keys map to shards; none until the cluster is made.
    pub(crate) fn shards(&self) -> Option<Shards> {
        Some(self.0.control.borrow().layout()?.shards)
    }

    pub(crate) fn notices(&self) -> broadcast::Receiver<Notice> {
        self.0.notifier.subscribe()
    }

    /// Room for requests over several shards.
    pub(crate) fn spreading(&self) -> Arc<Semaphore> {
        Arc::clone(&self.0.spreading)
    }

    /// Room for returns of what such took.
    pub(crate) fn returning(&self) -> Arc<Semaphore> {
        Arc::clone(&self.0.returning)
    }

    /// Room to ask on what a shard took that didn't answer in time. Not that of returns: those to healthy shards don't wait
    /// for an ill one.
    pub(crate) fn asking_on(&self) -> Arc<Semaphore> {
        Arc::clone(&self.0.asking_on)
    }

    /// Room for usage reports to outlive their deadline. Beyond it a report ends with its deadline.
    pub(crate) fn reporting(&self) -> Arc<Semaphore> {
        Arc::clone(&self.0.reporting)
    }

    pub(crate) fn catch_up(&self) -> &CatchUp {
        &self.0.local.catch_up
    }

    pub(crate) fn node(&self) -> NodeId {
        self.0.local.node
    }

    pub(crate) fn control(&self) -> Arc<Control> {
        Arc::clone(&self.0.control.borrow())
    }

    /// Whether every replica applies operations other than a check, and revokes the replies that it rolls back.
    pub(crate) fn has_operations(&self) -> bool {
        self.0.control.borrow().feature_level() >= FeatureLevels::USAGE_REPORTS
    }

    /// How long shards remember replies, as this node is configured.
    pub(crate) fn retry_window(&self) -> Nanos {
        let runner = &self.0.local.runner;
        let shard = runner.groups().into_iter().find(|group| group.shard().is_some());
        shard
            .and_then(|group| runner.with_machine(group, ShardMachine::bounds))
            .unwrap_or_default()
            .retry_window
    }

    /// Counters that refused such lately.
    pub(crate) fn refusers(&self) -> MutexGuard<'_, Refusers> {
        self.0.refusers.lock()
    }

    pub(crate) fn now(&self) -> BootTime {
        self.0.clock.boot()
    }

    pub(crate) fn meters(&self) -> &Meters {
        &self.0.meters
    }
}

impl Inner {
    /// Asks until somebody answers.
    async fn ask(
        self: &Arc<Self>,
        path: &ShardPath,
        batch: &Arc<Batch>,
        deadline: Instant,
        span: &Span,
    ) -> Result<Vec<Reply>, Unanswered> {
        let mut attempts = Attempts::new(self, path.group, deadline);
        let (mut renamed, mut other_ids) = (None, path.session.open());
        loop {
            let batch = renamed.as_ref().unwrap_or(batch);
            if let Some(replies) = self.planted(path, batch, None) {
                return Ok(replies);
            }
            let trace = leasehold_observe::trace::context(span);
            let here = self.local.serves(path.group);
            // Open until the answer is known.
            let _commit = leasehold_observe::follow!(
                trace.filter(|_| here),
                "commit",
                leasehold.shard = path.group.shard().map(|shard| i64::from(shard.0))
            );
            let put = if here {
                path.to_log(self, batch, deadline, trace)
            } else {
                path.to_leader(self, batch, deadline, trace)
            };
            let outcome = match put {
                Err(failed) => Err(failed),
                // An answer that was dropped is one that nobody knows.
                Ok(answer) => match timeout_at(deadline, answer).await {
                    Ok(answered) => answered.unwrap_or(Err(AttemptError::Unknown)),
                    Err(_) => Err(AttemptError::Unknown),
                },
            };
            match outcome {
                Ok(replies) => {
                    span.record("leasehold.attempts", i64::from(attempts.made) + 1);
                    return Ok(replies);
                }
                Err(failed) => {
                    if let Some(replies) = self.planted(path, batch, Some(failed)) {
                        return Ok(replies);
                    }
                    renamed = planted::renamed(batch, failed, &mut other_ids);
                    attempts.failed(failed).await?;
                }
            }
        }
    }

    /// Replies that only a bug gives.
    fn planted(&self, path: &ShardPath, batch: &Batch, failed: Option<AttemptError>) -> Option<Vec<Reply>> {
        planted::decided_alone(&self.local, path.group, batch, failed, || (self.leaders.hint)(path.group))
    }

    fn shard(&self, shard: ShardId) -> Arc<ShardPath> {
        if let Some(path) = self.shards.read().get(&shard) {
            return Arc::clone(path);
        }
        let mut shards = self.shards.write();
        let path = shards.entry(shard).or_insert_with(|| {
            Arc::new(ShardPath {
                group: GroupId::of_shard(shard),
                session: Session::new(rand::random()),
                reviewer: Arc::new(Reviewer::new(Arc::clone(&self.notifier))),
                log: Mutex::default(),
                leader: Mutex::default(),
            })
        });
        Arc::clone(path)
    }
}

/// Of the request that is asked for, where that is traced.
type Trace = Option<TraceContext>;

type Put = Result<tokio::sync::oneshot::Receiver<crate::lane::Attempt>, AttemptError>;

impl ShardPath {
    fn to_log(&self, inner: &Inner, batch: &Arc<Batch>, deadline: Instant, trace: Trace) -> Put {
        put(&self.log, inner, batch, (deadline, trace), || Proposer {
            group: self.group,
            local: Arc::clone(&inner.local),
            session: Arc::clone(&self.session),
            meters: Arc::clone(&inner.meters),
            reviewer: Arc::clone(&self.reviewer),
            bounds: OnceLock::new(),
        })
    }

    fn to_leader(&self, inner: &Inner, batch: &Arc<Batch>, deadline: Instant, trace: Trace) -> Put {
        put(&self.leader, inner, batch, (deadline, trace), || Forwarder {
            group: self.group,
            leaders: Arc::clone(&inner.leaders),
            session: Arc::clone(&self.session),
            meters: Arc::clone(&inner.meters),
        })
    }
}

/// Puts a batch into a lane, and starts the lane if it isn't running.
fn put<C: Carry>(
    lane: &Mutex<Option<Lane>>,
    inner: &Inner,
    batch: &Arc<Batch>,
    (deadline, trace): (Instant, Trace),
    carry: impl Fn() -> C,
) -> Put {
    let mut lane = lane.lock();
    if let Some(running) = &*lane {
        match running.put(batch, deadline, trace) {
            Ok(answer) => return Ok(answer),
            Err(Refused::Full) => return Err(AttemptError::Overloaded),
            Err(Refused::Ended) => {}
        }
    }
    let started = lane.insert(Lane::start(Arc::new(carry()), IDLE_MAX, inner.stop.clone()));
    started.put(batch, deadline, trace).map_err(|_| AttemptError::Overloaded)
}

/// The attempts of one ask.
struct Attempts<'a> {
    inner: &'a Inner,
    group: GroupId,
    deadline: Instant,
    made: u32,
    unknown: bool,
}

impl<'a> Attempts<'a> {
    const fn new(inner: &'a Inner, group: GroupId, deadline: Instant) -> Self {
        Self { inner, group, deadline, made: 0, unknown: false }
    }

    /// Whether to try again, after a pause if that is due.
    async fn failed(&mut self, failed: AttemptError) -> Result<(), Unanswered> {
        let meters = &self.inner.meters;
        self.made += 1;
        match failed {
            AttemptError::Unknown => {
                self.unknown = true;
                meters.count(Count::Unknown);
            }
            AttemptError::Overloaded => {
                meters.count(Count::Overloaded);
                return Err(self.ended(Unanswered::Overloaded));
            }
            AttemptError::NotLeader => {}
        }
        if self.inner.stop.is_cancelled() {
            return Err(self.ended(Unanswered::Stopping));
        }
        let mut now = Instant::now();
        // The first attempt may just have had an old hint.
        if self.made > 1 || !self.inner.leaders.anybody(self.group) {
            let pause = Duration::from_millis(rand::rng().random_range(PAUSE_MS));
            let pause = pause * self.made.min(PAUSE_TIMES_MAX);
            now = self.deadline.min(now + pause);
            sleep_until(now).await;
        }
        if now >= self.deadline {
            return Err(self.ended(Unanswered::Unreached));
        }
        meters.count(Count::Retries);
        Ok(())
    }

    /// What promises that nothing was done is only said when no attempt left it open.
    const fn ended(&self, why: Unanswered) -> Unanswered {
        if self.unknown { Unanswered::Deadline } else { why }
    }
}

#[cfg(test)]
mod tests;
