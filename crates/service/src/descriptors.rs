//! The process's need for file descriptors, and its limit on them.

use rustix::io::fcntl_dupfd_cloexec;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::listeners::ADMIN_CONNECTIONS_MAX;

const ADMIN_CONNECTIONS: u64 = ADMIN_CONNECTIONS_MAX as u64;
/// Listeners, log segments, snapshots, watched files, a sidecar's upstream connections and whatever libraries open.
const INTERNAL: u64 = 256;
/// The limit on incoming peer connections. It far exceeds any cluster size, so it also covers the outgoing ones.
const PEERS: u64 = 1_024;
/// The table takes 8 bytes for each descriptor.
const RESERVED_MAX: u64 = 1 << 16;

/// The most descriptors that a process can need. `has_peers` is true for a cluster node. Every limit counts in full, so that
/// a flood at one listener cannot starve another.
#[must_use]
pub fn needed(connections_max: u32, has_peers: bool) -> u64 {
    u64::from(connections_max) + ADMIN_CONNECTIONS + INTERNAL + if has_peers { PEERS } else { 0 }
}

/// Raises the soft limit on open files to the hard limit, and warns if that is less than [`needed`]. Also makes room for
/// that many in the kernel's table.
pub fn raise(needed: u64) {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let allowed = match setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        Ok(()) => maximum,
        Err(error) => {
            tracing::debug!(%error, "the limit of open files can't be raised");
            current
        }
    };
    reserve_table(needed.min(allowed.unwrap_or(u64::MAX)));
    if let Some(allowed) = allowed.filter(|allowed| *allowed < needed) {
        tracing::warn!(
            allowed,
            needed,
            "the limit on open files is too low for the connection limits; raise LimitNOFILE, or lower \
             intake.connections_max"
        );
    }
}

/// Linux doubles a process's table when it is full, and never shrinks it. With several threads that stops `accept` for about 10 ms
/// each time, just while a proxy opens its connections.
fn reserve_table(descriptors: u64) {
    let last = descriptors.min(RESERVED_MAX).saturating_sub(1);
    drop(fcntl_dupfd_cloexec(std::io::stderr(), last.try_into().unwrap_or(0)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn the_table_has_room_for_the_needed_descriptors_from_the_start() {
        raise(1_000);
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let size = status.lines().find_map(|line| line.strip_prefix("FDSize:")).unwrap();
        assert!(size.trim().parse::<u64>().unwrap() >= 1_000, "{size}");
    }

    #[test]
    fn every_bound_on_connections_is_counted_in_full() {
        assert_eq!(needed(8_192, false), 8_192 + 256 + 256);
        assert_eq!(needed(8_192, true), needed(8_192, false) + 1_024);
    }
}
