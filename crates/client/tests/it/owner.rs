//! A test upstream: a real shard behind a network that can drop, delay and reject messages.

use std::sync::Arc;
use std::time::Duration;

use leasehold_client::{
    AnswerSender, Clock, Grant, KeySamples, LeaseError, Upstream, UpstreamAnswer, UpstreamRequest,
    UpstreamUnavailable,
};
use leasehold_decide::{LeaseSettings, Proposal, ProposeError};
use leasehold_lease::EdgeId;
use leasehold_lease::recall::{Notice, Recalls};
use leasehold_limit::Decision;
use leasehold_model::{BootTime, Key, Nanos, Stamp};
use leasehold_shard::{
    Acquire, Batch, Bounds, Command, Demand, LeaseCommand, LimitSpec, Refusal, Reply, Settled, Shard,
};
use parking_lot::Mutex;
use tokio::sync::broadcast;
use tokio::time::{Instant, sleep, sleep_until};

/// The start of the shard's clock, chosen so that no window ends during a test.
const EPOCH: u64 = 1_800_000_000_000_000_000;

/// tokio's time, so that a test that stops it stops leases, too.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TestClock(Instant);

impl TestClock {
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    fn nanos(self) -> u64 {
        u64::try_from(self.0.elapsed().as_nanos()).expect("a test is short")
    }
}

impl Clock for TestClock {
    fn boot(&self) -> BootTime {
        BootTime(1_000_000_000 + self.nanos())
    }
}

/// What the network does to messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Faults {
    /// Time a message takes each way.
    pub(crate) delay: Duration,
    /// Extra delay for lease responses.
    pub(crate) lease_delay: Duration,
    /// Drops every nth message in each direction; 0 drops none.
    pub(crate) loses_every: u64,
    /// Nothing gets through, and the edge knows.
    pub(crate) away: bool,
    /// Nothing gets through, and the edge doesn't know.
    pub(crate) silent: bool,
    /// Rejects lease requests and commands as overloaded.
    pub(crate) overloaded: bool,
    /// Rejects lease requests with this error.
    pub(crate) refuses: Option<Refusal>,
    /// The owner is in the sidecar's region, so only hot keys are leased.
    pub(crate) near: bool,
    /// As a broker does, it grants no fallback slot together with tokens.
    pub(crate) is_broker: bool,
}

/// Counters, behind a lock.
#[derive(Debug)]
pub(crate) struct Owner {
    shard: Mutex<Shard>,
    recalls: Mutex<Recalls>,
    notices: broadcast::Sender<Notice>,
    pub(crate) clock: TestClock,
    faults: Mutex<Faults>,
    messages: Mutex<u64>,
    commands: Mutex<Vec<Command>>,
}

impl Owner {
    pub(crate) fn new(faults: Faults) -> Arc<Self> {
        Arc::new(Self {
            shard: Mutex::new(Shard::new(Bounds::default())),
            recalls: Mutex::default(),
            notices: broadcast::Sender::new(64),
            clock: TestClock::start(),
            faults: Mutex::new(faults),
            messages: Mutex::default(),
            commands: Mutex::default(),
        })
    }

    pub(crate) fn set(&self, change: impl FnOnce(&mut Faults)) {
        change(&mut self.faults.lock());
    }

    /// The commands received, except lease requests.
    pub(crate) fn commands(&self) -> Vec<Command> {
        self.commands.lock().clone()
    }

    /// What is left of a counter.
    pub(crate) fn look(&self, key: Key, spec: &LimitSpec) -> Decision {
        let demand = Demand { key, limit: 0, ask: leasehold_limit::TokenRequest::PEEK, shadow: false };
        let acquire = Acquire { id: None, remember_denial: false, demands: vec![demand] };
        match self.shard.lock().preview(std::slice::from_ref(spec), &acquire, self.stamp()) {
            Reply::Acquired(acquired) => acquired.decisions[0],
            Reply::Leased(_) | Reply::Refunded(_) | Reply::Reset(_) | Reply::Refused(_) => {
                panic!("an acquire is answered as one")
            }
        }
    }

    /// Outstanding leases.
    pub(crate) fn leases(&self) -> usize {
        self.apply(&Batch::default());
        self.shard.lock().leases().count()
    }

    fn stamp(&self) -> Stamp {
        Stamp(EPOCH + self.clock.nanos())
    }

    fn apply(&self, batch: &Batch) -> Vec<Reply> {
        let mut shard = self.shard.lock();
        let (at, mut recalls) = (self.stamp(), self.recalls.lock());
        let mut replies = shard.apply(batch, at);
        shard.review(&mut recalls, batch, &mut replies, at);
        for notice in recalls.take_notices() {
            let _ = self.notices.send(notice);
        }
        replies
    }

