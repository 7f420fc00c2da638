//! System calls that differ between Linux and other Unix systems, each with a portable fallback.
//!
//! No other crate has code that compiles only on Linux. Diagnostics may read optional files under `/proc` and `/sys`.

#[cfg(feature = "process")]
pub mod process;

use std::io;
use std::os::unix::net::SocketAddr;

use leasehold_model::{BootTime, WallTime};
use rustix::time::{ClockId, clock_gettime};

/// A clock that never steps and keeps counting in suspend, so that a lease expires while the machine sleeps.
#[must_use]
#[inline]
pub fn boot_time() -> BootTime {
    BootTime(read_ns(cfg_select! {
        target_os = "linux" => ClockId::Boottime,
        // On macOS this clock includes sleep.
        _ => ClockId::Monotonic,
    }))
}

/// The wall clock. It may step.
#[must_use]
#[inline]
pub fn wall_time() -> WallTime {
    WallTime(read_ns(ClockId::Realtime))
}

#[inline]
fn read_ns(clock: ClockId) -> u64 {
    let time = clock_gettime(clock);
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    seconds.saturating_mul(1_000_000_000).saturating_add(u64::try_from(time.tv_nsec).unwrap_or(0))
}

/// The machine's host name.
#[must_use]
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// A Unix socket address in the abstract namespace.
///
/// # Errors
/// The name is too long, or the system is not Linux.
pub fn abstract_socket(name: &[u8]) -> io::Result<SocketAddr> {
    cfg_select! {
        target_os = "linux" => <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name),
        _ => Err(linux_only(&format!("the abstract socket @{}", name.escape_ascii()))),
    }
}

#[cfg(not(target_os = "linux"))]
fn linux_only(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, format!("{what} is only available on Linux"))
}
