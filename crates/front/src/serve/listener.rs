//! Where connections come from: a port, or a socket of this machine.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

/// When the kernel asks a silent peer whether it is there.
const TCP_KEEPALIVE: Duration = Duration::from_secs(60);

/// Accepts connections.
pub trait Listener: Send + Sync + 'static {
    /// What it accepts.
    type Connection: Connection;

    /// The next connection, with the address of its peer. Nothing is lost if the future is dropped.
    fn accept(&self) -> impl Future<Output = io::Result<(Self::Connection, SocketAddr)>> + Send;
}

/// One accepted connection.
pub trait Connection: AsyncRead + AsyncWrite + Unpin + Send + Sync + 'static {
    /// Sets what a connection of this kind needs.
    ///
    /// # Errors
    /// What the system says; the connection can be served all the same.
    fn set_options(&self) -> io::Result<()>;

    /// Waits for bytes and looks at the first without taking them; how many there are. 0: the peer hung up.
    fn peek(&self, first: &mut [u8]) -> impl Future<Output = io::Result<usize>> + Send;
}

/// A [`Listener`] as a trait object, so that the HTTP server is compiled once for all of them.
pub(super) trait DynListener: Send + Sync {
    fn accept_boxed(&self) -> BoxFuture<'_, io::Result<(Box<dyn DynConnection>, SocketAddr)>>;
}

/// A [`Connection`] as a trait object.
pub(super) trait DynConnection: AsyncRead + AsyncWrite + Unpin + Send + Sync {
    fn configure(&self) -> io::Result<()>;

    fn peek_boxed<'a>(&'a self, first: &'a mut [u8]) -> BoxFuture<'a, io::Result<usize>>;
}

impl<L: Listener> DynListener for L {
    fn accept_boxed(&self) -> BoxFuture<'_, io::Result<(Box<dyn DynConnection>, SocketAddr)>> {
        Box::pin(async { self.accept().await.map(|(stream, peer)| (Box::new(stream) as _, peer)) })
    }
}

impl<C: Connection> DynConnection for C {
    fn configure(&self) -> io::Result<()> {
        self.set_options()
    }

    fn peek_boxed<'a>(&'a self, first: &'a mut [u8]) -> BoxFuture<'a, io::Result<usize>> {
        Box::pin(self.peek(first))
    }
}

impl Listener for TcpListener {
    type Connection = TcpStream;

    async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        Self::accept(self).await
    }
}

impl Connection for TcpStream {
    fn set_options(&self) -> io::Result<()> {
        self.set_nodelay(true)?;
        let keepalive = socket2::TcpKeepalive::new().with_time(TCP_KEEPALIVE);
        socket2::SockRef::from(self).set_tcp_keepalive(&keepalive)
    }

    async fn peek(&self, first: &mut [u8]) -> io::Result<usize> {
        Self::peek(self, first).await
    }
}