    fn faults(&self) -> Faults {
        *self.faults.lock()
    }

    /// A message crosses the network, or doesn't.
    async fn cross(&self) -> bool {
        let faults = self.faults();
        if faults.delay > Duration::ZERO {
            sleep(faults.delay).await;
        }
        let mut messages = self.messages.lock();
        *messages += 1;
        let lost = faults.loses_every > 0 && messages.is_multiple_of(faults.loses_every);
        !(lost || faults.away || faults.silent)
    }

    async fn grant_lease(&self, ask: UpstreamRequest, settled: Settled) -> Option<Result<Grant, LeaseError>> {
        if !self.cross().await {
            return None;
        }
        let Faults { overloaded, refuses, is_broker, .. } = self.faults();
        let UpstreamRequest { id, spec, mut ask, .. } = ask;
        if is_broker && (ask.want > 0 || !ask.usage.is_empty()) {
            ask.slot = leasehold_lease::FallbackSlotRequest::NONE;
        }
        let command = Command::Lease(LeaseCommand { id: Some(id), limit: 0, ask });
        let batch = Batch {
            limits: vec![LimitSpec::clone(&spec)],
            commands: vec![command],
            settled: vec![settled],
            bounds: None,
        };
        let outcome = match refuses {
            _ if overloaded => Err(LeaseError::Overloaded),
            Some(refusal) => Err(LeaseError::Refused(refusal)),
            None => match self.apply(&batch).pop() {
                Some(Reply::Leased(leased)) => Ok(Grant { leased, slot_parts: 1 }),
                reply => panic!("{reply:?}"),
            },
        };
        sleep(self.faults().lease_delay).await;
        self.cross().await.then_some(outcome)
    }

    async fn carry_out(&self, batch: Batch) -> Option<Result<Reply, ProposeError>> {
        if !self.cross().await {
            return None;
        }
        if self.faults().overloaded {
            return Some(Err(ProposeError::Overloaded("too much is going on")));
        }
        self.commands.lock().extend(batch.commands.iter().cloned());
        let reply = self.apply(&batch).pop().expect("one command, one reply");
        self.cross().await.then_some(Ok(reply))
    }
}

/// One holder's connection to the owner.
#[derive(Debug)]
pub(crate) struct Edge {
    owner: Arc<Owner>,
    id: EdgeId,
}

impl Edge {
    pub(crate) fn new(owner: &Arc<Owner>, id: u128) -> Arc<Self> {
        Arc::new(Self { owner: Arc::clone(owner), id: EdgeId(id) })
    }
}

impl Upstream for Edge {
    fn is_near(&self, _: Key) -> bool {
        self.owner.faults().near
    }

    fn edge(&self) -> EdgeId {
        self.id
    }

    fn lease(&self, asks: Vec<UpstreamRequest>, settled: Settled, deadline: Instant, answers: &AnswerSender) {
        for ask in asks {
            let (owner, answers) = (Arc::clone(&self.owner), answers.clone());
            tokio::spawn(async move {
                let id = ask.id;
                let outcome = match owner.grant_lease(ask, settled).await {
                    Some(outcome) => outcome,
                    None => {
                        sleep_until(deadline).await;
                        Err(LeaseError::Unreachable)
                    }
                };
                let _ = answers.send(UpstreamAnswer { id, outcome });
            });
        }
    }

    async fn propose(&self, proposal: Proposal, deadline: Instant) -> Result<Reply, ProposeError> {
        match self.owner.carry_out(proposal.batch).await {
            Some(reply) => reply,
            None => {
                sleep_until(deadline).await;
                Err(ProposeError::Unreachable)
            }
        }
    }

    async fn preview(
        &self,
        limits: &[LimitSpec],
        _: &[LeaseSettings],
        acquire: &Acquire,
        deadline: Instant,
    ) -> Result<Reply, ProposeError> {
        if !self.owner.cross().await {
            sleep_until(deadline).await;
            return Err(ProposeError::Unreachable);
        }
        let at = self.owner.stamp();
        Ok(self.owner.shard.lock().preview(limits, acquire, at))
    }

    fn away(&self) -> Option<UpstreamUnavailable> {
        self.owner.faults().away.then(|| UpstreamUnavailable { since: Instant::now(), why: "cut off".into() })
    }

    /// Collects key samples, as a node does.
    fn asked_keys(&self) -> Option<Arc<KeySamples>> {
        Some(Arc::default())
    }

    fn notices(&self) -> Option<broadcast::Receiver<Notice>> {
        Some(self.owner.notices.subscribe())
    }

    fn round_trip(&self) -> Nanos {
        Nanos(u64::try_from(2 * self.owner.faults().delay.as_nanos()).expect("a delay is short"))
    }
}
