//! Both ends of a sidecar's streams as they are shipped, with a simulated connection between them.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::{BoxFuture, ready};
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt as _};
use leasehold_client::NodeStream;
use leasehold_client::stream::network::{Network, OpenError, Requests, Responses};
use leasehold_client::stream::{Address, StreamConfig};
use leasehold_decide::ProposeError;
use leasehold_lease::recall::Notice;
use leasehold_limit::KeySecret;
use leasehold_model::{NodeId, RequestId, ShardId};
use leasehold_node::simulation::{HomeShards, Owners, SimulatedService};
use leasehold_router::{Host as _, Router};
use leasehold_shard::{Acquire, Batch, Demand, LimitSpec, Reply};
use leasehold_wire::proto::leasehold::v1::lease_response;
use oorandom::Rand64;
use parking_lot::Mutex;
use tokio::sync::{broadcast, mpsc, watch};
use tokio::time::{Instant, sleep_until};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Response, Status};

use crate::cluster::{Cluster, Node, SHARDS};

/// A node's client port.
pub(crate) struct Listener {
    pub(crate) service: SimulatedService<Routed>,
    cluster: Arc<Cluster>,
    /// Ends the connections that are open now.
    reset: Mutex<CancellationToken>,
    is_frozen: watch::Sender<bool>,
}

/// The owners, as a node's router reaches them.
pub(crate) struct Routed(Router<Node>);

/// One sidecar's way to the nodes. An address is a node's index.
struct Dialer {
    listeners: Arc<[Listener]>,
    rng: Mutex<Rand64>,
}

/// Opens the stream of a sidecar that has the addresses of these nodes.
pub(crate) fn connect(listeners: &Arc<[Listener]>, nodes: &[usize], seed: u128) -> NodeStream {
    let addresses = nodes.iter().map(|node| Address::Tcp(node.to_string())).collect();
    let config = StreamConfig { addresses, region: None, name: String::new(), credentials: None };
    NodeStream::open_on(
        config,
        Box::new(Dialer { listeners: Arc::clone(listeners), rng: Mutex::new(Rand64::new(seed)) }),
    )
}

impl Listener {
    pub(crate) fn start(router: &Router<Node>, secret: &KeySecret) -> Self {
        let node = router.host();
        Self {
            service: SimulatedService::start(
                node.node(),
                node.region(),
                secret.clone(),
                Routed(router.clone()),
            ),
            cluster: Arc::clone(&node.cluster),
            reset: Mutex::default(),
            is_frozen: watch::Sender::new(false),
        }
    }

    /// Breaks its connections, and loses the messages on them.
    pub(crate) fn reset_connections(&self) {
        std::mem::take(&mut *self.reset.lock()).cancel();
    }

    /// While it is frozen, its connections stay open and deliver nothing.
    pub(crate) fn set_frozen(&self, is_frozen: bool) {
        self.is_frozen.send_replace(is_frozen);
    }

    /// One direction of a connection. Messages keep their order.
    fn carry<T: Send + 'static>(
        &self,
        mut sent: impl Stream<Item = Result<T, Status>> + Send + Unpin + 'static,
        delay_ms: impl Fn(&Cluster) -> u64 + Send + 'static,
    ) -> BoxStream<'static, Result<T, Status>> {
        let ((wire, on_wire), cluster) = (mpsc::unbounded_channel(), Arc::clone(&self.cluster));
        tokio::spawn(async move {
            while let Some(message) = sent.next().await
                && wire.send((Instant::now() + Duration::from_millis(delay_ms(&cluster)), message)).is_ok()
            {
            }
        });
        let (is_frozen, reset) = (self.is_frozen.clone(), self.reset.lock().clone());
        let arrived = UnboundedReceiverStream::new(on_wire).then(move |(arrival, message)| {
            let mut is_frozen = is_frozen.subscribe();
            async move {
                if Instant::now() < arrival {
                    sleep_until(arrival).await;
                }
                is_frozen.wait_for(|is_frozen| !is_frozen).await.expect("a sender");
                message
            }
        });
        let arrived = arrived.take_until(reset.clone().cancelled_owned());
        let error = tokio_stream::once(Err(Status::unknown("connection reset")));
        arrived.chain(error.filter(move |_| ready(reset.is_cancelled()))).boxed()
    }
}

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Dialer")
    }
}

impl Network for Dialer {
    fn open<'a>(
        &'a self,
        address: &'a Address,
        requests: Requests,
    ) -> BoxFuture<'a, Result<Response<Responses>, OpenError>> {
        let Address::Tcp(node) = address else { unreachable!("`connect` wrote it") };
        let listener = &self.listeners[node.parse::<usize>().expect("an index")];
        let accepted = listener.service.accept(listener.carry(requests.map(Ok), |_| 0));
        Box::pin(ready(accepted.map_err(OpenError::Status).map(|response| {
            response.map(|responses| {
                // The world installs the rules itself. A sidecar parses them on another thread, outside virtual time.
                let responses = responses.filter(|response| {
                    ready(
                        !response
                            .as_ref()
                            .is_ok_and(|one| matches!(one.message, Some(lease_response::Message::Rules(_)))),
                    )
                });
                listener.carry(responses, |cluster| cluster.reply_ms.load(Relaxed))
            })
        })))
    }

    fn random(&self) -> u128 {
        let mut rng = self.rng.lock();
        u128::from(rng.rand_u64()) << 64 | u128::from(rng.rand_u64())
    }
}

impl Owners for Routed {
    fn home_shards(&self) -> HomeShards {
        let node = self.0.host();
        HomeShards { shards: SHARDS, in_region: node.control().map().at_home(&node.region()) }
    }

    fn leaders(&self) -> Vec<Option<NodeId>> {
        let Node { cluster, index, .. } = self.0.host();
        let neighbour = |node| (cluster.regions == 1 && node != *index).then_some(NodeId(node as u64));
        (0..SHARDS).map(|shard| neighbour(cluster.node_of(ShardId(shard)))).collect()
    }

    fn check_locally(&self, spec: &LimitSpec, demand: Demand, id: RequestId) -> Option<Reply> {
        self.0.check_locally(spec, demand, Some(id))
    }

    async fn notices(&self) -> Option<broadcast::Receiver<Notice>> {
        let Node { cluster, index, .. } = self.0.host();
        Some(cluster.notices[*index].subscribe())
    }

    async fn apply(&self, batch: Batch, deadline: Instant) -> Result<Reply, ProposeError> {
        let deadline = self.0.host().cluster.clock.time(deadline);
        self.0
            .propose(batch, deadline)
            .await
            .ok()
            .and_then(|mut replies| replies.pop())
            .ok_or(ProposeError::Unreachable)
    }

    async fn peek(
        &self,
        limits: Vec<LimitSpec>,
        acquire: Acquire,
        deadline: Instant,
    ) -> Result<Reply, ProposeError> {
        let deadline = self.0.host().cluster.clock.time(deadline);
        self.0.preview(&limits, &acquire, deadline).await.map_err(|_| ProposeError::Unreachable)
    }
}
