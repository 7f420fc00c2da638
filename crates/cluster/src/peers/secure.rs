//! TLS between nodes: each shows a node's certificate of the cluster, and takes nothing else.
//!
//! Invariant: a connection ends with the certificate of either side. It is made anew, with what both have by then.

use std::future::Future as _;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use leasehold_consensus::transport::{Plain, Secure, SecureStream, Wrapped};
use leasehold_identity::{Callee, Credentials, Door, server_valid_for};
use leasehold_model::NodeId;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, split};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};

/// What peers' connections are wrapped in.
pub(crate) fn secure(credentials: Option<Credentials>) -> Arc<dyn Secure> {
    match credentials {
        Some(credentials) => Arc::new(Tls(credentials)),
        None => Arc::new(Plain),
    }
}

/// Which node of its cluster a certificate's holder is, it doesn't say: a hello does, and every node is trusted to say so.
#[derive(Clone, Debug)]
struct Tls(Credentials);

impl Secure for Tls {
    fn connect(&self, stream: TcpStream, _to: Option<NodeId>) -> Wrapped<'_> {
        Box::pin(async move {
            let stream = self.0.connect(Callee::Peer, stream).await?;
            let valid_for = server_valid_for(&stream);
            Ok(halves(stream, valid_for))
        })
    }

    fn accept(&self, stream: TcpStream) -> Wrapped<'_> {
        Box::pin(async move {
            let peer = stream.peer_addr().ok();
            let accepted = self.0.accept_from(Door::Peers, peer, stream).await.map_err(io::Error::other)?;
            Ok(halves(accepted.stream, accepted.valid_for))
        })
    }
}

/// Of a peer that showed nothing, which no handshake lets through, nothing is read.
fn halves(stream: impl AsyncRead + AsyncWrite + Send + 'static, valid_for: Option<Duration>) -> SecureStream {
    let (reader, writer) = split(stream);
    let reader = Expiring { reader, end: Box::pin(sleep(valid_for.unwrap_or_default())) };
    SecureStream { reader: Box::new(reader), writer: Box::new(writer), proven: None }
}

/// What a peer sends while its certificate holds. Both sides of a connection read all the time, and end it when they can't.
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
            return Poll::Ready(Err(io::Error::other("the peer's certificate has ended")));
        }
        Pin::new(&mut self.reader).poll_read(context, buffer)
    }
}

#[cfg(test)]
mod tests;
