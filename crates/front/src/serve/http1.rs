//! Sits between a connection and hyper, to [repair](super::target) the target of an HTTP/1 request.
//!
//! Invariant: only bytes that arrive while no request is in flight are held or changed, so never a body that a handler reads. A
//! request that is pipelined, or split before the end of the route's prefix, is left for hyper to answer with 400.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use http::Method;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::activity::Activity;
use super::target;

/// A longer target is one that hyper rejects in any case.
const HELD_BYTES_MAX: usize = 64 * 1024;

pub(super) struct Http1Stream<'a, S> {
    stream: S,
    activity: &'a Activity,
    /// The start of a request whose target has not ended yet.
    held: BytesMut,
    /// Such a start once it has, as far as hyper has not read it.
    repaired: BytesMut,
}

impl<'a, S> Http1Stream<'a, S> {
    pub(super) fn new(stream: S, activity: &'a Activity) -> Self {
        Self { stream, activity, held: BytesMut::new(), repaired: BytesMut::new() }
    }
}

fn ends_word(byte: &u8) -> bool {
    matches!(byte, b' ' | b'\r' | b'\n')
}

/// Returns `false` if `bytes` end within a target that may need a repair.
fn repair_request_line(bytes: &mut [u8]) -> bool {
    let mut words = bytes.splitn_mut(3, ends_word);
    let (Some(method), Some(target)) = (words.next(), words.next()) else { return true };
    // A read can also start within the headers.
    if !target.starts_with(target::PREFIX) || Method::from_bytes(method).is_err() {
        return true;
    }
    let has_ended = words.next().is_some();
    if has_ended && target::needs_repair(target) {
        target::repair(target);
    }
    has_ended
}

impl<S: AsyncRead + Unpin> AsyncRead for Http1Stream<'_, S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (this, start) = (self.get_mut(), buffer.filled().len());
        while this.repaired.is_empty() {
            ready!(Pin::new(&mut this.stream).poll_read(cx, buffer))?;
            let read = &mut buffer.filled_mut()[start..];
            if read.is_empty()
                || (this.held.is_empty() && (this.activity.is_busy() || repair_request_line(read)))
            {
                return Poll::Ready(Ok(()));
            }
            let has_ended = !this.held.is_empty() && read.iter().any(ends_word);
            this.held.extend_from_slice(read);
            buffer.set_filled(start);
            if has_ended || this.held.len() > HELD_BYTES_MAX {
                this.repaired = std::mem::take(&mut this.held);
                repair_request_line(&mut this.repaired);
            }
        }
        let passed = this.repaired.len().min(buffer.remaining());
        buffer.put_slice(&this.repaired.split_to(passed));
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
