//! RPC between nodes, over one connection per pair and direction that all groups and call kinds share.
//!
//! Invariant: a call reaches the intended node or fails, and completes by its deadline. All queues are bounded. A
//! failed call may have been executed: see [`CallError::unsent`]. Input can neither panic nor make the receiver
//! allocate for bytes that have not arrived.
//!
//! After its `handshake`, a connection carries `frame`s through the loops in `connection`. `link` is the client side
//! for one peer, and `server` the server side for all. `relay` connects two nodes through a third.

mod bulk;
mod connection;
mod delay;
mod frame;
mod handshake;
mod link;
mod net;
mod relay;
mod round_trip;
mod server;
mod stream;

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use leasehold_model::NodeId;
use leasehold_model::future::box_in_place;
use leasehold_task::Resolver;
use parking_lot::{Mutex, RwLock};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::sync::{broadcast, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::types::GroupId;
use connection::TrafficCounters;
use delay::PeerDelay;
use link::Link;
use net::TcpListener;

pub use bulk::next_piece_size;
pub use delay::Delays;
pub use frame::{FRAME_BYTES_MAX, InvalidFrames, skip_frames};
pub use relay::Relays;
pub use stream::{HandshakeFuture, Plain, ReadHalf, SecureStream, StreamSecurity, WriteHalf};

pub use crate::renamed::in_transport::*;

/// The version of the peer protocol. Nodes with different levels refuse each other's connections.
pub const PROTOCOL_LEVEL: u32 = 1;

/// The longest payload of a call or an answer, in bytes. A longer one is refused before anything is sent.
pub const PAYLOAD_BYTES_MAX: usize = FRAME_BYTES_MAX - frame::HEADER_BYTES_MAX;

/// A call with a longer payload is sent in pieces.
pub(crate) const BULK_BYTES: usize = 128 << 10;

/// The event buffer. A subscriber that lags further misses the oldest events.
const EVENTS_MAX: usize = 1024;

/// The permanent id of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterId(pub u128);

/// A member's identity. Node ids start at 1 and are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Its cluster.
    pub cluster: ClusterId,
    /// Its id in it.
    pub node: NodeId,
}

/// The type of a call, which selects its handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Kind(pub u16);

impl Kind {
    /// Raft: entries, or a heartbeat.
    pub const APPEND: Self = Self(1);
    /// Raft: a request for a vote.
    pub const VOTE: Self = Self(2);
    /// Raft: a piece of a snapshot.
    pub const SNAPSHOT: Self = Self(3);
    /// Raft: a pre-vote.
    pub const PRE_VOTE: Self = Self(4);
    /// Raft: the leader asks the receiver to take over.
    pub const ELECT: Self = Self(5);
    /// Raft: the leader has left its term, and names its successor.
    pub const RESIGN: Self = Self(6);
    /// A starting replica asks for the receiver's vote and log position in the group.
    pub(crate) const RECOVER: Self = Self(7);
    /// The leader asks for the state hash after an entry.
    pub(crate) const HASH: Self = Self(8);
    /// Tells the receiver to rebuild its replica, whose state differs from the majority's.
    pub(crate) const REBUILD: Self = Self(9);
    /// A piece of a long call.
    const PIECE: Self = Self(10);
    /// Asks whether the receiver can relay a connection to the node whose id is the payload.
    const CAN_RELAY: Self = Self(11);

    /// An application-defined kind, in a range separate from Raft's.
    #[must_use]
    pub const fn app(number: u16) -> Self {
        Self(0x8000 | number)
    }
}

/// Who may make calls of a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Nodes of this cluster.
    Members,
    /// Also nodes that have not joined yet.
    Anyone,
}

/// A call that arrived.
#[derive(Debug)]
pub struct Incoming {
    /// The caller; `None` for a non-member.
    pub from: Option<NodeId>,
    /// The group that it is about.
    pub group: GroupId,
    /// When the caller stops waiting. The handler is dropped then.
    pub deadline: Instant,
    /// The request body.
    pub payload: Bytes,
}

/// The future of a handler's reply.
pub type Answer = Pin<Box<dyn Future<Output = Result<Bytes, Refusal>> + Send>>;

/// Answers the calls of one kind, many at a time.
pub trait Handler: Send + Sync + 'static {
    /// Answers one call.
    fn handle(&self, call: Incoming) -> Answer;
}

impl<F, A> Handler for F
where
    F: Fn(Incoming) -> A + Send + Sync + 'static,
    A: Future<Output = Result<Bytes, Refusal>> + Send + 'static,
{
    fn handle(&self, call: Incoming) -> Answer {
        box_in_place(|| self(call))
    }
}

