//! A closed-loop load generator that records the outcome of every check.
//!
//! It is bounded in count and time. A check that times out is recorded as unknown, because it may have been charged.

mod caller;
mod recording;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use rand::Rng as _;
use tokio::task::JoinSet;

use crate::clock::{Deadline, Timeline};
use caller::{Caller, Check};

pub use caller::{Answer, Protocol, Source};
pub use recording::{Outcome, Recorded, Recording};

/// The retry delay, which keeps a worker from spinning on refused connections.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// The delay after a failed check that is not retried, also to avoid spinning.
const FAILURE_DELAY: Duration = Duration::from_millis(50);

/// How each check is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// With a request id, and retried on the next server until the counter's owner decides it.
    Retried,
    /// Once and without an id, so that leases and fallbacks may decide it. Each worker stays with one server.
    Once,
}

/// The target servers. Clones share one list, which may change while they run.
#[derive(Clone, Debug)]
pub struct Servers(Arc<RwLock<Vec<SocketAddr>>>);

impl From<Vec<SocketAddr>> for Servers {
    fn from(servers: Vec<SocketAddr>) -> Self {
        Self(Arc::new(RwLock::new(servers)))
    }
}

impl Servers {
    /// Replaces the list.
    pub fn set(&self, servers: Vec<SocketAddr>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = servers;
    }

    /// The server at `turn`, which wraps around.
    ///
    /// # Panics
    /// When there are none.
    #[must_use]
    pub fn get(&self, turn: usize) -> SocketAddr {
        let servers = self.0.read().unwrap_or_else(PoisonError::into_inner);
        servers[turn.checked_rem(servers.len()).expect("a load needs at least one server")]
    }
}

/// The configuration of a load.
#[derive(Clone, Debug)]
pub struct Load {
    /// The API to call.
    pub protocol: Protocol,
    /// Whether it is retried.
    pub delivery: Delivery,
    /// The domain.
    pub domain: String,
    /// The attribute that the rule is keyed by.
    pub attribute: String,
    /// The attribute's values, used round-robin. Each has its own counter.
    pub values: Vec<String>,
    /// Whether values are chosen at random with a skew instead. Of 10,000 values, the first gets a sixth of the checks.
    pub skewed: bool,
    /// The cost of each check.
    pub cost: u64,
    /// The number of concurrent checks.
    pub workers: usize,
    /// A worker waits this long between two checks.
    pub pause: Duration,
    /// The load stops after this many checks in total.
    pub checks_max: u64,
    /// The load stops after this long.
    pub within: Duration,
    /// The timeout of one attempt, after which the next node is tried.
    pub try_within: Duration,
    /// The timeout of a check, including retries.
    pub give_up_within: Duration,
}

impl Load {
    /// Four workers that check one counter over gRPC at cost 1, up to about 700 times a second in total.
    #[must_use]
    pub fn of(domain: &str, attribute: &str, value: &str) -> Self {
        Self {
            protocol: Protocol::Grpc,
            delivery: Delivery::Retried,
            skewed: false,
            domain: domain.to_owned(),
            attribute: attribute.to_owned(),
            values: vec![value.to_owned()],
            cost: 1,
            workers: 4,
            pause: Duration::from_millis(5),
            checks_max: 1_000_000,
            within: Duration::from_secs(60),
            try_within: Duration::from_millis(500),
            give_up_within: Duration::from_secs(10),
        }
    }

    /// The same over HTTP, each check sent [once](Delivery::Once). A paused server has 12 s to resume and answer.
    #[must_use]
    pub fn sent_once(self) -> Self {
        Self {
            protocol: Protocol::Http,
            delivery: Delivery::Once,
            try_within: Duration::from_secs(12),
            ..self
        }
    }

    /// Starts the workers. They run until `checks_max`, `within` or [`Running::stop`].
    ///
    /// # Panics
    /// When there are no values or no nodes.
    #[must_use]
    pub fn start(self, nodes: impl Into<Servers>, clock: Timeline) -> Running {
        assert!(!self.values.is_empty(), "a load needs at least one value");
        let shared = Arc::new(Shared {
            nodes: nodes.into(),
            denied: AtomicBool::new(false),
            checks: AtomicU64::new(0),
            stopped: AtomicBool::new(false),
            clock,
            began: clock.elapsed(),
            // Keeps the request ids of different loads distinct.
            session: rand::random(),
            load: self,
        });
        let mut workers = JoinSet::new();
        for worker in 0..shared.load.workers {
            workers.spawn(work(Arc::clone(&shared), worker));
        }
        Running { shared, workers }
    }
}

