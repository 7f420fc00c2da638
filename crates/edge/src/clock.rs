//! Wall time, for headers and events. No decision depends on it.

pub(crate) use leasehold_platform::wall_time as wall;

/// Seconds since 1970.
pub(crate) fn epoch_seconds() -> u64 {
    wall().0 / 1_000_000_000
}
