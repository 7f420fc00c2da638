//! Sends a scenario's loads to nodes or sidecars and records each check. Loads are bounded in count and time.
//!
//! A check with an id is retried at the next node until it is answered or times out. If it times out, its outcome is looked
//! up after the load has stopped. A check without an id is sent once.

pub(crate) mod player;
mod send;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde_json::Value;
use tokio::task::JoinSet;

use crate::history::{Check, Event, Outcome, OutcomeLookup};
use crate::poll::get;
use crate::recorder::HistoryRecorder;
use crate::scenario::{DOMAIN, EndpointKind, LimitSpec, LoadSpec};

pub(crate) use send::Client;
use send::{Reply, Request};

/// After this, the check is retried at the next endpoint.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(700);

/// Long enough for a suspended sidecar to resume and answer.
const SINGLE_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(8);

/// No retry starts after this.
const GIVE_UP_WITHIN: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug)]
enum RetryPolicy {
    /// Retries until the check is decided or times out.
    UntilAnswered,
    /// One attempt, which waits even for a suspended process.
    Once,
    /// One attempt, which gives up early on purpose.
    AbandonAfter(Duration),
}

impl RetryPolicy {
    fn of(load: &LoadSpec) -> Self {
        match load.timeout_ms {
            Some(ms) => Self::AbandonAfter(Duration::from_millis(ms)),
            None if load.ids => Self::UntilAnswered,
            None => Self::Once,
        }
    }

    const fn within(self) -> Duration {
        match self {
            Self::UntilAnswered => ATTEMPT_TIMEOUT,
            Self::Once => SINGLE_ATTEMPT_TIMEOUT,
            Self::AbandonAfter(within) => within,
        }
    }
}

/// Avoids a busy loop, because a node that is down refuses connections at once.
const BETWEEN_TRIES: Duration = Duration::from_millis(20);

/// How many answered checks are retried at the end, to test idempotency.
const FINAL_RETRIES_MAX: usize = 60;

/// One answered check in this many is kept for a retry.
const KEEP_ONE_IN: u64 = 37;

/// A kept check is retried after this delay, in which its owner may have died.
const REPEATED_AFTER: Duration = Duration::from_secs(2);

const BETWEEN_REPEATS: Duration = Duration::from_millis(200);

/// Attempts to charge the first counter. If all fail, the search for its leader reports the problem.
const FIRST_CHARGE_ATTEMPTS_MAX: u32 = 20;

/// A node applies no request later than this: its own timeout, plus a commit.
const APPLIED_WITHIN: Duration = Duration::from_secs(5);

/// The delay between lookups of a request while some shard has no leader.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(200);

/// After this many failed lookups, the outcome stays unknown.
const LOOKUPS_MAX: usize = 10;

/// The loads stop after this many checks.
const CHECKS_MAX: u64 = 2_000_000;

/// A process that serves checks.
#[derive(Clone, Debug)]
pub(crate) struct Listener {
    /// Its name in the history.
    pub(crate) name: String,
    pub(crate) address: SocketAddr,
}

/// The running loads.
#[derive(Debug)]
pub(crate) struct Traffic {
    shared: Arc<Shared>,
    workers: JoinSet<()>,
}

#[derive(Debug)]
struct Shared {
    recorder: HistoryRecorder,
    nodes: Vec<Listener>,
    edges: Vec<Listener>,
    /// The nodes' admin addresses.
    admins: Vec<SocketAddr>,
    limits: Vec<LimitSpec>,
    stopped: AtomicBool,
    checks_started: AtomicU64,
    unknown: Mutex<Vec<(Request, Check)>>,
    answered: Mutex<Vec<(Request, Check)>>,
    seed: u64,
}

impl Traffic {
    pub(crate) fn new(
        recorder: HistoryRecorder,
        nodes: Vec<Listener>,
        edges: Vec<Listener>,
        admins: Vec<SocketAddr>,
        limits: &[LimitSpec],
        seed: u64,
    ) -> Self {
        let shared = Shared {
            recorder,
            nodes,
            edges,
            admins,
            limits: limits.to_vec(),
            stopped: AtomicBool::new(false),
            checks_started: AtomicU64::new(0),
            unknown: Mutex::default(),
            answered: Mutex::default(),
            seed,
        };
        Self { shared: Arc::new(shared), workers: JoinSet::new() }
    }

    /// Starts a load's workers.
    pub(crate) fn start(&mut self, number: usize, load: &LoadSpec) {
        for worker in 0..load.workers {
            let work = Worker { shared: Arc::clone(&self.shared), load: load.clone(), number, worker };
            self.workers.spawn(work.run());
        }
    }

