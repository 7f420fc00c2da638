//! The outgoing connection to one peer, and its pending calls. A [relayed](super::relay) one stands in while it is down.
//!
//! Invariant: a call completes exactly once: on its reply, a disconnect or its deadline. While disconnected, calls fail
//! immediately and the link reconnects with exponential backoff and jitter.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use leasehold_model::NodeId;
use parking_lot::Mutex;
use rand::Rng;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::connection::{ConnectionError, Flush, FrameReader, Keepalive, Queue, write_frames};
use super::delay::PeerDelay;
use super::frame::Frame;
use super::handshake::{self, HandshakeError};
use super::round_trip::Pings;
use super::stream::{ReadHalf, SecureStream};
use super::{CallError, Identity, Inner, Kind, PeerEvent, bulk, net, relay};
use crate::types::GroupId;

/// Pending calls per peer; more fail as overloaded.
const CALLS_MAX: usize = 16 << 10;
/// Covers the TCP connect, TLS and the peer handshake.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The initial reconnect delay, which doubles up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_millis(20);
/// Bounds how long it takes to reconnect to a restarted peer.
pub(super) const BACKOFF_MAX: Duration = Duration::from_millis(800);
/// A connection that has lasted this long is reopened at once, because checks wait for it.
const STABLE_AFTER: Duration = Duration::from_secs(1);
/// An outage of a link is logged once, if it lasts longer than a restart.
const WARN_AFTER: Duration = Duration::from_secs(10);

type Waiting = BTreeMap<u64, oneshot::Sender<Result<Bytes, CallError>>>;

pub(super) struct Link {
    address: watch::Sender<String>,
    /// By [`Path`].
    connections: watch::Sender<[Option<Arc<Connection>>; 2]>,
    stop: CancellationToken,
}

/// How a connection reaches the peer, in order of preference.
#[derive(Clone, Copy)]
pub(super) enum Path {
    Direct,
    Relayed,
}

/// One connection's calls.
pub(super) struct Connection {
    /// Sends large payloads in pieces.
    pub(super) bulk: bulk::Sender,
    queue: Queue,
    next_id: AtomicU64,
    pings: Pings,
    opened: Instant,
    /// None when the connection has ended.
    waiting: Mutex<Option<Waiting>>,
}

impl Link {
    pub(super) fn start(inner: Arc<Inner>, node: NodeId, address: &str) -> Arc<Self> {
        let stop = inner.stop.child_token();
        let address = watch::Sender::new(address.to_owned());
        let link = Arc::new(Self { address, connections: watch::Sender::default(), stop: stop.clone() });
        let (relayed, transport) = (Arc::clone(&link), Arc::clone(&inner));
        leasehold_task::spawn(async move {
            relayed.stop.run_until_cancelled(relay::maintain(&relayed, &transport, node)).await
        });
        let running = Arc::clone(&link);
        leasehold_task::spawn(async move { stop.run_until_cancelled(running.run(&inner, node)).await });
        link
    }

    pub(super) fn address(&self) -> String {
        self.address.borrow().clone()
    }

    pub(super) fn set_address(&self, address: &str) {
        self.address.send_if_modified(|known| {
            let changed = known != address;
            address.clone_into(known);
            changed
        });
    }

    pub(super) fn stop(&self) {
        self.stop.cancel();
        for connection in self.connections.send_replace([None, None]).into_iter().flatten() {
            connection.end();
        }
    }

    pub(super) fn is_up(&self) -> bool {
        self.connections.borrow().iter().any(Option::is_some)
    }

    pub(super) fn is_relayed(&self) -> bool {
        matches!(*self.connections.borrow(), [None, Some(_)])
    }

    /// The smoothed round-trip time; `None` while disconnected or before the first pong.
    pub(super) fn round_trip(&self) -> Option<Duration> {
        self.connection()?.pings.round_trip()
    }

    pub(super) fn connection(&self) -> Option<Arc<Connection>> {
        self.connections.borrow().iter().flatten().next().cloned()
    }

    pub(super) fn direct(&self) -> Option<Arc<Connection>> {
        self.connections.borrow()[Path::Direct as usize].clone()
    }

    /// Completes when the direct connection is up, or when it is down.
    pub(super) async fn until_direct(&self, is_up: bool) {
        // The sender lives as long as `self`.
        let _ = self.connections.subscribe().wait_for(|[direct, _]| direct.is_some() == is_up).await;
    }

