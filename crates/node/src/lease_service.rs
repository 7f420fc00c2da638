//! `leasehold.v1.LeaseService`: forwards sidecars' requests to the counters' owners, and sends the sidecars their rules.
//!
//! Invariants: each stream has its own limits, so a sidecar that floods or stops reading affects no other. Each request is
//! answered once, in the order in which owners reply. The node creates no tokens: a sub-lease comes out of a lease that it
//! holds.

mod allowed_domains;
mod broker;
mod events;
mod handshake;
mod meters;
mod names;
mod owners;
mod plan;
mod redirector;
mod relay;
mod rule_messages;
mod rule_pacer;
mod stream;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use leasehold_decide::TopKeys;
use leasehold_model::NodeId;
use leasehold_wire::lease::{NOT_READY_HEADER, REGION_HEADER, RETRY_WINDOW_HEADER};
use leasehold_wire::proto::leasehold::v1 as proto;
use leasehold_wire::proto::leasehold::v1::lease_service_server;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status, Streaming};

use crate::core::KeyBoundAlarm;
use crate::rules::RulesInForce;
use allowed_domains::AllowedDomains;
pub(crate) use broker::Broker;
use handshake::{Handshake, Sidecar};
pub(crate) use meters::SidecarStreamMeters;
pub(crate) use names::{EdgeNames, printable_name};
pub use owners::{HomeShards, Owners};
pub(crate) use relay::Relay;
use rule_pacer::RulePacer;

/// Concurrent streams, at about 50 KB each when idle. At the limit, a sidecar is told to try another node.
const STREAMS_MAX: usize = 4 << 10;
/// Concurrent direct streams, counted separately. At the limit, the node of a sidecar's primary stream forwards its checks.
const DIRECT_STREAMS_MAX: usize = 1 << 10;
/// In-flight requests per stream. The handshake announces this limit, and a sidecar that exceeds it is disconnected.
const IN_FLIGHT_PER_STREAM_MAX: usize = 4 << 10;
/// In-flight requests of all streams, about 100 ms of work. Further requests are answered as overloaded.
const IN_FLIGHT_TOTAL_MAX: usize = 64 << 10;
/// Unread messages per stream. At the limit, responses accumulate for a later message, bounded by [`IN_FLIGHT_PER_STREAM_MAX`].
const MESSAGES_WAITING_MAX: usize = 4;
/// The default and longest timeout of a request. It exceeds an election.
const TIMEOUT_MAX: Duration = Duration::from_secs(2);

/// How often the shards' leaders are looked up for sidecars. Until a sidecar learns of a change, its checks are forwarded.
const LEADERS_INTERVAL: Duration = Duration::from_millis(250);

/// The messages from a sidecar.
pub type Requests = BoxStream<'static, Result<proto::LeaseRequest, Status>>;
/// The messages to a sidecar.
pub type ResponseStream = ReceiverStream<Result<proto::LeaseResponse, Status>>;

/// What the lease service needs to know about its node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeInfo {
    /// The node's id, or 0 if it is standalone.
    pub(crate) node: u64,
    pub(crate) name: String,
    /// Empty if no region is configured.
    pub(crate) region: String,
    /// Whether sidecars may reset counters.
    pub(crate) allows_reset: bool,
}

impl NodeInfo {
    const fn id(&self) -> NodeId {
        NodeId(self.node)
    }
}

/// The gRPC service for sidecar streams. Clones share their state.
#[derive(Debug)]
pub(crate) struct LeaseService<O>(Arc<Shared<O>>);

impl<O> Clone for LeaseService<O> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

/// State shared by all streams.
#[derive(Debug)]
struct Shared<O> {
    node_info: NodeInfo,
    owners: Arc<O>,
    /// `None` if the node holds no leases, so that every request goes to its owner.
    broker: Option<Broker>,
    relay: Arc<Relay>,
    rule_pacer: RulePacer,
    /// The latest of [`Owners::leaders`].
    leaders: watch::Sender<Vec<Option<NodeId>>>,
    /// Signalled when the node becomes much slower than its peers. Its sidecars are told once to move to another node
    /// (`GoAway`), and return if they have no other node.
    became_slow: watch::Sender<()>,
    /// Signalled when the node is no longer ready. Its sidecars then look for one that is.
    became_unready: watch::Sender<()>,
    /// Whether the node was ready at the last poll, or when a stream or the broker has asked since.
    was_ready: AtomicBool,
    rules: Arc<RulesInForce>,
    meters: Arc<SidecarStreamMeters>,
    names: Arc<EdgeNames>,
    top_keys: Arc<TopKeys>,
    key_bound_alarm: Arc<KeyBoundAlarm>,
    streams: Arc<Semaphore>,
    direct_streams: Semaphore,
    request_permits: Arc<Semaphore>,
    /// Cancelled at shutdown, which sends `GoAway` on every stream.
    draining: CancellationToken,
}

impl<O: Owners> Shared<O> {
    fn is_ready(&self) -> bool {
        let is_ready = self.owners.is_ready();
        self.was_ready.fetch_or(is_ready, Relaxed);
        is_ready
    }
}