    /// Starts retrying a sample of answered checks, as a client does that lost a response.
    pub(crate) fn retry_answered(&mut self) {
        self.workers.spawn(retry_answered(Arc::clone(&self.shared)));
    }

    /// Charges a load's first counter once, so that its owner can be found.
    pub(crate) async fn charge_first_counter(&self, load: &LoadSpec) {
        let mut worker =
            Worker { shared: Arc::clone(&self.shared), load: load.clone(), number: 0, worker: 0 };
        (worker.load.ids, worker.load.timeout_ms) = (true, None);
        worker.load.endpoints = EndpointKind::Nodes;
        let mut client = Client::default();
        for _ in 0..FIRST_CHARGE_ATTEMPTS_MAX {
            let number = self.shared.checks_started.fetch_add(1, Ordering::Relaxed);
            let (request, check) = worker.decide(&mut client, number, 0).await;
            let charged = check.outcome == Outcome::Allowed && !check.degraded;
            self.shared.record_check(request, check);
            if charged {
                return;
            }
        }
    }

    /// Stops the loads and waits for the checks in flight.
    pub(crate) async fn stop(&mut self) {
        self.shared.stopped.store(true, Ordering::Relaxed);
        while self.workers.join_next().await.is_some() {}
    }

    /// Looks up all unknown outcomes, and retries some answered checks. Returns the number of each.
    pub(crate) async fn resolve_and_retry(&self) -> (usize, usize) {
        let take =
            |list: &Mutex<Vec<_>>| std::mem::take(&mut *list.lock().unwrap_or_else(PoisonError::into_inner));
        let (unknown, mut answered) = (take(&self.shared.unknown), take(&self.shared.answered));
        answered.truncate(FINAL_RETRIES_MAX);
        let mut client = Client::default();
        if !unknown.is_empty() {
            tokio::time::sleep(APPLIED_WITHIN).await;
        }
        for (round_robin_index, (request, check)) in unknown.iter().enumerate() {
            self.resolve(&mut client, request, check, round_robin_index).await;
        }
        for (round_robin_index, (request, check)) in answered.iter().enumerate() {
            let again = self.shared.send_to_nodes(&mut client, request, check, round_robin_index).await;
            self.shared.recorder.write(&Event::Check(again));
        }
        (unknown.len(), answered.len())
    }

    /// Looks up an unanswered check, which charges nothing. Only a check that reached some but not all of its shards is
    /// retried, as a client should, so that it ends up charged to all or none.
    async fn resolve(&self, client: &mut Client, request: &Request, check: &Check, round_robin_index: usize) {
        let id = request.id.clone().unwrap_or_default();
        let (charged, refused) = match self.look_up(&id, check.keys.len()).await {
            Some(Lookup::Charged) => (check.keys.clone(), false),
            Some(Lookup::Refused) => (Vec::new(), true),
            Some(Lookup::Absent) => (Vec::new(), false),
            Some(Lookup::PartlyCharged) => {
                return self.complete(client, request, check, round_robin_index).await;
            }
            None => return,
        };
        self.shared.recorder.write(&Event::OutcomeLookup(OutcomeLookup {
            at: self.shared.recorder.now_ns(),
            id,
            charged,
            refused,
        }));
    }

    /// Searches the reply caches of all shards. `None` if some shard does not answer.
    async fn look_up(&self, id: &str, counters: usize) -> Option<Lookup> {
        for admin in self.shared.admins.iter().cycle().take(LOOKUPS_MAX) {
            let page = get(*admin, &format!("/v1/requests/{id}?domain={DOMAIN}")).await;
            if let Some(outcome) = page.and_then(|page| parse_lookup(&page, counters)) {
                return Some(outcome);
            }
            tokio::time::sleep(LOOKUP_INTERVAL).await;
        }
        None
    }

    /// Retries a check that reached only some of its shards, and records its outcome.
    async fn complete(
        &self,
        client: &mut Client,
        request: &Request,
        check: &Check,
        round_robin_index: usize,
    ) {
        let again = self.shared.send_to_nodes(client, request, check, round_robin_index).await;
        let charged = match again.outcome {
            Outcome::Allowed if !again.degraded => check.keys.clone(),
            Outcome::OverLimit | Outcome::DeniedByOtherRule => Vec::new(),
            // The outcome stays unknown.
            Outcome::Allowed | Outcome::Unavailable | Outcome::Unknown => return,
        };
        let (at, id) = (self.shared.recorder.now_ns(), request.id.clone().unwrap_or_default());
        let refused = charged.is_empty();
        self.shared.recorder.write(&Event::OutcomeLookup(OutcomeLookup { at, id, charged, refused }));
    }

