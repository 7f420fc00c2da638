//! A closed loop of checks through sidecars, each sent once and under no id, so that leases may decide it.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use leasehold_tests::bound::Operation;
use leasehold_tests::{Deadline, Http, Reply, Timeline};
use rand::Rng as _;
use serde_json::{Value, json};
use tokio::task::JoinSet;

/// A sidecar that is stopped answers when it goes on; who waits longer has given it up.
const ANSWER_WITHIN: Duration = Duration::from_secs(12);

/// After a sidecar that doesn't answer, so that a worker doesn't spin.
const AFTER_A_FAILURE: Duration = Duration::from_millis(50);

/// Counters of one message of a walk, and the time between two messages: ten thousand take some ten seconds.
const WALKED_AT_ONCE: usize = 100;
const BETWEEN_WALKS: Duration = Duration::from_millis(100);

/// Where the sidecar of each place serves now.
#[derive(Clone, Debug, Default)]
pub(super) struct Doors(Arc<RwLock<Vec<SocketAddr>>>);

impl Doors {
    pub(super) fn new(doors: Vec<SocketAddr>) -> Self {
        Self(Arc::new(RwLock::new(doors)))
    }

    pub(super) fn set(&self, place: usize, door: SocketAddr) {
        self.0.write().unwrap_or_else(PoisonError::into_inner)[place] = door;
    }

    fn of(&self, place: usize) -> SocketAddr {
        self.0.read().unwrap_or_else(PoisonError::into_inner)[place]
    }

    fn count(&self) -> usize {
        self.0.read().unwrap_or_else(PoisonError::into_inner).len()
    }
}

/// What is asked, of every sidecar alike.
#[derive(Clone, Copy, Debug)]
pub(super) struct Traffic {
    /// The attribute that tells counters apart.
    pub(super) attribute: &'static str,
    /// So many counters, the first of them far more often than the last.
    pub(super) values: usize,
    /// Checks under way at each sidecar.
    pub(super) workers: usize,
    /// Between two checks of a worker.
    pub(super) pause: Duration,
}

/// Who decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Owner,
    Lease,
    Fallback,
}

/// How a check ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Admitted(Source),
    Denied,
    /// The sidecar says that nobody could decide, or says nothing.
    Undecided,
}

/// One check.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    pub(super) value: usize,
    pub(super) invoked_ns: u64,
    pub(super) returned_ns: u64,
    pub(super) fate: Fate,
}

impl Sent {
    pub(super) fn is_admitted(&self) -> bool {
        matches!(self.fate, Fate::Admitted(_))
    }

    pub(super) fn is_by(&self, source: Source) -> bool {
        self.fate == Fate::Admitted(source)
    }

    pub(super) fn operation(&self) -> Operation {
        Operation { invoked: self.invoked_ns, returned: self.returned_ns, cost: 1 }
    }
}

/// Traffic under way.
#[derive(Debug)]
pub(super) struct Running {
    progress: Arc<Progress>,
    workers: JoinSet<Vec<Sent>>,
}

/// How far it has come.
#[derive(Debug, Default)]
struct Progress {
    stopped: AtomicBool,
    answered: AtomicUsize,
    denied: AtomicUsize,
}

impl Traffic {
    pub(super) fn start(self, doors: &Doors, clock: Timeline) -> Running {
        let progress = Arc::<Progress>::default();
        let mut workers = JoinSet::new();
        for worker in 0..self.workers * doors.count() {
            let place = worker % doors.count();
            workers.spawn(self.work(doors.clone(), place, clock, Arc::clone(&progress)));
        }
        Running { progress, workers }
    }

    async fn work(self, doors: Doors, place: usize, clock: Timeline, progress: Arc<Progress>) -> Vec<Sent> {
        let mut sent = Vec::new();
        let mut door = doors.of(place);
        let mut http = Http::new(door);
        while !progress.stopped.load(Ordering::Relaxed) {
            if door != doors.of(place) {
                door = doors.of(place);
                http = Http::new(door);
            }
            let value = self.draw();
            let invoked_ns = clock.now_ns();
            let fate = ask(&http, self.attribute, value).await;
            progress.answered.fetch_add(1, Ordering::Relaxed);
            progress.denied.fetch_add(usize::from(fate == Fate::Denied), Ordering::Relaxed);
            sent.push(Sent { value, invoked_ns, returned_ns: clock.now_ns(), fate });
            let failed = fate == Fate::Undecided;
            tokio::time::sleep(if failed { AFTER_A_FAILURE } else { self.pause }).await;
        }
        sent
    }

    /// The fifth power of an even draw: of ten thousand counters the first has a sixth of all checks.
    fn draw(self) -> usize {
        let even = rand::rng().random_range(0..self.values);
        (1..5).fold(even, |power, _| power * even / self.values)
    }
}

