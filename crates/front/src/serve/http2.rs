//! Sits between a connection and h2, for two things that h2 has no hook for: accepting any `:authority`, and reporting the
//! errors that it sends.
//!
//! Invariant: no byte is added or removed, and at most one incomplete frame is held back. h2 still validates everything.

mod authority;
pub(super) mod errors;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use self::errors::ErrorCodeScanner;
use super::connection::PREFACE;

const FRAME_HEADER_BYTES: usize = 9;
/// The largest payload that the server accepts. A larger frame is passed on at once, for h2 to reject.
const PAYLOAD_BYTES_MAX: usize = 16_384;
const HEADERS: u8 = 1;

/// The header of a frame (RFC 9113, section 4.1).
struct Frame {
    payload_bytes: usize,
    kind: u8,
    flags: u8,
}

impl Frame {
    fn parse(bytes: &[u8]) -> Option<Self> {
        let &[high, middle, low, kind, flags, ..] = bytes.first_chunk::<FRAME_HEADER_BYTES>()?;
        Some(Self {
            payload_bytes: usize::from(high) << 16 | usize::from(middle) << 8 | usize::from(low),
            kind,
            flags,
        })
    }
}

/// A connection wrapper that repairs incoming HEADERS frames and inspects outgoing frames for
/// errors.
pub(super) struct Http2Stream<S> {
    stream: S,
    peer: SocketAddr,
    /// Incoming bytes until the next frame begins.
    skip_bytes: usize,
    /// Bytes that h2 has not read yet. It may read the first `scanned_bytes` of them.
    held: Vec<u8>,
    scanned_bytes: usize,
    sent: ErrorCodeScanner,
}

impl<S> Http2Stream<S> {
    pub(super) fn new(stream: S, peer: SocketAddr) -> Self {
        Self {
            stream,
            peer,
            skip_bytes: PREFACE.len(),
            held: Vec::new(),
            scanned_bytes: 0,
            sent: ErrorCodeScanner::default(),
        }
    }
}

/// Repairs the complete HEADERS frames in `bytes`, by overwriting an `:authority` that h2 would reject.
/// Returns how many bytes can be passed on.
fn scan(bytes: &mut [u8], skip_bytes: &mut usize) -> usize {
    let mut at = 0;
    loop {
        let skipped = (*skip_bytes).min(bytes.len() - at);
        at += skipped;
        *skip_bytes -= skipped;
        let Some(frame) = Frame::parse(&bytes[at..]) else { return at };
        if frame.kind == HEADERS && frame.payload_bytes <= PAYLOAD_BYTES_MAX {
            let Some(payload) = bytes[at + FRAME_HEADER_BYTES..].get_mut(..frame.payload_bytes) else {
                return at;
            };
            authority::repair(payload, frame.flags);
        }
        *skip_bytes = FRAME_HEADER_BYTES + frame.payload_bytes;
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Http2Stream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (this, start) = (self.get_mut(), buffer.filled().len());
        while this.scanned_bytes == 0 {
            ready!(Pin::new(&mut this.stream).poll_read(cx, buffer))?;
            let read = &mut buffer.filled_mut()[start..];
            if read.is_empty() {
                return Poll::Ready(Ok(()));
            }
            let passed = if this.held.is_empty() { scan(read, &mut this.skip_bytes) } else { 0 };
            this.held.extend_from_slice(&read[passed..]);
            buffer.set_filled(start + passed);
            if passed > 0 {
                return Poll::Ready(Ok(()));
            }
            this.scanned_bytes = scan(&mut this.held, &mut this.skip_bytes);
        }
        let passed = this.scanned_bytes.min(buffer.remaining());
        buffer.put_slice(this.held.drain(..passed).as_slice());
        this.scanned_bytes -= passed;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Http2Stream<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = ready!(Pin::new(&mut this.stream).poll_write(cx, bytes))?;
        this.sent.scan(&bytes[..written], |code| errors::record(code, this.peer));
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = ready!(Pin::new(&mut this.stream).poll_write_vectored(cx, slices))?;
        let mut left = written;
        for slice in slices {
            let bytes = &slice[..left.min(slice.len())];
            this.sent.scan(bytes, |code| errors::record(code, this.peer));
            left -= bytes.len();
        }
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