    async fn run(&self, inner: &Inner, node: NodeId) {
        let mut address = self.address.subscribe();
        let mut identity = inner.identity.subscribe();
        let (mut backoff, mut warn_at) = (BACKOFF_MIN, Some(Instant::now() + WARN_AFTER));
        loop {
            // The sender lives as long as `inner`.
            let Ok(Some(me)) = identity.wait_for(Option::is_some).await.map(|me| *me) else { return };
            let target = address.borrow_and_update().clone();
            // Subscribe first, so that a forced disconnect during the handshake is not missed.
            let forced_disconnects = inner.forced_disconnects.subscribe();
            match connect(inner, me, node, &target, None).await {
                Ok(stream) => {
                    backoff = BACKOFF_MIN;
                    tracing::debug!(peer = node.0, address = target, "connected");
                    let opened = Instant::now();
                    let error =
                        self.run_connection(inner, node, Path::Direct, stream, forced_disconnects).await;
                    tracing::debug!(peer = node.0, %error, "connection ended");
                    warn_at = Some(Instant::now() + WARN_AFTER);
                    if opened.elapsed() >= STABLE_AFTER {
                        continue;
                    }
                }
                Err(error) if warn_at.take_if(|at| *at <= Instant::now()).is_some() => {
                    tracing::warn!(peer = node.0, address = target, %error, "cannot connect to a peer");
                }
                Err(error) => tracing::debug!(peer = node.0, address = target, %error, "can't connect"),
            }
            let sleep = inner.rng.lock().random_range(backoff / 2..=backoff);
            backoff = (backoff * 2).min(BACKOFF_MAX);
            tokio::select! {
                () = tokio::time::sleep(sleep) => {}
                _ = address.changed() => backoff = BACKOFF_MIN,
            }
        }
    }

    /// Carries calls until the connection ends.
    pub(super) async fn run_connection(
        &self,
        inner: &Inner,
        node: NodeId,
        path: Path,
        stream: SecureStream,
        forced_disconnects: watch::Receiver<u64>,
    ) -> ConnectionError {
        let SecureStream { reader, writer, .. } = stream;
        let delay = inner.injected_delay(Some(node));
        let (queue, frames) = Queue::new(delay.clone());
        let connection = Arc::new(Connection::new(queue));
        let keepalive = Some(Keepalive { pings: &connection.pings, delay });
        let guard = ConnectionGuard { link: self, path, connection: &connection };
        self.connections
            .send_modify(|connections| connections[path as usize] = Some(Arc::clone(&connection)));
        inner.publish(PeerEvent::Up(node));
        let error = tokio::select! {
            error = connection.receive(reader) => error,
            written = write_frames(frames, writer, keepalive, &inner.traffic) => written.err().unwrap_or(ConnectionError::Closed),
            () = inner.closing(forced_disconnects) => ConnectionError::Closed,
        };
        // Dropped first, so that whoever gets the event no longer finds the peer connected.
        drop(guard);
        inner.publish(PeerEvent::Down(node));
        error
    }
}

/// Fails the connection's pending calls on drop, including on cancellation.
struct ConnectionGuard<'a> {
    link: &'a Link,
    path: Path,
    connection: &'a Connection,
}

impl Drop for ConnectionGuard<'_> {
    fn drop(&mut self) {
        self.link.connections.send_modify(|connections| connections[self.path as usize] = None);
        self.connection.end();
    }
}

impl Connection {
    fn new(queue: Queue) -> Self {
        let (next_id, pings) = (AtomicU64::new(1), Pings::default());
        let waiting = Mutex::new(Some(Waiting::new()));
        Self { bulk: bulk::Sender::new(), queue, next_id, pings, opened: Instant::now(), waiting }
    }

    pub(super) fn age(&self) -> Duration {
        self.opened.elapsed()
    }

