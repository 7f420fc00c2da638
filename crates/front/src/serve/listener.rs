//! The [`Listener`] and [`Connection`] traits, which cover TCP and Unix sockets, and their TCP implementation.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use leasehold_identity::HostAcceptor;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

/// The idle time before the kernel sends keep-alive probes.
const TCP_KEEPALIVE: Duration = Duration::from_secs(60);

/// Accepts connections.
pub trait Listener: Send + Sync + 'static {
    /// The connection type.
    type Connection: Connection;

    /// The next connection, with the address of its peer. Nothing is lost if the future is dropped.
    fn accept(&self) -> impl Future<Output = io::Result<(Self::Connection, SocketAddr)>> + Send;

    /// How its connections are served.
    fn options(&self) -> ListenerOptions {
        ListenerOptions::default()
    }
}

/// Optional settings of a [`Listener`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ListenerOptions {
    /// After this long, give or take a tenth, a client is told to reconnect. Its calls in flight are not interrupted.
    pub connection_age_max: Option<Duration>,
    /// TLS for a gRPC listener with ordinary host certificates, which name no Leasehold role. It speaks HTTP/2 whether or
    /// not the client uses ALPN.
    pub tls: Option<Arc<HostAcceptor>>,
}

impl ListenerOptions {
    /// Options with only [`Self::connection_age_max`]. Zero is no maximum.
    #[must_use]
    pub fn with_age_max(age: Option<Duration>) -> Self {
        Self { connection_age_max: age.filter(|age| !age.is_zero()), tls: None }
    }

    /// The listener with these options.
    pub fn apply(self, listener: impl Listener) -> impl Listener {
        WithOptions(listener, self)
    }
}

struct WithOptions<L>(L, ListenerOptions);

impl<L: Listener> Listener for WithOptions<L> {
    type Connection = L::Connection;

    fn accept(&self) -> impl Future<Output = io::Result<(L::Connection, SocketAddr)>> + Send {
        self.0.accept()
    }

    fn options(&self) -> ListenerOptions {
        self.1.clone()
    }
}

/// One accepted connection.
pub trait Connection: AsyncRead + AsyncWrite + Unpin + Send + Sync + 'static {
    /// Sets the socket options.
    ///
    /// # Errors
    /// The operating system's error. The connection is still usable.
    fn set_options(&self) -> io::Result<()>;

    /// Waits for bytes and copies them without consuming them. Returns their count, or 0 if the peer hung up.
    fn peek(&self, first: &mut [u8]) -> impl Future<Output = io::Result<usize>> + Send;
}

/// A [`Listener`] as a trait object, so that the HTTP server is compiled once for all of them.
pub(super) trait DynListener: Send + Sync {
    fn connection_options(&self) -> ListenerOptions;

    fn accept_boxed(&self) -> BoxFuture<'_, io::Result<(Box<dyn DynConnection>, SocketAddr)>>;
}

/// A [`Connection`] as a trait object.
pub(super) trait DynConnection: AsyncRead + AsyncWrite + Unpin + Send + Sync {
    fn configure(&self) -> io::Result<()>;

    fn peek_boxed<'a>(&'a self, first: &'a mut [u8]) -> BoxFuture<'a, io::Result<usize>>;
}

impl<L: Listener> DynListener for L {
    fn connection_options(&self) -> ListenerOptions {
        self.options()
    }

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
