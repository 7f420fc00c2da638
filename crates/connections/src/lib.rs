//! Limits on a listener's connections, in total and per source, so that one peer cannot take them all.
//!
//! Invariant: a source is remembered only while it has a connection.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Bits of an IPv6 address that one network, and so one caller, is given at least.
const V6_NETWORK_BITS: u32 = 64;

/// Why a connection gets no place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Full {
    /// The listener has as many as it takes.
    Listener,
    /// This source has as many as one may.
    Source,
}

/// The places of one listener.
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

/// A place, given back when dropped.
#[derive(Debug)]
pub struct Slot {
    slots: Arc<Slots>,
    source: IpAddr,
}

impl Slots {
    /// So many places, of which one source may have so many.
    #[must_use]
    pub fn new(connections_max: usize, per_source_max: usize) -> Arc<Self> {
        Arc::new(Self { connections_max, per_source_max, held: Mutex::default() })
    }

    /// A place for a connection from there.
    ///
    /// # Errors
    /// There is none: close it.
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

    /// Whoever panics with the lock has changed nothing by halves.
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

/// Who counts as one caller: an IPv4 address, also where it is written as an IPv6 one, or an IPv6 network.
fn source(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => address.into(),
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
    }

    #[test]
    fn who_holds_nothing_is_not_remembered() {
        let slots = Slots::new(10, 2);
        drop(slots.take(peer("192.0.2.1")).unwrap());
        assert!(slots.held().by_source.is_empty());
        assert_eq!(slots.held().all, 0);
    }
}
