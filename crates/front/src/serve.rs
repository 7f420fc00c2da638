//! The server: HTTP/1.1, HTTP/2 and gRPC on one port or Unix socket, with every resource bounded by [`ServerLimits`].
//!
//! It has its own accept loop, because the libraries offer no connection cap, no deadline for the first bytes, and no
//! backoff when file descriptors run out.

mod activity;
mod bind;
mod body;
mod connection;
mod guard;
mod handler;
mod http1;
mod http2;
mod limits;
mod listener;
mod permit;
mod socket;
mod target;
mod task;
mod timer;
mod traced;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use leasehold_connections::{Full, Slots};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::Authenticator;
pub use bind::{ReservedPort, bind_dual_stack, bind_tcp};
pub use body::{BodyError, RequestBody};
pub use handler::{ClientHandler, Handler, ResponseBody, admin_router, client_router};
pub use http2::errors::http2_errors;
pub use limits::ServerLimits;
pub use listener::{Connection, Listener, ListenerOptions};
pub use socket::{SocketError, SocketListener};

use guard::Middleware;
pub(crate) use handler::DynHandler;
use listener::DynListener;

/// How long accepting pauses when the process or the machine is out of descriptors or buffers: the connection that could
/// not be accepted stays in the queue, so trying again at once would spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How often at most the log says that connections are refused.
const REFUSAL_LOG_PERIOD: Duration = Duration::from_secs(10);

/// Serves until `shutdown`, then stops accepting and gives requests in flight `drain_timeout` to finish. Returns the number
/// of connections that had to be cut off.
///
/// If `authenticator` is enabled, every request except a probe gets a [`Caller`](crate::Caller) extension. Requests other
/// than gRPC also get the peer's address as [`ConnectInfo<SocketAddr>`](axum::extract::ConnectInfo). A peer on a Unix
/// socket counts as loopback.
pub async fn serve<D: Handler>(
    listener: impl Listener,
    handler: D,
    authenticator: Authenticator,
    limits: ServerLimits,
    shutdown: CancellationToken,
) -> usize {
    serve_boxed(Box::new(listener), Box::new(handler), authenticator, limits, shutdown).await
}

/// Boxed, so that the server is compiled here once. An `async fn` is compiled again in every crate that awaits it.
#[inline(never)]
fn serve_boxed(
    listener: Box<dyn DynListener>,
    handler: Box<dyn DynHandler>,
    authenticator: Authenticator,
    limits: ServerLimits,
    shutdown: CancellationToken,
) -> BoxFuture<'static, usize> {
    Box::pin(accept(listener, Middleware::new(handler, authenticator, &limits), limits, shutdown))
}

async fn accept(
    listener: Box<dyn DynListener>,
    middleware: Middleware,
    limits: ServerLimits,
    shutdown: CancellationToken,
) -> usize {
    let connection_slots = Slots::new(limits.connections_max, limits.connections_per_source_max);
    let (middleware, limits) = (Arc::new(middleware), Arc::new(limits));
    let tracker = TaskTracker::new();
    let cut_off = Arc::new(AtomicUsize::new(0));
    let mut refusals = RefusedConnectionLog::of(&limits);
    loop {
        let accepted = tokio::select! {
            biased;
            () = shutdown.cancelled() => break,
            () = refusals.due() => {
                refusals.log();
                continue;
            }
            accepted = listener.accept_boxed() => accepted,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                pause_if_exhausted(&error).await;
                continue;
            }
        };
        let connection_slot = match connection_slots.take(peer) {
            Ok(connection_slot) => connection_slot,
            Err(full) => {
                // Closed at once rather than left waiting: its caller can turn to another server.
                refusals.record(full);
                continue;
            }
        };
        let (middleware, limits, draining) =
            (Arc::clone(&middleware), Arc::clone(&limits), shutdown.child_token());
        let (cut_off, options) = (Arc::clone(&cut_off), listener.connection_options());
        tracker.spawn(async move {
            if !connection::run(stream, peer, middleware, &limits, options, draining).await {
                cut_off.fetch_add(1, Ordering::Relaxed);
            }
            drop(connection_slot);
        });
    }
    drop(listener);
    refusals.log();
    tracker.close();
    tracker.wait().await;
    cut_off.load(Ordering::Relaxed)
}

/// Counts connections refused at a cap, and logs them at most once per [`REFUSAL_LOG_PERIOD`].
struct RefusedConnectionLog {
    connections_max: usize,
    connections_per_source_max: usize,
    unlogged: u64,
    /// How many of the unlogged refusals were due to the per-source cap.
    of_one_source: u64,
    logged_at: Option<Instant>,
}

static REFUSED_CONNECTIONS: AtomicU64 = AtomicU64::new(0);

/// The connections that this process's listeners have closed at once because of a bound.
pub fn refused_connections() -> u64 {
    REFUSED_CONNECTIONS.load(Ordering::Relaxed)
}

impl RefusedConnectionLog {
    fn of(limits: &ServerLimits) -> Self {
        let &ServerLimits { connections_max, connections_per_source_max, .. } = limits;
        Self { connections_max, connections_per_source_max, unlogged: 0, of_one_source: 0, logged_at: None }
    }

    fn record(&mut self, full: Full) {
        REFUSED_CONNECTIONS.fetch_add(1, Ordering::Relaxed);
        self.unlogged += 1;
        self.of_one_source += u64::from(full == Full::Source);
        if self.logged_at.is_none_or(|logged_at| logged_at.elapsed() >= REFUSAL_LOG_PERIOD) {
            self.log();
        }
    }

    fn log(&mut self) {
        if self.unlogged > 0 {
            let (refused, of_one_source) =
                (std::mem::take(&mut self.unlogged), std::mem::take(&mut self.of_one_source));
            tracing::warn!(
                connections_max = self.connections_max,
                connections_per_source_max = self.connections_per_source_max,
                refused,
                of_one_source,
                "refused connections since the last such line"
            );
            self.logged_at = Some(Instant::now());
        }
    }

    /// Completes when the next log line is due.
    async fn due(&self) {
        match self.logged_at.filter(|_| self.unlogged > 0) {
            Some(logged_at) => tokio::time::sleep_until(logged_at + REFUSAL_LOG_PERIOD).await,
            None => std::future::pending().await,
        }
    }
}

/// Backs off if accepting failed for lack of resources, but not if one peer hung up.
async fn pause_if_exhausted(error: &io::Error) {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    if matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted) {
        tracing::debug!(%error, "a peer hung up before it was accepted");
        return;
    }
    tracing::warn!(%error, "cannot accept connections, pausing");
    tokio::time::sleep(ACCEPT_PAUSE).await;
}

#[cfg(test)]
mod tests;