/// Why the peer refused or failed a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The peer has no handler for this kind, or no replica of the group. Nothing was done.
    #[error("it doesn't serve this")]
    NotServed,
    /// The peer is overloaded. Nothing was done.
    #[error("it is overloaded")]
    Busy,
    /// The caller isn't a member. Nothing was done.
    #[error("only members may send this request")]
    NotAllowed,
    /// The peer could not decode the payload. Nothing was done.
    #[error("it didn't understand the call")]
    Malformed,
    /// The handler failed. The call may have been executed.
    #[error("it failed while it answered")]
    Failed,
}

impl Refusal {
    const fn code(self) -> u8 {
        match self {
            Self::NotServed => 1,
            Self::Busy => 2,
            Self::NotAllowed => 3,
            Self::Malformed => 4,
            Self::Failed => 5,
        }
    }

    /// An unknown code becomes `Failed`, which makes no claim about the outcome.
    const fn from_code(code: u8) -> Self {
        match code {
            1 => Self::NotServed,
            2 => Self::Busy,
            3 => Self::NotAllowed,
            4 => Self::Malformed,
            _ => Self::Failed,
        }
    }
}

/// Why a call has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// No address is known for the node. Not sent.
    #[error("no address is known for the node")]
    UnknownPeer,
    /// There is no connection now; one is being made. Not sent.
    #[error("the node can't be reached")]
    Unreachable,
    /// The queue for this node is full. Not sent.
    #[error("too many calls wait for the node")]
    Overloaded,
    /// The payload is longer than [`PAYLOAD_BYTES_MAX`]. Not sent.
    #[error("the payload is longer than {PAYLOAD_BYTES_MAX} bytes")]
    TooLarge,
    /// The connection broke while the call was under way: it may have been carried out.
    #[error("the connection broke before the answer")]
    Lost,
    /// No answer in time: it may have been carried out, and may still be.
    #[error("no answer by the deadline")]
    Deadline,
    /// The node replied with an error.
    #[error("the node refused: {0}")]
    Refused(#[from] Refusal),
}

impl CallError {
    /// Whether it is certain that the call was not carried out.
    #[must_use]
    pub const fn unsent(self) -> bool {
        match self {
            Self::UnknownPeer | Self::Unreachable | Self::Overloaded | Self::TooLarge => true,
            Self::Refused(refusal) => !matches!(refusal, Refusal::Failed),
            Self::Lost | Self::Deadline => false,
        }
    }
}

/// A change in connectivity. It is only a hint about the peer's liveness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerEvent {
    /// An outgoing connection completed its handshake.
    Up(NodeId),
    /// A connection to or from the peer broke.
    Down(NodeId),
}

/// What a node has written to its peers since it started, calls and answers alike.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Messages.
    pub frames: u64,
    /// Socket writes. Each can carry several frames.
    pub writes: u64,
    /// Their bytes.
    pub bytes: u64,
}

/// The configuration of a [`Transport`].
#[derive(Clone, Debug)]
pub struct TransportConfig {
    /// Who this node is; none until it has joined a cluster.
    pub identity: Option<Identity>,
    /// Seeds the reconnect jitter.
    pub seed: u64,
    /// TLS or plaintext.
    pub secure: Arc<dyn StreamSecurity>,
}

/// A shared handle to a node's RPC client and server.
#[derive(Clone)]
pub struct Transport(Arc<Inner>);

type Registered = (Access, Arc<dyn Handler>);

struct Inner {
    identity: watch::Sender<Option<Identity>>,
    secure: Arc<dyn StreamSecurity>,
    links: Mutex<BTreeMap<NodeId, Arc<Link>>>,
    handlers: RwLock<BTreeMap<Kind, Registered>>,
    events: broadcast::Sender<PeerEvent>,
    rng: Mutex<SmallRng>,
    /// Incremented to close all connections.
    forced_disconnects: watch::Sender<u64>,
    stop: CancellationToken,
    address: SocketAddr,
    traffic: TrafficCounters,
    delays: OnceLock<Delays>,
    relays: OnceLock<Relays>,
    resolver: Resolver,
    #[cfg(test)]
    isolated: std::sync::atomic::AtomicBool,
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transport").field("identity", &*self.0.identity.borrow()).finish_non_exhaustive()
    }
}

