//! The server side: accepts connections, identifies callers and dispatches calls.
//!
//! Invariant: connections, calls in progress and queued bytes are bounded. At a limit, a call is refused as busy or
//! left unread. Replies can be out of order.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use futures_util::future::BoxFuture;
use leasehold_connections::{Slot, Slots};
use leasehold_model::NodeId;
use leasehold_model::future::box_in_place;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout, timeout_at};

use super::connection::{ConnectionError, Flush, FrameReader, Queue, write_frames};
use super::frame::{Frame, FrameError};
use super::handshake::Hello;
use super::net::{TcpListener, TcpStream};
use super::stream::{ReadHalf, SecureStream};
use super::{Access, Incoming, Inner, Kind, PAYLOAD_BYTES_MAX, PeerEvent, Refusal};
use super::{bulk, handshake, relay};
use crate::types::GroupId;

/// Connections from non-members; more are closed.
const NON_MEMBERS_MAX: usize = 64;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// Calls of one connection that are being answered; further ones are refused as busy.
const CALLS_MAX: usize = 8 << 10;
/// Caps the timeout that a caller requests.
const CALL_TIMEOUT_MAX: Duration = Duration::from_secs(120);
/// Pause after a connection couldn't be accepted: there may be no file descriptor left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug)]
pub(super) struct ConnectionLimits {
    /// Open connections; more wait in the accept queue.
    pub(super) connections_max: usize,
    /// Connections per source address that are still in their handshake; more are closed.
    pub(super) handshakes_per_source_max: usize,
}

impl Default for ConnectionLimits {
    /// Allows several connections per node of a large cluster. Nodes that share an address rarely connect
    /// simultaneously, so a small handshake limit suffices and keeps one source from locking others out.
    fn default() -> Self {
        Self { connections_max: 1024, handshakes_per_source_max: 64 }
    }
}

