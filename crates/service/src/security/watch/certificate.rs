//! Reloads one certificate, exports its expiry, and warns of it.

use std::sync::Arc;

pub use leasehold_identity::EXPIRY_WARNING_SECONDS;
use leasehold_identity::Pem;
use tokio_util::sync::CancellationToken;

use super::{Debounced, UnixClock, poll_files};
use crate::metrics::{Certificate, CertificateMeters};

const DAY_SECONDS: u64 = 86_400;

/// A certificate in use, and the files that it is reloaded from. Errors name the file.
pub trait CertificateFiles: Send + Sync {
    /// Blocks on the disk.
    ///
    /// # Errors
    /// A file cannot be read.
    fn read(&self) -> Result<Pem, String>;

    /// Uses `pem` for new connections. Times are in seconds since the Unix epoch.
    ///
    /// # Errors
    /// It cannot be used at `now`, and nothing has changed.
    fn replace(&self, pem: &Pem, now: u64) -> Result<(), String>;

    /// What the log calls it.
    fn name(&self) -> String;

    /// When it expires, and when the first of its CAs does.
    fn not_after(&self) -> (Option<u64>, Option<u64>);
}

/// The task that reloads a certificate.
pub struct CertificateWatch {
    certificate: Arc<dyn CertificateFiles>,
    meters: CertificateMeters,
    unix_clock: UnixClock,
    content: Debounced<Pem>,
    /// Whether the last new certificate was rejected. It is retried at each poll, because it may not be valid yet.
    refused: bool,
    warned_at: Option<u64>,
}

impl std::fmt::Debug for CertificateWatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CertificateWatch").finish_non_exhaustive()
    }
}

impl CertificateWatch {
    pub(super) fn new(
        certificate: Arc<dyn CertificateFiles>,
        loaded_from: Option<Pem>,
        meters: CertificateMeters,
        unix_clock: UnixClock,
    ) -> Self {
        let content = Debounced::in_use(loaded_from);
        let watch = Self { certificate, meters, unix_clock, content, refused: false, warned_at: None };
        watch.export_expiry();
        watch
    }

    /// Watches the certificate of a listener that has its own, which was just loaded from `pem`.
    #[must_use]
    pub fn of_listener(
        certificate: Arc<dyn CertificateFiles>,
        pem: Pem,
        meters: CertificateMeters,
        unix_clock: UnixClock,
    ) -> Self {
        Self::new(certificate, Some(pem), meters.of_listener(), unix_clock)
    }

    /// Polls until `stop`.
    pub async fn run(mut self, stop: CancellationToken) {
        let certificate = Arc::clone(&self.certificate);
        let apply = |content| {
            self.reload(content);
            self.warn_of_expiry();
        };
        poll_files(&stop, move || certificate.read(), apply).await;
    }

    fn reload(&mut self, content: Result<Pem, String>) {
        let certificate = &self.certificate;
        let is_new = self.content.poll(content.clone()).is_some();
        let is_retry = self.refused && self.content.handled.as_ref() == Some(&content);
        if !is_new && !is_retry {
            return;
        }
        let replaced = content.and_then(|pem| certificate.replace(&pem, (self.unix_clock)()));
        self.refused = replaced.is_err();
        if self.refused && !is_new {
            return;
        }
        self.meters.reloaded(replaced.is_ok());
        match replaced {
            Ok(()) => {
                let (name, (not_after, _)) = (certificate.name(), certificate.not_after());
                tracing::info!(name, not_after, "a new certificate is in use");
                self.warned_at = None;
                self.export_expiry();
            }
            Err(reason) => {
                tracing::warn!(reason, "the new certificate is not used; the old one stays in use")
            }
        }
    }

    fn export_expiry(&self) {
        let (own, ca) = self.certificate.not_after();
        for (which, not_after) in [(Certificate::ca, ca), (Certificate::own, own)] {
            match not_after {
                Some(not_after) => self.meters.set_expiry(which, not_after),
                None => self.meters.remove_expiry(which),
            }
        }
    }

    /// Warns once a day until the certificate is replaced, and when it expires.
    fn warn_of_expiry(&mut self) {
        let certificate = &self.certificate;
        let (now, (own, ca)) = ((self.unix_clock)(), certificate.not_after());
        let (own, ca) = (own.unwrap_or(u64::MAX), ca.unwrap_or(u64::MAX));
        let is_due = self.warned_at.is_none_or(|at| {
            now.saturating_sub(at) >= DAY_SECONDS
                || [own, ca].into_iter().any(|expiry| at < expiry && expiry <= now)
        });
        if !is_due {
            return;
        }
        // rustls checks the expiry of an intermediate CA but not of a root. Other TLS libraries check both.
        for (which, expiry, effect) in [
            ("the certificate", own, "is no longer accepted"),
            ("the CA's certificate", ca, "may be rejected"),
        ] {
            match expiry.saturating_sub(now) {
                0 => tracing::warn!(
                    which,
                    name = certificate.name(),
                    "has expired and {effect}; issue another"
                ),
                left @ 1..=EXPIRY_WARNING_SECONDS => {
                    tracing::warn!(
                        which,
                        name = certificate.name(),
                        days = left / DAY_SECONDS,
                        "expires soon; issue another"
                    );
                }
                _ => continue,
            }
            self.warned_at = Some(now);
        }
    }
}
