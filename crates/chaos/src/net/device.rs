//! The TUN device that connects a network namespace to the switch. Only Linux has one.

use std::io;
use std::sync::Arc;

#[cfg(target_os = "linux")]
pub(super) use tokio_tun::Tun;

#[cfg(target_os = "linux")]
pub(super) fn create(name: &str) -> io::Result<Arc<Tun>> {
    let built = Tun::builder()
        .name(name)
        .build()
        .map_err(|error| io::Error::other(format!("cannot create the TUN device {name}: {error}")))?;
    built.into_iter().next().map(Arc::new).ok_or_else(|| io::Error::other("no TUN device was created"))
}

#[cfg(not(target_os = "linux"))]
pub(super) enum Tun {}

#[cfg(not(target_os = "linux"))]
pub(super) fn create(_name: &str) -> io::Result<Arc<Tun>> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "network namespaces need Linux"))
}

#[cfg(not(target_os = "linux"))]
impl Tun {
    pub(super) fn send(&self, _packet: &[u8]) -> std::future::Ready<io::Result<usize>> {
        match *self {}
    }

    pub(super) fn recv(&self, _buffer: &mut [u8]) -> std::future::Ready<io::Result<usize>> {
        match *self {}
    }
}
