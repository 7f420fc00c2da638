//! The clock for leader leases and elections.
//!
//! Invariant: it keeps counting during suspend, so a resumed leader sees that its lease has expired.

use leasehold_model::Stamp;

/// Time since boot.
#[cfg(not(feature = "simulated"))]
pub(crate) fn now() -> Stamp {
    Stamp(leasehold_platform::boot_time().0)
}

/// Time since the start of the simulation, which is the boot time of every simulated host.
#[cfg(feature = "simulated")]
pub(crate) fn now() -> Stamp {
    let elapsed = turmoil::sim_elapsed().unwrap_or_default();
    Stamp(u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX))
}
