//! An [`Upstream`] over gRPC streams: a primary one to any node of a cluster, and direct ones to shard leaders while it
//! is busy.
//!
//! Invariant: a request keeps its id across reconnects, so that owners apply it once, and it gets one response by its
//! deadline. Requests wait in a bounded queue while there is no connection or the node's in-flight limit is reached.

mod address;
mod backoff;
mod connection;
mod direct;
mod executor;
mod failover;
mod late_checks;
#[doc(hidden)]
pub mod network;
mod pack;
mod pending;
mod picker;
mod queues;
mod reachability;
mod reconnect;
mod rules;
mod status;

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold_decide::{LeaseSettings, Proposal, ProposeError, RetryWindow};
use leasehold_identity::{Credentials, Name};
use leasehold_lease::EdgeId;
use leasehold_lease::recall::Notice;
use leasehold_limit::rules::Scope;
use leasehold_model::{Key, Nanos, RequestId, ShardId};
use leasehold_placement::Shards;
use leasehold_shard::{Acquire, Command, LimitSpec, Refusal, Reply, Settled};
use leasehold_wire::lease::{COPIES_LEVEL, Decisions, Outcome, RequestedLimit, UndecidedReason};
use parking_lot::Mutex;
use tokio::sync::{Notify, broadcast, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::{
    AnswerSender, KeySamples, LeaseError, Upstream, UpstreamAnswer, UpstreamRequest, UpstreamUnavailable,
};
pub use address::{Address, AddressError};
use network::{Grpc, Network};
use pack::Operation;
use pending::{PendingRequests, Responder};
pub use rules::KnownRules;
use status::ConnectionStatus;
pub use status::{Counts, Peer};

/// Notices buffered for the holder: one full message. On overflow the oldest are dropped.
const NOTICES_MAX: usize = 4 << 10;
const FULL: &str = "too many requests are waiting for the node";
const CLOSED: &str = "the connection to the node was closed, or its runtime has stopped";

/// Configuration of a [`NodeStream`].
#[derive(Clone, Debug)]
pub struct StreamConfig {
    /// Nodes of one cluster, or one standalone node. Must not be empty. They are tried in random order.
    pub addresses: Vec<Address>,
    /// This process's region. Nodes of other regions are used only while none of this one answers. With `None` any node
    /// is used, and regional limits count in that node's region.
    pub region: Option<String>,
    /// The name shown to the node's operators; at most 128 bytes.
    pub name: String,
    /// The certificate and trusted CAs for mTLS to `https://` addresses.
    pub credentials: Option<Credentials>,
}

/// A connection to a cluster that reconnects until it is closed or dropped. Clones share the connection.
#[derive(Clone, Debug)]
pub struct NodeStream {
    shared: Arc<Shared>,
    /// Stops the background task when the last clone is dropped.
    _stop: Arc<DropGuard>,
}

/// State shared with the background tasks.
#[derive(Debug)]
struct Shared {
    config: StreamConfig,
    network: Box<dyn Network>,
    edge: EdgeId,
    pending: Mutex<PendingRequests>,
    /// Wakes the expiry task when a request is due before its timer.
    earlier_deadline: Notify,
    /// Wakes the search for another node.
    request_expired: Notify,
    status: ConnectionStatus,
    round_trip_ns: AtomicU64,
    /// From the last node that has stated it.
    retry_window: RetryWindow,
    samples: Arc<KeySamples>,
    notices: broadcast::Sender<Notice>,
    /// The report of decision counts that waits to be sent.
    decisions: Mutex<Option<Decisions>>,
    rules: watch::Sender<Option<Arc<KnownRules>>>,
    /// Cancelled once a ready node has sent its rules.
    has_current_rules: CancellationToken,
    /// Graceful shutdown: reject new requests and finish the pending ones.
    closing: CancellationToken,
    stop: CancellationToken,
    task: Mutex<Option<JoinHandle<()>>>,
}

impl NodeStream {
    /// Starts connecting in the background. Requests are queued until there is a connection.
    ///
    /// # Panics
    /// Without an address, or outside a tokio runtime.
    #[must_use]
    pub fn open(config: StreamConfig) -> Self {
        let network = Box::new(Grpc::new(&config));
        Self::open_on(config, network)
    }

    /// As [`Self::open`], for the simulator. This is not a stable API.
    #[doc(hidden)]
    #[must_use]
    pub fn open_on(config: StreamConfig, network: Box<dyn Network>) -> Self {
        assert!(!config.addresses.is_empty(), "a stream needs an address");
        let stop = CancellationToken::new();
        let shared = Arc::new(Shared {
            status: ConnectionStatus::new(config.addresses.len(), Instant::now()),
            config,
            edge: EdgeId(network.random()),
            pending: Mutex::new(PendingRequests::new(network.random())),
            network,
            earlier_deadline: Notify::new(),
            request_expired: Notify::new(),
            round_trip_ns: AtomicU64::new(0),
            retry_window: RetryWindow::default(),
            samples: Arc::default(),
            notices: broadcast::Sender::new(NOTICES_MAX),
            decisions: Mutex::new(None),
            rules: watch::Sender::new(None),
            has_current_rules: CancellationToken::new(),
            closing: CancellationToken::new(),
            stop: stop.clone(),
            task: Mutex::new(None),
        });
        // The task is dropped if its runtime stops, and callers on other runtimes must not wait for it.
        let running = scopeguard::guard(Arc::clone(&shared), |shared| shared.end());
        *shared.task.lock() = Some(tokio::spawn(async move {
            let stop = running.stop.clone();
            // Answers that have arrived are read before their requests expire. A flood of them can use up the task's budget.
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = direct::run(&running) => {}
                () = reconnect::run(&running) => {}
                () = tokio::task::unconstrained(running.expire()) => {}
            }
        }));
        Self { shared, _stop: Arc::new(stop.drop_guard()) }
    }

    /// Watches the rules received from nodes. The value is `None` until the first set arrives.
    #[must_use]
    pub fn rules(&self) -> watch::Receiver<Option<Arc<KnownRules>>> {
        self.shared.rules.subscribe()
    }

    /// Completes once a node that is ready has sent its rules. Others may have missed a change.
    pub async fn wait_for_current_rules(&self) {
        self.shared.has_current_rules.cancelled().await;
    }

    /// Sends the node this process's decision counts, without retries. `report` is not called while the previous
    /// report is unsent.
    pub fn report_decisions(&self, report: impl FnOnce() -> Option<Decisions>) {
        let is_free = self.shared.decisions.lock().is_none();
        if is_free && let Some(decisions) = report() {
            *self.shared.decisions.lock() = Some(decisions);
            self.shared.pending.lock().queues.primary.wake.notify_one();
        }
    }

    /// The node of the primary stream, or `None` while disconnected.
    #[must_use]
    pub fn peer(&self) -> Option<Arc<Peer>> {
        self.shared.status.peer()
    }

    /// How many direct streams to shard leaders are open, besides the one to [`Self::peer`].
    #[must_use]
    pub fn direct_streams(&self) -> usize {
        self.shared.pending.lock().queues.direct_streams()
    }

    /// Statistics since the stream was opened.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.shared.status.counts()
    }

    /// Why the node's newest rules are not in force here. Empty if they parsed.
    #[must_use]
    pub fn rule_errors(&self) -> Vec<leasehold_limit::rules::RuleError> {
        self.shared.status.rule_errors()
    }

    /// The number of pending requests.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.shared.pending.lock().open_count()
    }

    /// Rejects new requests, waits up to `within` for pending ones, and closes the stream. Returns whether all
    /// completed. The rest fail as unreachable.
    pub async fn close(&self, within: Duration) -> bool {
        self.shared.closing.cancel();
        let task = self.shared.task.lock().take();
        let Some(task) = task else { return true };
        let done = timeout(within, task).await.is_ok();
        self.shared.stop.cancel();
        done && self.waiting() == 0
    }

    async fn request(
        &self,
        id: Option<RequestId>,
        operation: Option<Operation>,
        deadline: Instant,
    ) -> Result<Reply, ProposeError> {
        let Some(operation) = operation else { return Ok(Reply::Refused(Refusal::Malformed)) };
        // Reservations and usage queries came with the same level as regional copies. An older node would end the
        // stream over one.
        if let Operation::Exact { limits, .. } = &operation
            && limits.iter().any(|limit| limit.spec.limit.operation().is_quota_operation())
            && self.peer().is_some_and(|peer| peer.feature_level < leasehold_wire::lease::COPIES_LEVEL)
        {
            return Ok(Reply::Refused(Refusal::Malformed));
        }
        let (caller, answer) = oneshot::channel();
        self.shared.enqueue(id, operation, deadline, Responder::Caller(caller));
        // No timeout is needed: the expiry task replies at the deadline, and shutdown fails all requests.
        let outcome = answer.await.unwrap_or(Outcome::Unanswered(UndecidedReason::Unreachable));
        match outcome {
            Outcome::Acquired(acquired) => Ok(Reply::Acquired(acquired)),
            Outcome::Refunded(units) => Ok(Reply::Refunded(units)),
            Outcome::Reset(had_usage) => Ok(Reply::Reset(had_usage)),
            Outcome::Refused(refusal) => Ok(Reply::Refused(refusal)),
            Outcome::Unanswered(UndecidedReason::Overloaded) if self.shared.is_closed() => {
                Err(ProposeError::Overloaded(CLOSED))
            }
            Outcome::Unanswered(UndecidedReason::Overloaded) => Err(ProposeError::Overloaded(FULL)),
            // A response of the wrong type counts as no response.
            Outcome::Unanswered(UndecidedReason::Unreachable) | Outcome::Leased { .. } => {
                Err(ProposeError::Unreachable)
            }
        }
    }
}