    /// Peeks at every counter of these limits.
    pub(crate) async fn peek(&self, loads: &[LoadSpec], limits: &[&LimitSpec]) {
        let mut client = Client::default();
        for limit in limits {
            let values = loads
                .iter()
                .filter(|load| load.limits.contains(&limit.name))
                .map(|load| load.key_count)
                .max();
            for value in 0..values.unwrap_or(0) {
                let value = format!("v{value}");
                let request =
                    Request { attributes: vec![(limit.name.clone(), value.clone())], cost: 0, id: None };
                let check =
                    Check { keys: vec![limit.key(&value)], client: "peek".to_owned(), ..Check::default() };
                let check = self.shared.send_to_nodes(&mut client, &request, &check, 0).await;
                self.shared.recorder.write(&Event::Check(check));
            }
        }
    }

    /// The number of checks started so far.
    pub(crate) fn checks_started(&self) -> u64 {
        self.shared.checks_started.load(Ordering::Relaxed)
    }
}

impl Shared {
    fn endpoints(&self, endpoints: EndpointKind) -> &[Listener] {
        match endpoints {
            EndpointKind::Nodes => &self.nodes,
            EndpointKind::Edges => &self.edges,
        }
    }

    /// Records a check, and keeps it if it is to be looked up or retried.
    fn record_check(&self, request: Request, check: Check) {
        self.recorder.write(&Event::Check(check.clone()));
        if request.id.is_none() {
            return;
        }
        let list = match check.outcome {
            Outcome::Unknown | Outcome::Unavailable => &self.unknown,
            Outcome::Allowed | Outcome::OverLimit | Outcome::DeniedByOtherRule => &self.answered,
        };
        let kept = self.checks_started.load(Ordering::Relaxed).is_multiple_of(KEEP_ONE_IN);
        if kept || matches!(check.outcome, Outcome::Unknown | Outcome::Unavailable) {
            list.lock().unwrap_or_else(PoisonError::into_inner).push((request, check));
        }
    }

    /// Sends a request to the nodes in turn, as a new line of the history.
    async fn send_to_nodes(
        &self,
        client: &mut Client,
        request: &Request,
        template: &Check,
        round_robin_index: usize,
    ) -> Check {
        let template = Check { client: format!("{}-again", template.client), tries: 0, ..template.clone() };
        self.send_to_endpoints(
            client,
            &self.nodes,
            request,
            template,
            round_robin_index,
            RetryPolicy::UntilAnswered,
        )
        .await
    }

    /// Sends a request to one endpoint, or to each in turn if it may be retried.
    async fn send_to_endpoints(
        &self,
        client: &mut Client,
        endpoints: &[Listener],
        request: &Request,
        mut check: Check,
        round_robin_index: usize,
        policy: RetryPolicy,
    ) -> Check {
        let again = matches!(policy, RetryPolicy::UntilAnswered);
        check.gave_up_early = matches!(policy, RetryPolicy::AbandonAfter(_));
        check.cost = request.cost;
        check.id = request.id.clone();
        check.invoked = self.recorder.now_ns();
        let give_up_at = check.invoked.saturating_add(nanos(GIVE_UP_WITHIN));
        loop {
            let endpoint =
                &endpoints[(round_robin_index + usize::try_from(check.tries).unwrap_or(0)) % endpoints.len()];
            check.tries += 1;
            check.endpoint.clone_from(&endpoint.name);
            let reply = client.send(endpoint.address, request, policy.within()).await;
            let decided = matches!(reply.outcome, Outcome::Allowed | Outcome::OverLimit) && !reply.degraded;
            if decided || !again || self.recorder.now_ns() >= give_up_at {
                return answered(check, reply, self.recorder.now_ns());
            }
            tokio::time::sleep(BETWEEN_TRIES).await;
        }
    }
}

/// A request's outcome according to the reply caches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lookup {
    /// Charged to all its counters.
    Charged,
    /// Charged on some shards. It never reached the others.
    PartlyCharged,
    Refused,
    Absent,
}

/// Parses `GET /v1/requests/ID` for a request with this many counters. `None` if the response is incomplete.
fn parse_lookup(page: &str, counters: usize) -> Option<Lookup> {
    let parsed: Value = serde_json::from_str(page).ok()?;
    let parts = parsed["parts"].as_array()?;
    if parsed["shards_unanswered"] != 0 {
        return None;
    }
    let charged: u64 = parts.iter().filter_map(|part| part["counters"].as_u64()).sum();
    Some(match parts.as_slice() {
        [] => Lookup::Absent,
        parts if parts.iter().any(|part| part["admitted"] != true) => Lookup::Refused,
        _ if usize::try_from(charged).is_ok_and(|charged| charged < counters) => Lookup::PartlyCharged,
        _ => Lookup::Charged,
    })
}