impl Transport {
    /// Serves calls on `listener`, and makes calls as the configured node. Runs on the current runtime until
    /// [`Self::shutdown`].
    ///
    /// # Errors
    /// When the listener has no address.
    pub fn start(listener: TcpListener, config: TransportConfig) -> io::Result<Self> {
        Self::start_with_limits(listener, config, server::ConnectionLimits::default())
    }

    fn start_with_limits(
        listener: TcpListener,
        config: TransportConfig,
        limits: server::ConnectionLimits,
    ) -> io::Result<Self> {
        let inner = Arc::new(Inner {
            identity: watch::Sender::new(config.identity),
            secure: config.secure,
            links: Mutex::default(),
            handlers: RwLock::default(),
            events: broadcast::Sender::new(EVENTS_MAX),
            rng: Mutex::new(SmallRng::seed_from_u64(config.seed)),
            forced_disconnects: watch::Sender::new(0),
            stop: CancellationToken::new(),
            address: listener.local_addr()?,
            traffic: TrafficCounters::default(),
            delays: OnceLock::new(),
            relays: OnceLock::new(),
            resolver: Resolver::default(),
            #[cfg(test)]
            isolated: false.into(),
        });
        leasehold_task::spawn(server::accept(Arc::clone(&inner), listener, limits));
        let (weak, transport) = (Arc::downgrade(&inner), Self(inner));
        transport.register(Kind::CAN_RELAY, Access::Members, move |call: Incoming| {
            let inner = weak.upgrade().ok_or(Refusal::NotServed);
            std::future::ready(inner.and_then(|inner| relay::can_relay(&inner, &call)))
        });
        Ok(transport)
    }