impl Shared {
    /// Queues a request, or fails it as overloaded if the queue is full or closed.
    fn enqueue(&self, id: Option<RequestId>, operation: Operation, deadline: Instant, responder: Responder) {
        let trace = leasehold_observe::trace::current();
        // Read under the lock, or a stream that ends meanwhile would leave the request without an answer.
        let mut pending = self.pending.lock();
        let is_closed = if operation.is_rollback() { self.stop.is_cancelled() } else { self.is_closed() };
        let refused = if is_closed {
            Err(responder)
        } else {
            pending.enqueue(id, operation, trace, (Instant::now(), deadline), responder)
        };
        if pending.timer_is_late() {
            self.earlier_deadline.notify_one();
        }
        drop(pending);
        if let Err(responder) = refused {
            responder.respond(Outcome::Unanswered(UndecidedReason::Overloaded));
        }
    }

    #[expect(clippy::cast_possible_truncation, reason = "takes some random bits")]
    fn random(&self) -> u16 {
        self.network.random() as u16
    }

    /// The identity in the current certificate.
    fn identity(&self) -> Option<Arc<Name>> {
        self.config.credentials.as_ref()?.name()
    }

    fn is_closed(&self) -> bool {
        self.closing.is_cancelled() || self.stop.is_cancelled()
    }

