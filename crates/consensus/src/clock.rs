//! The clock that leases and elections are measured by.
//!
//! Invariant: it counts on while the machine is suspended, so a leader that was asleep knows that its lease is over.

use leasehold_model::Stamp;

/// Time since boot.
#[cfg(not(feature = "simulated"))]
pub(crate) fn now() -> Stamp {
    Stamp(leasehold_platform::boot_time().0)
}

/// Time since the simulation began: every simulated machine has been on since then.
#[cfg(feature = "simulated")]
pub(crate) fn now() -> Stamp {
    let elapsed = turmoil::sim_elapsed().unwrap_or_default();
    Stamp(u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX))
}
