//! Keeps a reservation's concurrency slots for as long as a value lives.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_all;
use leasehold_decide::{CheckError, Decider, Reservation, Settlement};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// Renewals per slot lifetime, which leaves time to repeat one that gets no answer.
const RENEWALS_PER_TTL: u32 = 3;
/// A failed renewal is repeated after a quarter of the usual interval, or after this long.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Renews a reservation's slots. When its last clone is dropped, it settles the reservation at its estimate, unless that was settled before.
///
/// [`Client::close`](crate::Client::close) waits for that. The slots of a guard that outlives it expire.
#[derive(Clone)]
pub struct SlotGuard {
    /// The settlement is in its destructor.
    _held: Arc<dyn Send + Sync>,
    /// One for each reservation.
    lost: Vec<CancellationToken>,
}

struct Held<D: Decider> {
    reserved: Arc<(D, Reservation)>,
    runtime: Handle,
    _renewal: AbortOnDropHandle<()>,
}

impl SlotGuard {
    /// Starts a task that renews the slots. It counts their lifetime from now, so call it before waiting for a shaper's turn.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    #[must_use]
    pub fn new(decider: impl Decider, reservation: Reservation) -> Self {
        let reserved = Arc::new((decider, reservation));
        let (renewed, lost) = (Arc::clone(&reserved), CancellationToken::new());
        let on_loss = lost.clone();
        let renewal = tokio::spawn(async move { renew(&renewed.0, &renewed.1, on_loss).await });
        let held = Held { reserved, runtime: Handle::current(), _renewal: AbortOnDropHandle::new(renewal) };
        Self { _held: Arc::new(held), lost: vec![lost] }
    }

    /// Completes once another caller may have its slot under an enforced rule: a renewal was refused, or none was confirmed within
    /// `reservation_ttl`. That also happens in an outage under a rule that fails open.
    pub async fn lost(&self) {
        select_all(self.lost.iter().map(|lost| Box::pin(lost.cancelled()))).await;
    }

    /// A guard that also holds the slots of `other`.
    pub(crate) fn and(self, other: Option<Self>) -> Self {
        let lost = other.iter().chain([&self]).flat_map(|guard| guard.lost.clone()).collect();
        Self { _held: Arc::new((self, other)), lost }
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

async fn renew(decider: &impl Decider, reservation: &Reservation, lost: CancellationToken) {
    let Some(ttl) = reservation.slot_ttl().map(|ttl| Duration::from_nanos(ttl.0)) else { return };
    let lose = || {
        if reservation.has_enforced_slot() && !lost.is_cancelled() {
            tracing::warn!(
                domain = reservation.domain(),
                "slot lost: it expired, or was settled, while in use"
            );
            lost.cancel();
        }
    };
    let interval = ttl / RENEWALS_PER_TTL;
    let (mut due, mut expires) = (Instant::now() + interval, Instant::now() + ttl);
    loop {
        let mut attempt = pin!(async move {
            sleep_until(due).await;
            (Instant::now(), timeout(interval, decider.renew(reservation, None)).await)
        });
        let (sent, renewed) = match timeout_at(expires, &mut attempt).await {
            Ok(attempted) => attempted,
            Err(_) => {
                lose();
                attempt.await
            }
        };
        // If one slot is lost, the others are still needed.
        due = sent + interval;
        match renewed {
            Ok(Ok(true)) => expires = sent + ttl,
            // A node that has restarted without data finds the id invalid.
            Ok(Ok(false) | Err(CheckError::Invalid { .. })) => lose(),
            Ok(Err(_)) | Err(_) => due = sent + (interval / 4).min(RETRY_PAUSE_MAX),
        }
    }
}
