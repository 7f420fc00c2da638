//! Keeps a reservation's concurrency slots for as long as a value lives.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use leasehold_decide::{Decider, Reservation, Settlement};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;

/// Renewals per slot lifetime, which leaves time to repeat one that gets no answer.
const RENEWALS_PER_TTL: u64 = 3;
/// A failed renewal is repeated after a quarter of the usual interval, or after this long.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Renews a reservation's slots. When its last clone is dropped, it settles the reservation at its estimate, unless that was settled before.
///
/// [`Client::close`](crate::Client::close) waits for that. The slots of a guard that outlives it expire.
#[derive(Clone)]
pub struct SlotGuard {
    /// The settlement is in its destructor.
    _held: Arc<dyn Send + Sync>,
}

struct Held<D: Decider> {
    reserved: Arc<(D, Reservation)>,
    runtime: Handle,
    _renewal: AbortOnDropHandle<()>,
}

impl SlotGuard {
    /// Starts a task that renews the slots.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    #[must_use]
    pub fn new(decider: impl Decider, reservation: Reservation) -> Self {
        let reserved = Arc::new((decider, reservation));
        let renewed = Arc::clone(&reserved);
        let _renewal =
            AbortOnDropHandle::new(tokio::spawn(async move { renew(&renewed.0, &renewed.1).await }));
        Self { _held: Arc::new(Held { reserved, runtime: Handle::current(), _renewal }) }
    }

    /// A guard that also holds the slots of `other`.
    pub(crate) fn and(self, other: Option<Self>) -> Self {
        Self { _held: Arc::new((self, other)) }
    }
}

impl fmt::Debug for SlotGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SlotGuard").finish_non_exhaustive()
    }
}

impl<D: Decider> Drop for Held<D> {
    fn drop(&mut self) {
        let (reserved, _in_runtime) = (Arc::clone(&self.reserved), self.runtime.enter());
        self.reserved.0.spawn_settlement(Box::new(move || {
            let reserved = Arc::clone(&reserved);
            Box::pin(async move { reserved.0.settle(&reserved.1, Settlement::default(), None).await })
        }));
    }
}

async fn renew(decider: &impl Decider, reservation: &Reservation) {
    let Some(ttl) = reservation.slot_ttl() else { return };
    let interval = Duration::from_nanos(ttl.0 / RENEWALS_PER_TTL);
    let (mut due, mut has_lost_slot) = (Instant::now() + interval, false);
    loop {
        sleep_until(due).await;
        let sent = Instant::now();
        let Ok(Ok(is_held)) = timeout(interval, decider.renew(reservation, None)).await else {
            due = sent + (interval / 4).min(RETRY_PAUSE_MAX);
            continue;
        };
        // If one slot is lost, the others are still needed.
        due = sent + interval;
        if !is_held && !std::mem::replace(&mut has_lost_slot, true) {
            tracing::warn!(
                domain = reservation.domain(),
                "slot lost: it expired, or was settled, while in use"
            );
        }
    }
}
