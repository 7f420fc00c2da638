//! Polls the certificate and API key files, and reloads them when they change.
//!
//! Invariant: a change is used only after two equal reads in a row, so a certificate is not loaded while its key is still
//! being written. Each error is logged once.

use std::sync::Arc;
use std::time::Duration;

use leasehold_identity::Pem;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use super::handshakes::FailureLog;
use super::{OwnCertificate, Security, api_keys};
use crate::metrics::{Certificate, CertificateMeters};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A change is in use after this at the latest, on a machine that isn't overwhelmed.
pub const RELOADED_WITHIN: Duration = Duration::from_secs(4);

/// From this long before a certificate expires, a warning is logged at startup and daily.
const WARN_BEFORE_SECONDS: u64 = 14 * DAY_SECONDS;
const DAY_SECONDS: u64 = 86_400;

/// Returns the Unix time in seconds.
type UnixClock = Arc<dyn Fn() -> u64 + Send + Sync>;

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

/// The task that reloads certificates and API keys.
pub struct Watch {
    security: Security,
    certificate: Option<Arc<dyn CertificateFiles>>,
    meters: CertificateMeters,
    unix_clock: UnixClock,
    certificates: Debounced<Pem>,
    keys: Debounced<String>,
    /// Whether the last new certificate was rejected. It is retried at each poll, because it may not be valid yet.
    refused: bool,
    warned_at: Option<u64>,
}

/// A file's content when it was last accepted or rejected, and at the previous poll.
struct Debounced<T> {
    handled: Option<Result<T, String>>,
    previous: Option<Result<T, String>>,
}

impl<T: PartialEq + Clone> Debounced<T> {
    fn in_use(startup_contents: Option<T>) -> Self {
        Self { handled: startup_contents.map(Ok), previous: None }
    }

    /// Returns the content if it is new, and equal to that of the previous poll.
    fn poll(&mut self, now: Result<T, String>) -> Option<Result<T, String>> {
        let is_stable = self.previous.as_ref() == Some(&now);
        let changed = self.handled.as_ref() != Some(&now);
        self.previous = Some(now.clone());
        if !(is_stable && changed) {
            return None;
        }
        self.handled = Some(now.clone());
        Some(now)
    }
}

impl std::fmt::Debug for Watch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watch").field("security", &self.security).finish_non_exhaustive()
    }
}

impl Watch {
    /// Watches what was just loaded, and starts to count and log its failed handshakes.
    #[must_use]
    pub fn new(security: Security, meters: CertificateMeters, unix_clock: UnixClock) -> Self {
        if let Some(credentials) = &security.credentials {
            let (log, unix_clock) = (FailureLog::new(meters.clone()), Arc::clone(&unix_clock));
            credentials.on_failed_handshake(move |failure| log.record(failure, unix_clock()));
        }
        let own = security.files.tls.clone().zip(security.credentials.clone());
        let watch = Self {
            certificate: own.map(|(tls, credentials)| Arc::new(OwnCertificate(tls, credentials)) as _),
            certificates: Debounced::in_use(security.startup_contents.pem.clone()),
            keys: Debounced::in_use(security.startup_contents.keys.clone()),
            security,
            meters,
            unix_clock,
            refused: false,
            warned_at: None,
        };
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
        let watch = Self {
            certificate: Some(certificate),
            certificates: Debounced::in_use(Some(pem)),
            ..Self::new(Security::default(), meters.of_listener(), unix_clock)
        };
        watch.export_expiry();
        watch
    }

    /// Polls until `stop`. Returns at once if no files are configured.
    pub async fn run(mut self, stop: CancellationToken) {
        let (certificate, keys) = (self.certificate.clone(), self.security.files.keys.clone());
        if certificate.is_none() && keys.is_none() {
            return;
        }
        let mut tick = interval(POLL_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while stop.run_until_cancelled(tick.tick()).await.is_some() {
            let (certificate, keys) = (certificate.clone(), keys.clone());
            let poll = move || {
                let pem = certificate.map(|certificate| certificate.read());
                let keys =
                    keys.map(|path| api_keys(&path).map(|(text, _)| text).map_err(|error| error.to_string()));
                (pem, keys)
            };
            // The runtime is shutting down.
            let Ok((pem, keys)) = tokio::task::spawn_blocking(poll).await else { return };
            if let Some(pem) = pem {
                self.reload_certificates(pem);
            }
            if let Some(changed) = keys.and_then(|keys| self.keys.poll(keys)) {
                self.reload_api_keys(changed);
            }
            self.warn_of_expiry();
        }
    }

    fn reload_certificates(&mut self, content: Result<Pem, String>) {
        let Some(certificate) = &self.certificate else { return };
        let is_new = self.certificates.poll(content.clone()).is_some();
        let is_retry = self.refused && self.certificates.handled.as_ref() == Some(&content);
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

    fn reload_api_keys(&self, changed: Result<String, String>) {
        let (Some(keys), Some(path)) = (&self.security.keys, &self.security.files.keys) else { return };
        let read =
            changed.and_then(|_| api_keys(path).map(|(_, keys)| keys).map_err(|error| error.to_string()));
        match read {
            Ok(next) => {
                tracing::info!(keys = next.len(), "new API keys are in use");
                keys.store(Arc::new(next));
            }
            Err(reason) => tracing::warn!(reason, "the new API keys are not used; the old ones stay in use"),
        }
    }

    fn export_expiry(&self) {
        let (own, ca) =
            self.certificate.as_ref().map(|certificate| certificate.not_after()).unwrap_or_default();
        for (which, not_after) in [(Certificate::ca, ca), (Certificate::own, own)] {
            match not_after {
                Some(not_after) => self.meters.set_expiry(which, not_after),
                None => self.meters.remove_expiry(which),
            }
        }
    }

    /// Warns once a day until the certificate is replaced, and when it expires.
    fn warn_of_expiry(&mut self) {
        let Some(certificate) = &self.certificate else { return };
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
                left @ 1..=WARN_BEFORE_SECONDS => {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_needs_two_equal_reads_and_an_error_is_reported_once() {
        let mut content = Debounced { handled: Some(Ok("a")), previous: None };
        let mut poll = |now: Result<&'static str, &str>| content.poll(now.map_err(str::to_owned)).is_some();
        assert!(!poll(Ok("a")) && !poll(Ok("a")));
        assert!(!poll(Ok("b")) && poll(Ok("b")) && !poll(Ok("b")));
        assert!(!poll(Err("bad")) && poll(Err("bad")) && !poll(Err("bad")));
        assert!(!poll(Ok("b")) && poll(Ok("b")));
    }
}
