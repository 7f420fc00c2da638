//! Keeps a primary stream open: connects, serves a connection until it ends, and connects again.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::Shared;
use super::backoff::Backoff;
use super::connection::{Connection, Ended};
use super::failover::connect_to_next;
use super::picker::NodePicker;
use super::queues::StreamChoice;

/// Attempts without a pause after a planned stop, or after losing a stable connection. Any pause would cost checks their deadline,
/// and a load balancer may choose the same node again.
pub(super) const IMMEDIATE_ATTEMPTS: u64 = 4;
/// A connection is stable after this long, so that a node that ends every stream causes no busy loop.
const STABLE_AFTER: Duration = Duration::from_millis(500);
/// Between further attempts.
const RECONNECT_BACKOFF: RangeInclusive<Duration> = Duration::from_millis(50)..=Duration::from_secs(2);

/// Keeps the primary stream connected until shutdown.
pub(super) async fn run(shared: &Arc<Shared>) {
    let (leave, leaving) = mpsc::unbounded_channel::<(Connection<'_>, _)>();
    let finish = async |(mut connection, via): (Connection<'_>, _)| {
        let Err(reason) = connection.serve(via).await;
        shared.pending.lock().requeue_after_disconnect(via);
        tracing::debug!(%reason, "a former primary stream ended");
        // A new primary stream ends by itself, with `Bye`.
        if is_done(shared) && shared.status.peer().is_none() { Err(()) } else { Ok(()) }
    };
    tokio::select! {
        biased;
        _ = UnboundedReceiverStream::new(leaving).map(Ok).try_for_each_concurrent(None, finish) => {}
        () = reconnect(shared, &leave) => {}
    }
}

fn is_done(shared: &Shared) -> bool {
    shared.closing.is_cancelled() && shared.pending.lock().open_count() == 0
}

/// Serves one primary stream after another. Those that are left in order go to `leave`, to await their answers.
async fn reconnect<'a>(
    shared: &'a Arc<Shared>,
    leave: &mpsc::UnboundedSender<(Connection<'a>, StreamChoice)>,
) {
    let mut picker = NodePicker::new(shared.config.region.clone(), shared.config.addresses.len());
    let mut backoff = Backoff::new(RECONNECT_BACKOFF);
    let mut next: Option<Connection<'_>> = None;
    // A connection to another region, which waits while local addresses are tried.
    let mut remote = None;
    // A node that was just left because it reaches no owner. It would answer a handshake first.
    let mut without_owner = None;
    let mut immediate_attempts = 0;
    loop {
        let (index, connected) = match next.take() {
            Some(connection) => (connection.index, Ok(connection)),
            None => connect_to_next(shared, &mut picker, without_owner).await,
        };
        let ended;
        match connected {
            Ok(mut connection) if picker.accept_handshake(index, connection.region()) => {
                backoff.reset();
                remote = None;
                let began = Instant::now();
                (ended, next) = connection.serve_primary(&mut picker).await;
                if connection.is_leaving()
                    && let Some(via) = shared.pending.lock().queues.leave_primary()
                {
                    // The receiver outlives this function.
                    let _ = leave.send((connection, via));
                }
                if began.elapsed() >= STABLE_AFTER || matches!(ended, Ended::GoAway | Ended::NewIdentity) {
                    immediate_attempts = IMMEDIATE_ATTEMPTS;
                }
                if !ended.is_transient() {
                    picker.mark_failed(index);
                }
            }
            Ok(connection) => {
                remote = Some(connection);
                continue;
            }
            Err(failed) => {
                picker.mark_failed(index);
                (ended, next) = (failed, remote.take());
            }
        }
        shared.pending.lock().requeue_after_disconnect(StreamChoice::Primary);
        shared.status.disconnected(&ended.to_string());
        if matches!(ended, Ended::Bye) {
            return;
        }
        let address = &shared.config.addresses[index];
        without_owner = matches!(ended, Ended::NoOwner).then_some(index);
        if shared.status.should_warn() || without_owner.is_some() {
            tracing::warn!(%address, reason = %ended, "no connection to a node; retrying");
        } else {
            tracing::debug!(%address, reason = %ended, "no connection to a node");
        }
        if is_done(shared) {
            return;
        }
        if immediate_attempts > 0 {
            immediate_attempts -= 1;
        } else if next.is_none() {
            sleep(backoff.next(shared.random())).await;
        }
    }
}