    /// Fails requests as their deadlines pass.
    async fn expire(&self) {
        loop {
            let next = self.pending.lock().set_timer();
            let passes = async {
                match next {
                    Some(deadline) => sleep_until(deadline).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = passes => {}
                () = self.earlier_deadline.notified() => continue,
            }
            let expired = self.pending.lock().take_expired(Instant::now());
            self.status.count_expired(expired.len());
            for responder in expired {
                self.request_expired.notify_one();
                responder.respond(Outcome::Unanswered(UndecidedReason::Unreachable));
            }
        }
    }

    /// Stops the stream and fails all pending requests.
    fn end(&self) {
        self.stop.cancel();
        self.status.disconnected("the stream was closed");
        let responders = self.pending.lock().clear();
        for responder in responders {
            responder.respond(Outcome::Unanswered(UndecidedReason::Unreachable));
        }
    }

    /// Updates the exponential moving average of the round-trip time.
    fn note_round_trip(&self, took: Duration) {
        let took = Nanos::from(took).0;
        let smooth = |before: u64| if before == 0 { took } else { before - before / 8 + took / 8 };
        // Only one task writes this, so a load and a store are enough.
        let before = self.round_trip_ns.load(Ordering::Relaxed);
        self.round_trip_ns.store(smooth(before).max(1), Ordering::Relaxed);
    }
}

impl Upstream for NodeStream {
    fn edge(&self) -> EdgeId {
        self.shared.edge
    }

