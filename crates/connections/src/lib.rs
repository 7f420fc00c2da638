//! Limits on a listener's connections, in total and per source, so that one peer cannot take them all.
//!
//! Invariant: a source is remembered only while it has a connection.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// An IPv6 client controls at least a /64, so that prefix counts as one source.
const V6_NETWORK_BITS: u32 = 64;

/// Why a connection is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Full {
    /// The listener is at its connection limit.
    Listener,
    /// The source is at its connection limit.
    Source,
}

/// Counts the open connections of one listener.
#[derive(Debug)]
pub struct Slots {
    connections_max: usize,
    per_source_max: usize,
    held: Mutex<Held>,
}

#[derive(Debug, Default)]
struct Held {
    all: usize,
    by_source: BTreeMap<IpAddr, usize>,
}

/// A permit for one connection, released on drop.
#[derive(Debug)]
pub struct Slot {
    slots: Arc<Slots>,
    source: IpAddr,
}

impl Slots {
    /// Sets the limits in total and per source.
    #[must_use]
    pub fn new(connections_max: usize, per_source_max: usize) -> Arc<Self> {
        Arc::new(Self { connections_max, per_source_max, held: Mutex::default() })
    }

    /// Acquires a permit for a connection from `peer`.
    ///
    /// # Errors
    /// If a limit is reached. The caller should close the connection.
    pub fn take(self: &Arc<Self>, peer: SocketAddr) -> Result<Slot, Full> {
        let source = source(peer.ip());
        let mut held = self.held();
        if held.all >= self.connections_max {
            return Err(Full::Listener);
        }
        if held.by_source.get(&source).is_some_and(|count| *count >= self.per_source_max) {
            return Err(Full::Source);
        }
        held.all += 1;
        *held.by_source.entry(source).or_default() += 1;
        Ok(Slot { slots: Arc::clone(self), source })
    }

    /// Ignores poisoning, because no update can panic halfway.
    fn held(&self) -> MutexGuard<'_, Held> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut held = self.slots.held();
        held.all -= 1;
        if let Some(count) = held.by_source.get_mut(&self.source) {
            *count -= 1;
            if *count == 0 {
                held.by_source.remove(&self.source);
            }
        }
    }
}

/// The key of the per-source limit: an IPv4 address, including a mapped or NAT64 one, or an IPv6 /64.
fn source(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => address.into(),
        IpAddr::V6(address) if address.segments().starts_with(&[0x64, 0xff9b]) => address.into(),
        IpAddr::V6(address) => {
            let host_bits = u128::BITS - V6_NETWORK_BITS;
            IpAddr::V6((address.to_bits() >> host_bits << host_bits).into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(address: &str) -> SocketAddr {
        SocketAddr::new(address.parse().unwrap(), 4711)
    }

    #[test]
    fn a_source_has_its_own_bound_and_leaves_room_for_others() {
        let slots = Slots::new(10, 2);
        let held: Vec<_> = (0..2).map(|_| slots.take(peer("192.0.2.1")).unwrap()).collect();
        assert_eq!(slots.take(peer("192.0.2.1")).unwrap_err(), Full::Source);
        assert!(slots.take(peer("192.0.2.2")).is_ok());
        drop(held);
        assert!(slots.take(peer("192.0.2.1")).is_ok());
    }

    #[test]
    fn all_sources_together_have_a_bound_too() {
        let slots = Slots::new(3, 2);
        let _held: Vec<_> =
            ["192.0.2.1", "192.0.2.2", "192.0.2.3"].map(|at| slots.take(peer(at)).unwrap()).into();
        assert_eq!(slots.take(peer("192.0.2.4")).unwrap_err(), Full::Listener);
    }

    #[test]
    fn an_ipv6_network_is_one_source_and_a_mapped_address_its_ipv4_one() {
        let slots = Slots::new(10, 1);
        let _held = [slots.take(peer("2001:db8::1")).unwrap(), slots.take(peer("192.0.2.1")).unwrap()];
        assert_eq!(slots.take(peer("2001:db8::ffff:1")).unwrap_err(), Full::Source);
        assert_eq!(slots.take(peer("::ffff:192.0.2.1")).unwrap_err(), Full::Source);
        assert!(slots.take(peer("2001:db8:0:1::1")).is_ok());
        let behind_nat64 =
            ["64:ff9b::192.0.2.2", "64:ff9b::192.0.2.3"].map(|address| slots.take(peer(address)));
        assert!(behind_nat64.iter().all(Result::is_ok));
    }

    #[test]
    fn a_source_without_connections_is_removed() {
        let slots = Slots::new(10, 2);
        drop(slots.take(peer("192.0.2.1")).unwrap());
        assert!(slots.held().by_source.is_empty());
        assert_eq!(slots.held().all, 0);
    }
}