    /// The listening address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.0.address
    }

    /// Who this node is, once it has joined a cluster.
    #[must_use]
    pub fn identity(&self) -> Option<Identity> {
        *self.0.identity.borrow()
    }

    /// Sets this node's identity. Call it once, when the node joins.
    pub fn identify(&self, identity: Identity) {
        self.0.identity.send_replace(Some(identity));
        self.remove_peer(identity.node);
    }

    /// Registers the handler for a kind, replacing any previous one.
    pub fn register(&self, kind: Kind, access: Access, handler: impl Handler) {
        self.0.handlers.write().insert(kind, (access, Arc::new(handler)));
    }

    /// Sets a peer's `host:port` and keeps a connection to it. An open connection is kept, since its handshake verified
    /// the peer.
    pub fn set_peer(&self, node: NodeId, address: &str) {
        if self.identity().is_some_and(|me| me.node == node) {
            return;
        }
        let mut links = self.0.links.lock();
        if let Some(link) = links.get(&node) {
            link.set_address(address);
        } else {
            links.insert(node, Link::start(Arc::clone(&self.0), node, address));
        }
    }

    /// Names the host to dial for `address` if DNS does not answer, and has not resolved it before.
    pub fn suggest_host(&self, address: &str, host: IpAddr) {
        if let Some(port) = address.rsplit_once(':').and_then(|(_, port)| port.parse().ok()) {
            self.0.resolver.suggest(address, SocketAddr::new(host, port));
        }
    }

    /// Forgets a node and closes the connection to it.
    pub fn remove_peer(&self, node: NodeId) {
        if let Some(link) = self.0.links.lock().remove(&node) {
            link.stop();
        }
    }

    /// All known peers, and whether each is connected.
    #[must_use]
    pub fn peers(&self) -> Vec<(NodeId, bool)> {
        self.0.links.lock().iter().map(|(node, link)| (*node, link.is_up())).collect()
    }

    pub(crate) fn is_connected(&self, node: NodeId) -> bool {
        self.0.links.lock().get(&node).is_some_and(|link| link.is_up())
    }

    /// Lets other nodes relay this node's connections to peers that it cannot reach. Only the first call has an effect.
    pub fn set_relays(&self, relays: Relays) {
        let _ = self.0.relays.set(relays);
    }

    /// The peers that are connected only through a relay.
    #[must_use]
    pub fn relayed_peers(&self) -> Vec<NodeId> {
        self.0.links.lock().iter().filter(|(_, link)| link.is_relayed()).map(|(node, _)| *node).collect()
    }

    /// The smoothed round-trip time to a node, if measured.
    #[must_use]
    pub fn round_trip(&self, node: NodeId) -> Option<Duration> {
        self.0.links.lock().get(&node)?.round_trip()
    }

    /// All measured round-trip times.
    #[must_use]
    pub fn round_trips(&self) -> Vec<(NodeId, Duration)> {
        let links = self.0.links.lock();
        links.iter().filter_map(|(node, link)| Some((*node, link.round_trip()?))).collect()
    }

    /// Injects latency into future connections, for testing. Only the first call has an effect.
    pub fn inject_latency(&self, delays: Delays) {
        let _ = self.0.delays.set(delays);
    }

    /// The former name of [`Self::inject_latency`].
    pub fn hold_back(&self, delays: Delays) {
        self.inject_latency(delays);
    }

    /// Subscribes to connection events.
    #[must_use]
    pub fn events(&self) -> broadcast::Receiver<PeerEvent> {
        self.0.events.subscribe()
    }

    /// What was written to peers so far.
    #[must_use]
    pub fn traffic(&self) -> Traffic {
        let written = &self.0.traffic;
        Traffic {
            frames: written.frames.load(Ordering::Relaxed),
            writes: written.writes.load(Ordering::Relaxed),
            bytes: written.bytes.load(Ordering::Relaxed),
        }
    }

    /// Calls a node, with a timeout of `within`.
    ///
    /// # Errors
    /// See [`CallError`]; [`CallError::unsent`] tells what is certain.
    pub async fn call(
        &self,
        to: NodeId,
        kind: Kind,
        group: GroupId,
        payload: Bytes,
        within: Duration,
    ) -> Result<Bytes, CallError> {
        let connection = self.connection(to, &payload)?;
        if payload.len() <= BULK_BYTES {
            return connection.call(kind, group, payload, within).await;
        }
        let began = Instant::now();
        let call = connection
            .bulk
            .call(&connection, kind, group, payload, || within.saturating_sub(began.elapsed()));
        Box::pin(tokio::time::timeout(within, call)).await.unwrap_or(Err(CallError::Deadline))
    }

    /// As [`Self::call`], but always in pieces, and for as long as they make progress. `within` counts from the last.
    pub(crate) async fn call_bulk(
        &self,
        to: NodeId,
        kind: Kind,
        group: GroupId,
        payload: Bytes,
        within: Duration,
    ) -> Result<Bytes, CallError> {
        let connection = self.connection(to, &payload)?;
        connection.bulk.call(&connection, kind, group, payload, || within).await
    }

    fn connection(&self, to: NodeId, payload: &Bytes) -> Result<Arc<link::Connection>, CallError> {
        if payload.len() > PAYLOAD_BYTES_MAX {
            return Err(CallError::TooLarge);
        }
        self.0.links.lock().get(&to).ok_or(CallError::UnknownPeer)?.connection().ok_or(CallError::Unreachable)
    }

    /// Calls an address as a non-member on a new connection, for cluster discovery. Returns the responder's identity,
    /// if it has one, and its reply.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn call_address(
        &self,
        address: &str,
        kind: Kind,
        payload: Bytes,
        within: Duration,
    ) -> Result<(Option<Identity>, Bytes), CallError> {
        if payload.len() > PAYLOAD_BYTES_MAX {
            return Err(CallError::TooLarge);
        }
        link::call_address(&self.0, address, kind, payload, within).await
    }

    /// Closes all connections for good. Calls under way end as [`CallError::Lost`].
    pub fn shutdown(&self) {
        self.0.stop.cancel();
    }

    /// Cuts this node off from all others, or ends that.
    #[cfg(test)]
    pub(crate) fn isolate(&self, isolated: bool) {
        self.0.isolated.store(isolated, std::sync::atomic::Ordering::SeqCst);
        self.0.forced_disconnects.send_modify(|count| *count += 1);
    }
}

impl Inner {
    /// The direct connection to a peer, and the peer's address.
    fn direct(&self, node: NodeId) -> Option<(Arc<link::Connection>, String)> {
        let links = self.links.lock();
        let link = links.get(&node)?;
        Some((link.direct()?, link.address()))
    }

    fn injected_delay(&self, to: Option<NodeId>) -> PeerDelay {
        PeerDelay::to(to, self.delays.get().cloned())
    }

    /// Completes on shutdown or a forced disconnect.
    async fn closing(&self, mut forced_disconnects: watch::Receiver<u64>) {
        tokio::select! {
            () = self.stop.cancelled() => {}
            _ = forced_disconnects.changed() => {}
        }
    }

    fn publish(&self, event: PeerEvent) {
        // There may be no subscriber.
        let _ = self.events.send(event);
    }

    #[cfg(test)]
    fn is_isolated(&self) -> bool {
        self.isolated.load(std::sync::atomic::Ordering::SeqCst)
    }

    #[cfg(not(test))]
    #[expect(clippy::unused_self, reason = "tests isolate a node")]
    const fn is_isolated(&self) -> bool {
        false
    }
}

#[cfg(test)]
pub(crate) mod tests;
