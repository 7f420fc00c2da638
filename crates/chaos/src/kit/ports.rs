//! Allocates ports that stay free while their server is not running, before its start and between restarts.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};

const OWN_FIRST: u16 = 10_240;
const OWN_COUNT: u16 = 18_000;
/// This range is separate, because a server that listens on a wildcard address takes its port on every own address too. It ends
/// below Linux's ephemeral ports, which start at 32768.
const LOCALHOST_FIRST: u16 = OWN_FIRST + OWN_COUNT;
const LOCALHOST_COUNT: u16 = 4_000;

/// A TCP and UDP port on a loopback address that only this process uses.
///
/// # Panics
/// When a test process has used up all of them.
#[must_use]
pub fn own_port() -> SocketAddr {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    if cfg!(not(target_os = "linux")) {
        return localhost_port();
    }
    let step = NEXT.fetch_add(1, Ordering::Relaxed);
    assert!(step < OWN_COUNT, "a test process has {OWN_COUNT} ports");
    (own_address(), OWN_FIRST + step).into()
}

/// The whole of 127.0.0.0/8 is loopback (Linux). Process ids have 22 bits; the lowest addresses are left to others.
#[must_use]
pub fn own_address() -> Ipv4Addr {
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    Ipv4Addr::new(127, 0x40 | (high & 0x3f), middle, low)
}

/// A port of 127.0.0.1, for programs whose example configuration names that. It is free for TCP and UDP, and outgoing
/// connections never get it.
///
/// # Panics
/// When the system has no free port there.
#[must_use]
pub fn localhost_port() -> SocketAddr {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    // Concurrent test processes start at different offsets.
    let begin = u16::try_from(std::process::id() % 1_000).expect("below 1000") * 4;
    for _ in 0..LOCALHOST_COUNT {
        let step = NEXT.fetch_add(1, Ordering::Relaxed);
        let port = LOCALHOST_FIRST + begin.wrapping_add(step) % LOCALHOST_COUNT;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok() {
            return address;
        }
    }
    panic!("no port of {LOCALHOST_FIRST}..{} is free", LOCALHOST_FIRST + LOCALHOST_COUNT);
}
