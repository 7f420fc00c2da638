//! Opens direct streams to the nodes that lead shards, once enough checks would use them.
//!
//! A node names the leaders by id only. The sidecar finds them by connecting to its configured addresses, repeatedly,
//! because one address may be a load balancer. Invariant: a sidecar with little traffic has only its primary stream.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Shared;
use super::connection::{Role, handshake};

/// Direct streams, and attempts to open one. With more, each would carry too few checks to batch them.
const STREAMS_MAX: usize = 8;
/// The initial backoff for one address. It doubles up to the maximum, and resets once a stream has
/// lasted that long.
const PAUSE_FIRST: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// When an address is tried next.
#[derive(Clone, Copy, Debug)]
struct Backoff {
    due: Instant,
    pause: Duration,
}

impl Backoff {
    const fn new(due: Instant) -> Self {
        Self { due, pause: PAUSE_FIRST }
    }

    /// Counts an attempt, if one is due.
    fn try_attempt(&mut self, now: Instant) -> bool {
        let is_due = now >= self.due;
        if is_due {
            *self = Self { due: now + self.pause, pause: (self.pause * 2).min(PAUSE_MAX) };
        }
        is_due
    }

    /// Records the end of a stream. The backoff keeps growing if the stream was short-lived, as
    /// with an overloaded leader.
    fn ended(&mut self, lasted: Duration, now: Instant) {
        if lasted >= PAUSE_MAX {
            self.pause = PAUSE_FIRST;
        }
        self.due = now + self.pause;
    }
}

/// Never ends. Dropping it closes the streams.
pub(super) async fn run(shared: &Arc<Shared>) {
    let wanted = Arc::clone(&shared.pending.lock().queues.direct_stream_wanted);
    let backoff = |_| Arc::new(Mutex::new(Backoff::new(Instant::now())));
    let backoffs: Vec<_> = shared.config.addresses.iter().map(backoff).collect();
    let mut streams = JoinSet::new();
    loop {
        wanted.notified().await;
        while streams.try_join_next().is_some() {}
        for (index, backoff) in backoffs.iter().enumerate() {
            if streams.len() < STREAMS_MAX && backoff.lock().try_attempt(Instant::now()) {
                streams.spawn(serve(Arc::clone(shared), index, Arc::clone(backoff)));
            }
        }
    }
}

/// Connects to an address. If the node is a leader without a direct stream, serves the stream until it ends.
async fn serve(shared: Arc<Shared>, index: usize, backoff: Arc<Mutex<Backoff>>) {
    let address = &shared.config.addresses[index];
    let mut connection = match handshake(&shared, index, Role::Direct).await {
        Ok(connection) => connection,
        Err(reason) => return tracing::debug!(%address, %reason, "no direct stream"),
    };
    let Some(via) = shared.pending.lock().queues.open_direct(connection.node()) else { return };
    let opened = Instant::now();
    // Other leaders may be behind the same address.
    backoff.lock().due = opened + PAUSE_FIRST;
    let Err(reason) = connection.serve(via).await;
    shared.pending.lock().requeue_after_disconnect(via);
    backoff.lock().ended(opened.elapsed(), Instant::now());
    tracing::debug!(%address, %reason, "a direct stream ended");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_without_a_leader_is_tried_ever_more_rarely() {
        let start = Instant::now();
        let mut backoff = Backoff::new(start);
        let seconds = (0..200).filter(|&second| backoff.try_attempt(start + Duration::from_secs(second)));
        assert_eq!(seconds.collect::<Vec<_>>(), [0, 1, 2, 4, 8, 16, 32, 64, 124, 184]);
        backoff.ended(Duration::from_secs(1), start);
        assert_eq!(backoff.due, start + PAUSE_MAX);
        backoff.ended(PAUSE_MAX, start);
        assert_eq!(backoff.due, start + PAUSE_FIRST);
    }
}
