//! Keeps a reservation's concurrency slots for as long as a value lives.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use leasehold_decide::{Decider, Reservation, Settlement};
use tokio::runtime::Handle;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

/// Renewals per slot lifetime, so that a slot survives one failed renewal.
const RENEWALS_PER_TTL: u64 = 3;
/// After this many failed releases, a second apart, the slots are left to expire.
const RELEASE_ATTEMPTS: u32 = 3;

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
        self.reserved.0.spawn_settlement(Box::pin(async move { release(&reserved.0, &reserved.1).await }));
    }
}

async fn release(decider: &impl Decider, reservation: &Reservation) {
    for _ in 0..RELEASE_ATTEMPTS {
        if decider.settle(reservation, Settlement::default(), None).await.is_ok() {
            break;
        }
        sleep(Duration::from_secs(1)).await;
    }
}

async fn renew(decider: &impl Decider, reservation: &Reservation) {
    let Some(ttl) = reservation.slot_ttl() else { return };
    loop {
        sleep(Duration::from_nanos(ttl.0 / RENEWALS_PER_TTL)).await;
        // If one slot is lost, the others are still needed.
        let renewed = decider.renew(reservation, None).await;
        tracing::trace!(?renewed, "renewed concurrency slots");
    }
}