impl Running {
    /// Checks that were answered, or given up.
    pub(super) fn answered(&self) -> usize {
        self.progress.answered.load(Ordering::Relaxed)
    }

    /// Waits until a check was refused, its counter being at its limit.
    ///
    /// # Panics
    /// When none is in time.
    pub(super) async fn wait_until_denied(&self, within: Duration) {
        let within = Deadline::after(within);
        while self.progress.denied.load(Ordering::Relaxed) == 0 {
            assert!(!within.passed(), "none of {} checks was refused", self.answered());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Lets no further check begin, and returns all by the moments at which they were sent.
    pub(super) async fn stop(self) -> Vec<Sent> {
        self.progress.stopped.store(true, Ordering::Relaxed);
        let mut sent: Vec<Sent> = self.workers.join_all().await.concat();
        sent.sort_unstable_by_key(|one| one.invoked_ns);
        sent
    }
}

/// Asks for one unit of each of so many counters, many in a message, through one sidecar after the other. One that nobody
/// decided about is asked for again.
///
/// # Panics
/// When none is decided about for as long as `within`.
pub(super) async fn walk(
    doors: Doors,
    clock: Timeline,
    (attribute, values): (&'static str, usize),
    within: Duration,
) -> Vec<Sent> {
    let (mut sent, mut left) = (Vec::new(), (0..values).collect::<VecDeque<_>>());
    let mut next = Deadline::after(within);
    for place in (0..doors.count()).cycle() {
        if left.is_empty() {
            break;
        }
        assert!(!next.passed(), "{} of {values} counters weren't decided about", left.len());
        let message: Vec<usize> = left.drain(..left.len().min(WALKED_AT_ONCE)).collect();
        let invoked_ns = clock.now_ns();
        let fates = ask_all(&Http::new(doors.of(place)), attribute, &message).await;
        if fates.iter().any(|fate| *fate != Fate::Undecided) {
            next = Deadline::after(within);
        }
        for (value, fate) in message.into_iter().zip(fates) {
            sent.push(Sent { value, invoked_ns, returned_ns: clock.now_ns(), fate });
            left.extend((fate == Fate::Undecided).then_some(value));
        }
        tokio::time::sleep(BETWEEN_WALKS).await;
    }
    sent
}

/// One check of one unit.
pub(super) async fn ask(http: &Http, attribute: &str, value: usize) -> Fate {
    match post(http, &check(attribute, value)).await {
        Some(reply) => fate(reply.status.as_u16(), || reply.json()),
        None => Fate::Undecided,
    }
}

/// Checks of one unit each, in one message.
async fn ask_all(http: &Http, attribute: &str, values: &[usize]) -> Vec<Fate> {
    let checks: Vec<Value> = values.iter().map(|&value| check(attribute, value)).collect();
    match post(http, &json!({ "checks": checks })).await {
        Some(reply) if reply.status == 200 => {
            let answer = reply.json();
            let results = answer["results"].as_array().unwrap_or_else(|| panic!("no results in {answer}"));
            assert_eq!(results.len(), values.len(), "{answer}");
            let status = |result: &Value| result["status"].as_u64().and_then(|status| status.try_into().ok());
            results.iter().map(|result| fate(status(result).unwrap_or(0), || result.clone())).collect()
        }
        Some(reply) => vec![fate(reply.status.as_u16(), || reply.json()); values.len()],
        None => vec![Fate::Undecided; values.len()],
    }
}

fn check(attribute: &str, value: usize) -> Value {
    json!({ "domain": "shop", "attributes": { attribute: format!("v{value}") } })
}

/// The answer; `None` when none came in time.
async fn post(http: &Http, body: &Value) -> Option<Reply> {
    let json = [("content-type", "application/json")];
    let answer = http.try_send(Method::POST, "/v1/check", &json, Bytes::from(body.to_string()));
    tokio::time::timeout(ANSWER_WITHIN, answer).await.ok()?.ok()
}

/// # Panics
/// When the answer isn't one to a check, or was decided by nobody and admitted all the same.
fn fate(status: u16, answer: impl FnOnce() -> Value) -> Fate {
    match status {
        200 => {
            let answer = answer();
            match answer["matched"][0]["source"].as_str() {
                Some("owner") => Fate::Admitted(Source::Owner),
                Some("lease") => Fate::Admitted(Source::Lease),
                Some("fallback") => Fate::Admitted(Source::Fallback),
                Some(_) | None => panic!("admitted by nobody: {answer}"),
            }
        }
        429 => Fate::Denied,
        500..600 => Fate::Undecided,
        other => panic!("a check was answered {other}: {}", answer()),
    }
}
