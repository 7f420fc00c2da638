//! Sits between a connection and hyper, to [repair](super::target) the target of an HTTP/1 request.
//!
//! Invariant: only bytes that arrive while no request is in flight are changed, so never a body that a handler reads. A request
//! line that is pipelined, or split over reads, is left for hyper to answer with 400.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::activity::Activity;
use super::target;

pub(super) struct Http1Stream<'a, S> {
    pub(super) stream: S,
    pub(super) activity: &'a Activity,
}

fn repair_request_line(bytes: &mut [u8]) {
    let mut words = bytes.splitn_mut(3, |byte| matches!(byte, b' ' | b'\r' | b'\n'));
    if let (Some(_method), Some(target), Some(version)) = (words.next(), words.next(), words.next())
        && version.starts_with(b"HTTP/1.")
        && target::needs_repair(target)
    {
        target::repair(target);
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Http1Stream<'_, S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        if !self.activity.is_busy() {
            repair_request_line(&mut buffer.filled_mut()[start..]);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Http1Stream<'_, S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