    fn lease(&self, asks: Vec<UpstreamRequest>, settled: Settled, deadline: Instant, answers: &AnswerSender) {
        self.shared.pending.lock().settle(settled);
        for UpstreamRequest { id, spec, terms, ask } in asks {
            let limit = RequestedLimit { spec: Arc::unwrap_or_clone(spec), scope: terms.scope };
            let Some(operation) = Operation::lease(limit, ask) else {
                let outcome = Err(LeaseError::Refused(Refusal::Malformed));
                let _ = answers.send(UpstreamAnswer { id, outcome });
                continue;
            };
            let responder = Responder::LeaseChannel { id, answers: answers.clone() };
            self.shared.enqueue(Some(id), operation, deadline, responder);
        }
    }

    fn propose(
        &self,
        proposal: Proposal,
        deadline: Instant,
    ) -> impl Future<Output = Result<Reply, ProposeError>> + Send {
        let Proposal { mut batch, terms } = proposal;
        let limits = with_scopes(batch.limits, &terms);
        let command = batch.commands.pop();
        let id = match &command {
            Some(Command::Acquire(acquire)) => acquire.id,
            Some(Command::Refund(refund)) => Some(refund.id),
            Some(Command::Lease(lease)) => lease.id,
            Some(Command::Reset(_)) | None => None,
        };
        self.request(id, command.and_then(|command| Operation::exact(limits, command)), deadline)
    }

    fn preview(
        &self,
        limits: &[LimitSpec],
        terms: &[LeaseSettings],
        acquire: &Acquire,
        deadline: Instant,
    ) -> impl Future<Output = Result<Reply, ProposeError>> + Send {
        let limits = with_scopes(limits.to_vec(), terms);
        self.request(None, Operation::preview(limits, acquire.demands.clone()), deadline)
    }

    fn shard(&self, key: Key) -> ShardId {
        let shards = self.shared.rules.borrow().as_ref().and_then(|known| Shards::new(known.shards).ok());
        shards.map_or(ShardId(0), |shards| shards.of(key))
    }

    /// Whether the counter's owner is in the node's region.
    fn is_near(&self, key: Key) -> bool {
        self.shared.rules.borrow().as_ref().is_some_and(|known| known.is_in_nodes_region(key))
    }

    fn accepts_parts(&self) -> bool {
        self.shared.status.peer().is_some_and(|peer| peer.feature_level >= COPIES_LEVEL)
    }

    fn away(&self) -> Option<UpstreamUnavailable> {
        // A stopped stream never returns, so it is an error and no outage.
        self.shared.status.away(Instant::now()).filter(|_| !self.shared.stop.is_cancelled())
    }

    fn retry_window(&self) -> RetryWindow {
        self.shared.retry_window.clone()
    }

    /// The buffer for key samples, which feed the node's list of top keys.
    fn asked_keys(&self) -> Option<Arc<KeySamples>> {
        Some(Arc::clone(&self.shared.samples))
    }

    fn notices(&self) -> Option<broadcast::Receiver<Notice>> {
        Some(self.shared.notices.subscribe())
    }

    fn round_trip(&self) -> Nanos {
        Nanos(self.shared.round_trip_ns.load(Ordering::Relaxed))
    }
}

fn with_scopes(limits: Vec<LimitSpec>, terms: &[LeaseSettings]) -> Vec<RequestedLimit> {
    let scopes = terms.iter().map(|terms| terms.scope).chain(std::iter::repeat(Scope::default()));
    limits.into_iter().zip(scopes).map(|(spec, scope)| RequestedLimit { spec, scope }).collect()
}

#[cfg(test)]
mod tests;
