//! Connections for a gRPC client: TCP and TLS behind the interface that tonic's channels take.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use http::Uri;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tower_service::Service;

use crate::{Callee, ClientStream, Credentials};

/// The default port.
const PORT: u16 = 443;

/// Connects to a URI's host and port, and verifies the server's role and cluster.
#[derive(Clone, Debug)]
pub struct Connector {
    credentials: Credentials,
    callee: Callee,
}

impl Connector {
    /// A connector that expects servers of kind `callee`.
    #[must_use]
    pub const fn new(credentials: Credentials, callee: Callee) -> Self {
        Self { credentials, callee }
    }
}

pub(crate) type Connecting =
    Pin<Box<dyn Future<Output = io::Result<TokioIo<ClientStream<TcpStream>>>> + Send>>;

impl Service<Uri> for Connector {
    type Response = TokioIo<ClientStream<TcpStream>>;
    type Error = io::Error;
    type Future = Connecting;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Connecting {
        let Self { credentials, callee } = self.clone();
        Box::pin(async move { Ok(TokioIo::new(credentials.connect(callee, dial(&uri).await?).await?)) })
    }
}

pub(crate) fn host(uri: &Uri) -> io::Result<&str> {
    let host = uri.host().ok_or_else(|| io::Error::other("the address names no host"))?;
    Ok(host.trim_start_matches('[').trim_end_matches(']'))
}

pub(crate) async fn dial(uri: &Uri) -> io::Result<TcpStream> {
    let stream = TcpStream::connect((host(uri)?, uri.port_u16().unwrap_or(PORT))).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}
