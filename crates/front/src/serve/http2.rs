//! Sits between a connection and h2, for two things that h2 has no hook for: repairing the pseudo-headers that it would reject, and
//! reporting the errors that it sends.
//!
//! Invariant: only header blocks change, and at most one incomplete block is held back. h2 still validates everything.

pub(super) mod errors;
mod header_frames;
mod pseudo_headers;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use self::errors::ErrorCodeScanner;
use self::header_frames::{HEADERS, Inspected};
use super::connection::PREFACE;

const FRAME_HEADER_BYTES: usize = 9;

/// The header of a frame (RFC 9113, section 4.1).
struct Frame {
    payload_bytes: usize,
    kind: u8,
    flags: u8,
    stream: [u8; 4],
}

impl Frame {
    fn parse(bytes: &[u8]) -> Option<Self> {
        let &[high, middle, low, kind, flags, stream @ ..] = bytes.first_chunk::<FRAME_HEADER_BYTES>()?;
        Some(Self {
            payload_bytes: usize::from(high) << 16 | usize::from(middle) << 8 | usize::from(low),
            kind,
            flags,
            stream,
        })
    }
}

/// A connection wrapper that repairs incoming header blocks and inspects outgoing frames for
/// errors.
pub(super) struct Http2Stream<S> {
    stream: S,
    peer: SocketAddr,
    /// Incoming bytes until the next frame begins.
    skip_bytes: usize,
    /// The start of an incomplete frame header or header block.
    held: BytesMut,
    /// The bytes before `held` that h2 has not read yet.
    scanned: BytesMut,
    sent: ErrorCodeScanner,
}

impl<S> Http2Stream<S> {
    pub(super) fn new(stream: S, peer: SocketAddr) -> Self {
        Self {
            stream,
            peer,
            skip_bytes: PREFACE.len(),
            held: BytesMut::new(),
            scanned: BytesMut::new(),
            sent: ErrorCodeScanner::default(),
        }
    }

    /// Moves what is complete from `held` to `scanned`, with its repairs.
    fn scan_held(&mut self) {
        let mut rest = &self.held[..];
        loop {
            let (passed, next) = scan(rest, &mut self.skip_bytes);
            self.scanned.extend_from_slice(&rest[..passed]);
            rest = &rest[passed..];
            let Inspected::Repaired { bytes, frames } = next else { break };
            self.scanned.extend_from_slice(&frames);
            rest = &rest[bytes..];
        }
        self.held.advance(self.held.len() - rest.len());
    }
}

/// Returns how many of the `bytes` can be passed on as they are, and what follows those.
fn scan(bytes: &[u8], skip_bytes: &mut usize) -> (usize, Inspected) {
    let mut at = 0;
    loop {
        let skipped = (*skip_bytes).min(bytes.len() - at);
        at += skipped;
        *skip_bytes -= skipped;
        let Some(frame) = Frame::parse(&bytes[at..]) else { return (at, Inspected::Incomplete) };
        if frame.kind == HEADERS {
            match header_frames::inspect(&bytes[at..], &frame) {
                Inspected::Unchanged => {}
                next @ (Inspected::Incomplete | Inspected::Repaired { .. }) => return (at, next),
            }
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
        while this.scanned.is_empty() {
            ready!(Pin::new(&mut this.stream).poll_read(cx, buffer))?;
            let read = &buffer.filled()[start..];
            if read.is_empty() {
                return Poll::Ready(Ok(()));
            }
            let passed = if this.held.is_empty() { scan(read, &mut this.skip_bytes).0 } else { 0 };
            this.held.extend_from_slice(&read[passed..]);
            buffer.set_filled(start + passed);
            this.scan_held();
            if passed > 0 {
                break;
            }
        }
        let passed = this.scanned.len().min(buffer.remaining());
        buffer.put_slice(&this.scanned[..passed]);
        this.scanned.advance(passed);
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