impl<O: Owners> LeaseService<O> {
    /// Requests go to `owners`, unless `broker` serves them. `telemetry` receives the metrics, sidecar names, hot keys and refusals of new keys.
    pub(crate) fn new(
        node_info: NodeInfo,
        owners: Arc<O>,
        broker: Option<Broker>,
        rules: Arc<RulesInForce>,
        telemetry: (Arc<SidecarStreamMeters>, Arc<EdgeNames>, Arc<TopKeys>, Arc<KeyBoundAlarm>),
        draining: CancellationToken,
    ) -> Self {
        let (meters, names, top_keys, key_bound_alarm) = telemetry;
        Self(Arc::new(Shared {
            node_info,
            owners,
            relay: Arc::new(Relay::new(broker.as_ref().map(|broker| Arc::clone(&broker.leases)))),
            broker,
            rule_pacer: RulePacer::default(),
            leaders: watch::Sender::default(),
            became_slow: watch::Sender::default(),
            became_unready: watch::Sender::default(),
            was_ready: AtomicBool::new(false),
            rules,
            meters,
            names,
            top_keys,
            key_bound_alarm,
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            direct_streams: Semaphore::new(DIRECT_STREAMS_MAX),
            request_permits: Arc::new(Semaphore::new(IN_FLIGHT_TOTAL_MAX)),
            draining,
        }))
    }

    /// Sends notices to the sidecars of this service.
    pub(crate) fn relay(&self) -> Arc<Relay> {
        Arc::clone(&self.0.relay)
    }

    /// Passes the owners' notices on to lease holders until `stop`.
    pub(crate) async fn relay_notices(self, stop: CancellationToken) {
        let Shared { owners, relay, .. } = &*self.0;
        if let Some(Some(notices)) = stop.run_until_cancelled(owners.notices()).await {
            stop.run_until_cancelled(relay.run(notices)).await;
        }
    }

    /// Tells sidecars of changes of leader, and when to leave, until `stop`.
    pub(crate) async fn announce_leaders(self, stop: CancellationToken) {
        let mut was_slow = false;
        while stop.run_until_cancelled(tokio::time::sleep(LEADERS_INTERVAL)).await.is_some() {
            let (is_slow, is_ready) = (self.0.owners.is_slow(), self.0.owners.is_ready());
            if is_slow && !was_slow {
                self.send_sidecars_away(self.0.became_slow.clone());
            }
            if self.0.was_ready.swap(is_ready, Relaxed) && !is_ready {
                self.send_sidecars_away(self.0.became_unready.clone());
            }
            was_slow = is_slow;
            let leaders = self.0.owners.leaders();
            if *self.0.leaders.borrow() != leaders {
                self.0.leaders.send_replace(leaders);
            }
        }
    }

    /// Recalls sub-leases, and then gives `signal`. Changes of leader do not wait for that.
    fn send_sidecars_away(&self, signal: watch::Sender<()>) {
        let relay = self.relay();
        leasehold_task::spawn(async move {
            relay.recall_sub_leases().await;
            signal.send_replace(());
        });
    }

    /// Serves a new stream on a task of its own.
    pub(crate) fn accept(&self, request: Request<Requests>) -> Result<Response<ResponseStream>, Status> {
        if self.0.draining.is_cancelled() {
            return Err(Status::unavailable("the node is shutting down; try another one"));
        }
        let Ok(permit) = Arc::clone(&self.0.streams).try_acquire_owned() else {
            self.0.meters.refused.inc();
            return Err(Status::unavailable("the node is at its limit on sidecars; try another one"));
        };
        let (responses, received) = mpsc::channel(MESSAGES_WAITING_MAX);
        let (headers, extensions, requests) = request.into_parts();
        let region = headers.get_bin(REGION_HEADER).and_then(|region| region.to_bytes().ok());
        let sidecar = Sidecar {
            allowed_domains: AllowedDomains::of(extensions.get()),
            is_remote: region.is_some_and(|region| region != self.0.node_info.region),
        };
        let handshake = Handshake::new(Arc::clone(&self.0), sidecar, requests, responses);
        leasehold_task::spawn(async { leasehold_task::repolling(pin!(handshake.run(permit))).await });
        let mut response = Response::new(ReceiverStream::new(received));
        let retry_window = self.0.rules.history.retry_window().get();
        response.metadata_mut().insert(RETRY_WINDOW_HEADER, retry_window.as_secs().into());
        if !self.0.owners.is_ready() {
            response.metadata_mut().insert(NOT_READY_HEADER, MetadataValue::from_static("true"));
        }
        Ok(response)
    }
}

#[tonic::async_trait]
impl<O: Owners> lease_service_server::LeaseService for LeaseService<O> {
    type LeaseStream = ResponseStream;

    async fn lease(
        &self,
        request: Request<Streaming<proto::LeaseRequest>>,
    ) -> Result<Response<ResponseStream>, Status> {
        self.accept(request.map(|requests| requests.boxed()))
    }
}
