//! Counts and logs failed TLS handshakes. A proxy that cannot connect fails open, so this may be the only sign of it.

use std::collections::BTreeMap;

use leasehold_identity::{FailureCause, HandshakeFailure};
use parking_lot::Mutex;

use crate::metrics::CertificateMeters;

/// Each cause is logged at WARN this often at most, and at DEBUG otherwise: clients must not be able to fill the log.
const WARN_INTERVAL_SECONDS: u64 = 60;

/// Counts and logs a listener's failed handshakes.
pub fn handshake_logger(meters: CertificateMeters) -> impl Fn(&HandshakeFailure<'_>) + Send + Sync {
    let (log, started) = (FailureLog::new(meters), tokio::time::Instant::now());
    move |failure| log.record(failure, started.elapsed().as_secs())
}

pub(super) struct FailureLog {
    meters: CertificateMeters,
    warned_at_seconds: Mutex<BTreeMap<&'static str, u64>>,
}

impl FailureLog {
    pub(super) fn new(meters: CertificateMeters) -> Self {
        Self { meters, warned_at_seconds: Mutex::default() }
    }

    pub(super) fn record(&self, failure: &HandshakeFailure<'_>, now_seconds: u64) {
        self.meters.handshake_failed(failure.cause);
        let (listener, reason, fix) = (failure.listener, failure.cause.name(), failure.cause.fix());
        let peer = failure.peer.map(tracing::field::display);
        let error = failure.error.map(tracing::field::display);
        // Every TCP health check is an incomplete handshake.
        if failure.cause != FailureCause::Incomplete && self.warning_is_due(reason, now_seconds) {
            tracing::warn!(?listener, peer, reason, error, fix, "TLS handshake failed");
        } else {
            tracing::debug!(?listener, peer, reason, error, fix, "TLS handshake failed");
        }
    }

    fn warning_is_due(&self, reason: &'static str, now_seconds: u64) -> bool {
        let mut warned = self.warned_at_seconds.lock();
        let due = warned.get(reason).is_none_or(|at| at.abs_diff(now_seconds) >= WARN_INTERVAL_SECONDS);
        if due {
            warned.insert(reason, now_seconds);
        }
        due
    }
}