/// A running load. Dropping it stops it and discards the recording.
#[derive(Debug)]
pub struct Running {
    shared: Arc<Shared>,
    workers: JoinSet<Vec<Recorded>>,
}

#[derive(Debug)]
struct Shared {
    load: Load,
    nodes: Servers,
    denied: AtomicBool,
    checks: AtomicU64,
    stopped: AtomicBool,
    clock: Timeline,
    began: Duration,
    session: u64,
}

impl Running {
    /// Replaces the target nodes.
    pub fn set_nodes(&self, nodes: Vec<SocketAddr>) {
        self.shared.nodes.set(nodes);
    }

    /// Waits until a check was denied.
    ///
    /// # Panics
    /// When none is in time.
    pub async fn wait_until_denied(&self, within: Duration) {
        let deadline = Deadline::after(within);
        while !self.shared.denied.load(Ordering::Relaxed) {
            assert!(!deadline.passed(), "none of {} checks was denied", self.begun());
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Checks begun so far.
    #[must_use]
    pub fn begun(&self) -> u64 {
        self.shared.checks.load(Ordering::Relaxed)
    }

    /// Stops sending, waits for the checks in flight, and returns the recording.
    pub async fn stop(self) -> Recording {
        self.shared.stopped.store(true, Ordering::Relaxed);
        self.finish().await
    }

    /// Waits until a bound is reached, and returns what was recorded.
    ///
    /// # Panics
    /// If a worker got a non-retryable error.
    pub async fn finish(mut self) -> Recording {
        let mut checks = Vec::new();
        while let Some(worker) = self.workers.join_next().await {
            checks.extend(worker.expect("a worker does not panic"));
        }
        checks.sort_unstable_by_key(|check: &Recorded| check.invoked_ns);
        Recording { checks }
    }
}

impl Shared {
    /// The number of the next check, unless a bound is reached.
    fn next(&self) -> Option<u64> {
        if self.stopped.load(Ordering::Relaxed) || self.clock.elapsed() >= self.began + self.load.within {
            return None;
        }
        let number = self.checks.fetch_add(1, Ordering::Relaxed);
        (number < self.load.checks_max).then_some(number)
    }
}

async fn work(shared: Arc<Shared>, worker: usize) -> Vec<Recorded> {
    let load = &shared.load;
    let mut caller = Caller::new(load.protocol);
    let mut recorded = Vec::new();
    let (mut turn, is_retried) = (worker, load.delivery == Delivery::Retried);
    while let Some(number) = shared.next() {
        let index = if load.skewed {
            let uniform = rand::rng().random_range(0..load.values.len());
            (1..5).fold(uniform, |power, _| power * uniform / load.values.len())
        } else {
            usize::try_from(number).unwrap_or(usize::MAX) % load.values.len()
        };
        let check = Check {
            domain: load.domain.clone(),
            attribute: load.attribute.clone(),
            value: load.values[index].clone(),
            cost: load.cost,
            request_id: is_retried.then(|| format!("{:016x}-{number}", shared.session)),
        };
        let one = decide(&shared, &mut caller, &check, index, &mut turn).await;
        recorded.push(one);
        shared.denied.fetch_or(one.outcome == Outcome::Denied, Ordering::Relaxed);
        turn += usize::from(is_retried);
        let failed = !is_retried && one.outcome == Outcome::Unknown;
        tokio::time::sleep(if failed { FAILURE_DELAY } else { load.pause }).await;
    }
    recorded
}

/// Sends one check, retrying on other nodes if its [`Delivery`] allows.
async fn decide(
    shared: &Shared,
    caller: &mut Caller,
    check: &Check,
    value: usize,
    turn: &mut usize,
) -> Recorded {
    let (load, invoked_ns) = (&shared.load, shared.clock.now_ns());
    let give_up = shared.clock.elapsed() + load.give_up_within;
    let (mut tries, mut unavailable) = (0, 0);
    let answer = loop {
        tries += 1;
        let answer = caller.send(shared.nodes.get(*turn), check, load.try_within).await;
        match answer {
            _ if load.delivery == Delivery::Once => break answer,
            Answer::Admitted(Source::Owner | Source::Lease) | Answer::Denied => break answer,
            Answer::Admitted(Source::Fallback) | Answer::FailedOpen | Answer::Unavailable => unavailable += 1,
            Answer::Failed => {}
        }
        if shared.clock.elapsed() >= give_up {
            break Answer::Failed;
        }
        *turn += 1;
        tokio::time::sleep(RETRY_DELAY).await;
    };
    let once = Recorded::of(value, invoked_ns..shared.clock.now_ns(), answer);
    Recorded { cost: check.cost, tries, unavailable: unavailable + once.unavailable, ..once }
}

#[cfg(test)]
mod tests;
