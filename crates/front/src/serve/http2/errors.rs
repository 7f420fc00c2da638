//! Counts and logs the RST_STREAM and GOAWAY frames with an error that this process sends.
//!
//! Such a call reaches no handler and its proxy usually fails open, so this may be the only sign of it.

use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{FRAME_HEADER_BYTES, Frame};

const RST_STREAM: u8 = 3;
const GOAWAY: u8 = 7;

/// NO_ERROR, STREAM_CLOSED and CANCEL, which are part of normal operation.
const HARMLESS: [u32; 3] = [0, 5, 8];

/// Error code, metric label and fix. The last row is for all other codes.
const REASONS: [(u32, &str, &str); 5] = [
    (1, "protocol_error", "the request is malformed: LEASEHOLD_LOG=info,h2=debug shows the cause"),
    (7, "refused_stream", "raise intake.streams_per_connection_max, or use more connections"),
    (9, "compression_error", "send fewer headers, or raise intake.header_bytes_max"),
    (
        11,
        "enhance_your_calm",
        "the client cancels too many calls or sends too many headers: check its timeout",
    ),
    (2, "other", "LEASEHOLD_LOG=info,h2=debug shows the cause"),
];

/// Each reason is logged at WARN this often at most, and at DEBUG otherwise: clients must not be able to fill the log.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// For each reason, the count and the time of the last warning.
static COUNTS: Mutex<[(u64, Option<Instant>); REASONS.len()]> = Mutex::new([(0, None); REASONS.len()]);

/// The HTTP/2 streams and connections that this process's listeners have ended with an error, by reason.
pub fn http2_errors() -> impl Iterator<Item = (&'static str, u64)> {
    let counts = *COUNTS.lock();
    REASONS.into_iter().zip(counts).map(|((_, reason, _), (count, _))| (reason, count))
}

pub(super) fn record(code: u32, peer: SocketAddr) {
    if HARMLESS.contains(&code) {
        return;
    }
    let row = REASONS.iter().position(|(known, ..)| *known == code).unwrap_or(REASONS.len() - 1);
    let (_, reason, fix) = REASONS[row];
    if count(row) {
        tracing::warn!(%peer, reason, fix, "HTTP/2 call reset without a decision");
    } else {
        tracing::debug!(%peer, reason, fix, "HTTP/2 call reset without a decision");
    }
}

/// Returns whether a warning is due.
fn count(row: usize) -> bool {
    let (count, warned_at) = &mut COUNTS.lock()[row];
    *count += 1;
    let is_due = warned_at.is_none_or(|at| at.elapsed() >= WARN_INTERVAL);
    if is_due {
        *warned_at = Some(Instant::now());
    }
    is_due
}

/// Follows the frames that one connection sends.
#[derive(Default)]
pub(super) struct ErrorCodeScanner {
    /// The beginning of the current frame, up to the end of its header or of its error code.
    head: Vec<u8>,
    /// Bytes until the next frame begins.
    skip_bytes: usize,
}

impl ErrorCodeScanner {
    /// Calls `on_code` for each error code that ends in `bytes`.
    pub(super) fn scan(&mut self, mut bytes: &[u8], mut on_code: impl FnMut(u32)) {
        while !bytes.is_empty() {
            let skipped = self.skip_bytes.min(bytes.len());
            self.skip_bytes -= skipped;
            let end = bytes.len().min(skipped + self.missing_bytes());
            self.head.extend_from_slice(&bytes[skipped..end]);
            bytes = &bytes[end..];
            if let Some(frame) = Frame::parse(&self.head).filter(|_| self.missing_bytes() == 0) {
                let payload = &self.head[FRAME_HEADER_BYTES..];
                if let Some(code) = payload.last_chunk() {
                    on_code(u32::from_be_bytes(*code));
                }
                self.skip_bytes = frame.payload_bytes.saturating_sub(payload.len());
                self.head.clear();
            }
        }
    }

    fn missing_bytes(&self) -> usize {
        let code_end = match Frame::parse(&self.head).map(|frame| frame.kind) {
            Some(RST_STREAM) => 4,
            Some(GOAWAY) => 8,
            _ => 0,
        };
        FRAME_HEADER_BYTES + code_end - self.head.len()
    }
}