/// Accepts connections until the transport is shut down.
pub(super) async fn accept(inner: Arc<Inner>, listener: TcpListener, limits: ConnectionLimits) {
    let stop = inner.stop.clone();
    // A connection occupies one of these slots until its handshake ends.
    let handshakes = Slots::new(limits.connections_max, limits.handshakes_per_source_max);
    let permits = Arc::new(Semaphore::new(limits.connections_max));
    let non_members = Arc::new(Semaphore::new(NON_MEMBERS_MAX));
    let accepting = async {
        loop {
            let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
            match listener.accept().await {
                Ok((stream, from)) => {
                    let Ok(slot) = handshakes.take(from) else {
                        tracing::debug!(source = %from.ip(), "too many pending handshakes from one source");
                        continue;
                    };
                    let (inner, non_members) = (Arc::clone(&inner), Arc::clone(&non_members));
                    leasehold_task::spawn(async move {
                        let _permit = permit;
                        // Its reader wakes its writer for every call that is answered at once.
                        leasehold_task::repolling(pin!(serve(inner, stream, slot, non_members))).await;
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "can't accept a peer's connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    };
    stop.run_until_cancelled(accepting).await;
}

async fn serve(inner: Arc<Inner>, stream: TcpStream, handshake_slot: Slot, non_members: Arc<Semaphore>) {
    let forced_disconnects = inner.forced_disconnects.subscribe();
    // Tests can cut a node off from its peers, which also closes its open connections.
    if inner.is_isolated() {
        return;
    }
    let me = *inner.identity.borrow();
    let accepted = timeout(HANDSHAKE_TIMEOUT, async {
        stream.set_nodelay(true)?;
        let mut stream = inner.secure.accept(stream).await?;
        let hello = handshake::accept(me, &mut stream).await?;
        Ok::<_, handshake::HandshakeError>((hello, stream))
    });
    let (hello, stream) = match accepted.await {
        Ok(Ok(accepted)) => accepted,
        Ok(Err(error)) => return tracing::debug!(%error, "a connection was refused"),
        Err(_) => return tracing::debug!("peer handshake timed out"),
    };
    drop(handshake_slot);
    let from = match hello {
        Hello::Calls(from) => from,
        Hello::Relay { from, to } => {
            let error = tokio::select! {
                error = Box::pin(relay::serve(&inner, from, to, stream)) => error,
                () = inner.closing(forced_disconnects) => ConnectionError::Closed,
            };
            return tracing::debug!(from = from.node.0, to = to.0, %error, "stopped relaying a connection");
        }
    };
    let SecureStream { reader, writer, .. } = stream;
    let _non_member = match from {
        Some(_) => None,
        None => match non_members.try_acquire() {
            Ok(permit) => Some(permit),
            Err(_) => return tracing::warn!("too many peer connections are from non-members"),
        },
    };
    let (queue, frames) = Queue::new(inner.injected_delay(from));
    let error = tokio::select! {
        error = receive(&inner, from, reader, queue) => error,
        written = write_frames(frames, writer, None, &inner.traffic) => written.err().unwrap_or(ConnectionError::Closed),
        () = inner.closing(forced_disconnects) => ConnectionError::Closed,
    };
    if let Some(node) = from {
        tracing::debug!(peer = node.0, %error, "its connection ended");
        inner.publish(PeerEvent::Down(node));
    }
}

async fn receive(
    inner: &Arc<Inner>,
    from: Option<NodeId>,
    reader: ReadHalf,
    queue: Queue,
) -> ConnectionError {
    let mut reader = FrameReader::new(reader);
    let permits = Arc::new(Semaphore::new(CALLS_MAX));
    // Reassembles large calls, which arrive in pieces.
    let mut pieces = bulk::Receiver::default();
    loop {
        let mut frame = reader.next().await;
        if let Ok(Frame::Call { id, kind, payload, .. }) = &mut frame
            && *kind == Kind::PIECE
            && from.is_some()
        {
            match pieces.take(std::mem::take(payload), Instant::now()) {
                Ok(Some(whole)) => (*kind, *payload) = whole,
                taken => match queue
                    .send(Frame::Reply { id: *id, outcome: taken.map(|_| bytes::Bytes::new()) }, Flush::Now)
                    .await
                {
                    Ok(()) => continue,
                    Err(error) => return error,
                },
            }
        }
        let answer = match frame {
            Ok(Frame::Call { id, kind, group, deadline_ms, payload }) => {
                let within = Duration::from_millis(deadline_ms.into()).min(CALL_TIMEOUT_MAX);
                let call = Incoming { from, group, deadline: Instant::now() + within, payload };
                match Arc::clone(&permits).try_acquire_owned() {
                    Ok(permit) => {
                        let (inner, queue) = (Arc::clone(inner), queue.clone());
                        start(box_in_place(|| answer(inner, id, kind, call, queue, permit)));
                        continue;
                    }
                    Err(_) => Frame::Reply { id, outcome: Err(Refusal::Busy) },
                }
            }
            Ok(Frame::Ping) => Frame::Pong,
            Ok(Frame::Reply { .. } | Frame::Pong) => return FrameError::Malformed.into(),
            Err(error) => return error,
        };
        if queue.send(answer, Flush::Now).await.is_err() {
            return ConnectionError::Closed;
        }
    }
}

/// Runs a call here until it first waits, and only then gives it a task. Most forwarded checks never wait.
fn start(mut call: BoxFuture<'static, ()>) {
    // As in a task of its own, a panic ends only this call.
    let polled =
        catch_unwind(AssertUnwindSafe(|| call.as_mut().poll(&mut Context::from_waker(Waker::noop()))));
    if polled.is_ok_and(|polled| polled.is_pending()) {
        leasehold_task::spawn_boxed(call);
    }
}

async fn answer(
    inner: Arc<Inner>,
    id: u64,
    kind: Kind,
    call: Incoming,
    queue: Queue,
    _permit: OwnedSemaphorePermit,
) {
    let handler = inner.handlers.read().get(&kind).map(|(access, handler)| (*access, Arc::clone(handler)));
    let (deadline, group) = (call.deadline, call.group);
    let outcome = match handler {
        None => Err(Refusal::NotServed),
        Some((Access::Members, _)) if call.from.is_none() => Err(Refusal::NotAllowed),
        Some((_, handler)) => match timeout_at(deadline, handler.handle(call)).await {
            Ok(outcome) => outcome,
            // The caller has stopped waiting.
            Err(_) => return,
        },
    };
    // The connection may have ended: then nobody waits for the answer.
    let _ = queue
        .send(
            Frame::Reply { id, outcome: outcome.and_then(|payload| check_reply_size(kind, group, payload)) },
            Flush::of(kind),
        )
        .await;
}

fn check_reply_size(kind: Kind, group: GroupId, payload: bytes::Bytes) -> Result<bytes::Bytes, Refusal> {
    if payload.len() <= PAYLOAD_BYTES_MAX {
        return Ok(payload);
    }
    tracing::error!(
        kind = kind.0,
        group = group.0,
        bytes = payload.len(),
        "an answer is too long to be sent"
    );
    Err(Refusal::Failed)
}
