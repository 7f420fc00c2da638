//! Mutual TLS between nodes. Both sides must present a node certificate of the cluster.
//!
//! Invariant: a connection is closed when either certificate expires. The nodes reconnect with their current certificates.

use std::future::Future as _;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use leasehold_consensus::transport::{HandshakeFuture, Plain, SecureStream, StreamSecurity};
use leasehold_identity::{Callee, Credentials, ListenerKind, server_valid_for};
use leasehold_model::NodeId;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, split};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};

/// The security layer for peer connections: TLS if there are credentials, otherwise plaintext.
pub(crate) fn stream_security(credentials: Option<Credentials>) -> Arc<dyn StreamSecurity> {
    match credentials {
        Some(credentials) => Arc::new(Tls(credentials)),
        None => Arc::new(Plain),
    }
}

/// A certificate proves membership, but not a node id. Each node is trusted to state its id in the transport's handshake.
#[derive(Clone, Debug)]
struct Tls(Credentials);

impl StreamSecurity for Tls {
    fn connect(&self, stream: TcpStream, _to: Option<NodeId>) -> HandshakeFuture<'_> {
        Box::pin(async move {
            let stream = self.0.connect(Callee::Peer, stream).await?;
            let valid_for = server_valid_for(&stream);
            Ok(halves(stream, valid_for))
        })
    }

    fn accept(&self, stream: TcpStream) -> HandshakeFuture<'_> {
        Box::pin(async move {
            let peer = stream.peer_addr().ok();
            let accepted =
                self.0.accept_from(ListenerKind::Peers, peer, stream).await.map_err(io::Error::other)?;
            Ok(halves(accepted.stream, accepted.valid_for))
        })
    }
}

/// Splits the stream. Without a peer certificate, which the handshake rules out, the reader expires at once.
fn halves(stream: impl AsyncRead + AsyncWrite + Send + 'static, valid_for: Option<Duration>) -> SecureStream {
    let (reader, writer) = split(stream);
    let reader = Expiring { reader, end: Box::pin(sleep(valid_for.unwrap_or_default())) };
    // `proven` would be the node id in the certificate.
    SecureStream { reader: Box::new(reader), writer: Box::new(writer), proven: None }
}

/// A reader that fails when the peer's certificate expires. Both sides read continuously, so this closes the connection.
struct Expiring<R> {
    reader: R,
    end: Pin<Box<Sleep>>,
}

impl<R: AsyncRead + Unpin> AsyncRead for Expiring<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.end.as_mut().poll(context).is_ready() {
            return Poll::Ready(Err(io::Error::other("the peer's certificate has expired")));
        }
        Pin::new(&mut self.reader).poll_read(context, buffer)
    }
}

#[cfg(test)]
mod tests;