    pub(super) async fn call(
        &self,
        kind: Kind,
        group: GroupId,
        payload: Bytes,
        within: Duration,
    ) -> Result<Bytes, CallError> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (sender, answer) = oneshot::channel();
        self.register(id, sender)?;
        let _guard = CallGuard { connection: self, id };
        let deadline_ms = u32::try_from(within.as_millis()).unwrap_or(u32::MAX);
        self.queue.try_send(Frame::Call { id, kind, group, deadline_ms, payload }, Flush::of(kind))?;
        match timeout(within, answer).await {
            Ok(answer) => answer.unwrap_or(Err(CallError::Lost)),
            Err(_) => Err(CallError::Deadline),
        }
    }

    fn register(&self, id: u64, sender: oneshot::Sender<Result<Bytes, CallError>>) -> Result<(), CallError> {
        let mut waiting = self.waiting.lock();
        let waiting = waiting.as_mut().ok_or(CallError::Unreachable)?;
        if waiting.len() >= CALLS_MAX {
            return Err(CallError::Overloaded);
        }
        waiting.insert(id, sender);
        Ok(())
    }

    async fn receive(&self, reader: ReadHalf) -> ConnectionError {
        let mut reader = FrameReader::new(reader);
        loop {
            match reader.next().await {
                Ok(Frame::Reply { id, outcome }) => self.finish(id, outcome.map_err(CallError::from)),
                Ok(Frame::Pong) => self.pings.answered(Instant::now()),
                Ok(Frame::Call { .. } | Frame::Ping) => {
                    return io::Error::other("unexpected request from the server side").into();
                }
                Err(error) => return error,
            }
        }
    }

    fn finish(&self, id: u64, outcome: Result<Bytes, CallError>) {
        let sender = self.waiting.lock().as_mut().and_then(|waiting| waiting.remove(&id));
        if let Some(sender) = sender {
            // Its caller may have stopped waiting just now.
            let _ = sender.send(outcome);
        }
    }

    fn end(&self) {
        for sender in self.waiting.lock().take().into_iter().flat_map(BTreeMap::into_values) {
            let _ = sender.send(Err(CallError::Lost));
        }
    }
}

/// Removes a call from the pending map on drop.
struct CallGuard<'a> {
    connection: &'a Connection,
    id: u64,
}

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        if let Some(waiting) = self.connection.waiting.lock().as_mut() {
            waiting.remove(&self.id);
        }
    }
}

/// Makes one call as a non-member, on a new connection.
pub(super) async fn call_address(
    inner: &Inner,
    address: &str,
    kind: Kind,
    payload: Bytes,
    within: Duration,
) -> Result<(Option<Identity>, Bytes), CallError> {
    let connected = timeout(within.min(CONNECT_TIMEOUT), async {
        let mut stream = open(inner, None, address).await?;
        let responder = handshake::connect_anonymously(&mut stream).await?;
        Ok::<_, HandshakeError>((responder, stream))
    });
    let (responder, SecureStream { reader, writer, .. }) =
        connected.await.map_err(|_| CallError::Unreachable)?.map_err(|_| CallError::Unreachable)?;
    let (queue, frames) = Queue::new(PeerDelay::default());
    let connection = Connection::new(queue);
    let keepalive = Some(Keepalive { pings: &connection.pings, delay: PeerDelay::default() });
    let outcome = tokio::select! {
        outcome = connection.call(kind, GroupId::CONTROL, payload, within) => outcome,
        _ = connection.receive(reader) => Err(CallError::Lost),
        _ = write_frames(frames, writer, keepalive, &inner.traffic) => Err(CallError::Lost),
    };
    Ok((responder, outcome?))
}

/// Connects to `node` as `me`. `address` is that of `relay`, if there is one.
pub(super) async fn connect(
    inner: &Inner,
    me: Identity,
    node: NodeId,
    address: &str,
    relay: Option<NodeId>,
) -> Result<SecureStream, HandshakeError> {
    let connected = timeout(CONNECT_TIMEOUT * relay.map_or(1, |_| 2), async {
        let mut stream = open(inner, relay.or(Some(node)), address).await?;
        handshake::connect(me, node, relay, &mut stream).await?;
        Ok(stream)
    });
    connected.await.unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut).into()))
}

async fn open(inner: &Inner, to: Option<NodeId>, address: &str) -> io::Result<SecureStream> {
    // Tests cut a node off from all others to simulate a partition.
    if inner.is_isolated() {
        return Err(io::ErrorKind::NetworkUnreachable.into());
    }
    let stream = net::connect(&inner.resolver, address).await?;
    stream.set_nodelay(true)?;
    inner.secure.connect(stream, to).await
}
