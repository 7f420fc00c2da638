//! Opens TCP ports for clients.

use std::io;
use std::net::{Ipv6Addr, SocketAddr};

use tokio::net::{TcpListener, TcpSocket};

/// Connections that may wait to be accepted, unless the system allows fewer. The kernel ignores further ones, whose clients
/// try again after a second. A proxy that opens its pool would exceed the usual 128.
const BACKLOG: u32 = 4_096;

/// A port that is bound, and refuses connections until it listens.
#[derive(Debug)]
pub struct ReservedPort(TcpSocket);

impl ReservedPort {
    /// Binds `address`.
    ///
    /// # Errors
    /// It is taken, or is not an address of this machine.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        Self::bind_socket(if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?, address)
    }

    /// The bound address.
    ///
    /// # Errors
    /// As [`TcpSocket::local_addr`].
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    /// Starts to accept connections.
    ///
    /// # Errors
    /// Another process has begun to listen on the address meanwhile.
    pub fn listen(self) -> io::Result<TcpListener> {
        self.0.listen(BACKLOG)
    }

    fn bind_socket(socket: TcpSocket, address: SocketAddr) -> io::Result<Self> {
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        Ok(Self(socket))
    }
}

/// Listens on `address`.
///
/// # Errors
/// As [`ReservedPort::bind`].
pub fn bind_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    ReservedPort::bind(address)?.listen()
}

/// Listens on all IPv4 and IPv6 addresses with one socket, whatever the system's default for such sockets is.
///
/// # Errors
/// The port is taken, or the machine has no IPv6.
pub fn bind_dual_stack(port: u16) -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v6()?;
    socket2::SockRef::from(&socket).set_only_v6(false)?;
    ReservedPort::bind_socket(socket, (Ipv6Addr::UNSPECIFIED, port).into())?.listen()
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_reserved_port_refuses_connections_until_it_listens() {
        let port = ReservedPort::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = port.address().unwrap();
        assert_eq!(TcpStream::connect(address).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        let _listener = port.listen().unwrap();
        TcpStream::connect(address).unwrap();
    }

    #[tokio::test]
    async fn a_burst_of_connections_waits_in_the_backlog() {
        let system_max = std::fs::read_to_string("/proc/sys/net/core/somaxconn");
        let burst = system_max.map_or(128, |text| text.trim().parse().unwrap()).min(200);
        let listener = bind_tcp(([127, 0, 0, 1], 0).into()).unwrap();
        let address = listener.local_addr().unwrap();
        for nth in 0..burst {
            assert!(
                TcpStream::connect_timeout(&address, Duration::from_secs(10)).is_ok(),
                "connection {nth}"
            );
        }
    }
}