/// Retries the kept checks in the order they were answered.
async fn retry_answered(shared: Arc<Shared>) {
    let (mut client, mut next) = (Client::default(), 0);
    while !shared.stopped.load(Ordering::Relaxed) {
        tokio::time::sleep(BETWEEN_REPEATS).await;
        let until = shared.recorder.now_ns().saturating_sub(nanos(REPEATED_AFTER));
        let due = {
            let answered = shared.answered.lock().unwrap_or_else(PoisonError::into_inner);
            answered.get(next).filter(|(_, check)| check.returned.is_some_and(|at| at <= until)).cloned()
        };
        if let Some((request, check)) = due {
            next += 1;
            let again = shared.send_to_nodes(&mut client, &request, &check, next).await;
            shared.recorder.write(&Event::Check(again));
        }
    }
}

fn nanos(length: Duration) -> u64 {
    u64::try_from(length.as_nanos()).unwrap_or(u64::MAX)
}

/// Completes a check with its reply.
fn answered(check: Check, reply: Reply, now: u64) -> Check {
    let Reply { outcome, degraded, source, remaining, retry_after_ns } = reply;
    let returned = (outcome != Outcome::Unknown).then_some(now);
    Check { returned, outcome, degraded, source, remaining, retry_after_ns, ..check }
}

#[derive(Debug)]
struct Worker {
    shared: Arc<Shared>,
    load: LoadSpec,
    number: usize,
    worker: u32,
}

impl Worker {
    async fn run(self) {
        let (mut client, began) = (Client::default(), tokio::time::Instant::now());
        let between = Duration::from_secs(1) * self.load.workers / self.load.rate;
        // Stagger the workers.
        tokio::time::sleep(between * self.worker / self.load.workers).await;
        let mut ticks = tokio::time::interval(between);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut round_robin_index = usize::try_from(self.worker).unwrap_or(0);
        while !self.shared.stopped.load(Ordering::Relaxed) {
            ticks.tick().await;
            // A load with surges sends only for part of each period.
            if self.load.surges.is_some_and(|surges| !surges.is_on(began.elapsed())) {
                continue;
            }
            let number = self.shared.checks_started.fetch_add(1, Ordering::Relaxed);
            if number >= CHECKS_MAX {
                return;
            }
            let (request, check) = self.decide(&mut client, number, round_robin_index).await;
            self.shared.record_check(request, check);
            round_robin_index += 1;
        }
    }

    async fn decide(&self, client: &mut Client, number: u64, round_robin_index: usize) -> (Request, Check) {
        // Keys rotate more slowly than endpoints, so that every endpoint sees every key.
        let endpoints = self.shared.endpoints(self.load.endpoints);
        let value = format!("v{}", round_robin_index / endpoints.len() % self.load.key_count);
        let limits = self.load.limits.iter();
        let specs =
            limits.clone().filter_map(|name| self.shared.limits.iter().find(|limit| limit.name == *name));
        let request = Request {
            attributes: limits.map(|name| (name.clone(), value.clone())).collect(),
            cost: self.load.cost,
            id: self.load.ids.then(|| format!("{:x}-{}-{number}", self.shared.seed, self.number)),
        };
        let check = Check {
            client: format!("load-{}-{}", self.number, self.worker),
            keys: specs.map(|limit| limit.key(&value)).collect(),
            ..Check::default()
        };
        let check = self
            .shared
            .send_to_endpoints(
                client,
                endpoints,
                &request,
                check,
                round_robin_index,
                RetryPolicy::of(&self.load),
            )
            .await;
        (request, check)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lookup_shows_whether_a_request_was_charged() {
        let page =
            |parts: &str, unanswered| format!(r#"{{"parts": [{parts}], "shards_unanswered": {unanswered}}}"#);
        let part =
            |admitted| format!(r#"{{"shard": 1, "admitted": {admitted}, "counters": 1, "ago_ms": 5}}"#);
        let (charged, refused) = (part(true), part(false));
        for (parts, expected) in [
            (String::new(), Lookup::Absent),
            (charged.clone(), Lookup::PartlyCharged),
            (format!("{charged}, {charged}"), Lookup::Charged),
            (format!("{charged}, {refused}"), Lookup::Refused),
        ] {
            assert_eq!(parse_lookup(&page(&parts, 0), 2), Some(expected), "{parts}");
            assert_eq!(parse_lookup(&page(&parts, 1), 2), None, "{parts}");
        }
    }
}
