//! Keeps a reservation's concurrency slots for as long as a value lives.

use std::sync::Arc;
use std::time::Duration;

use leasehold_decide::{Decider, Reservation, Settlement};
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Renewals per slot lifetime, so that a slot survives one failed renewal.
const RENEWALS_PER_TTL: u64 = 3;
/// After this many failed releases, a second apart, the slots are left to expire.
const RELEASE_ATTEMPTS: u32 = 3;

/// Renews a reservation's slots. When its last clone is dropped, it settles the reservation at its estimate, unless that was settled before.
#[derive(Clone, Debug)]
pub struct SlotGuard {
    _release: Arc<DropGuard>,
}

impl SlotGuard {
    /// Starts a task that renews and releases.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    #[must_use]
    pub fn new(decider: impl Decider, reservation: Reservation) -> Self {
        let dropped = CancellationToken::new();
        let guard = Self { _release: Arc::new(dropped.clone().drop_guard()) };
        tokio::spawn(async move {
            dropped.run_until_cancelled(renew(&decider, &reservation)).await;
            dropped.cancelled().await;
            for _ in 0..RELEASE_ATTEMPTS {
                if decider.settle(&reservation, Settlement::default(), None).await.is_ok() {
                    break;
                }
                sleep(Duration::from_secs(1)).await;
            }
        });
        guard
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
