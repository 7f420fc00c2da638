//! Polls the certificate and API key files, and reloads them when they change.
//!
//! Invariant: a change is used only after two equal reads in a row, so a certificate is not loaded while its key is still
//! being written. Each error is logged once.

mod certificate;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

pub use self::certificate::{CertificateFiles, CertificateWatch, EXPIRY_WARNING_SECONDS};
use super::handshakes::FailureLog;
use super::{OwnCertificate, Security, api_keys};
use crate::metrics::CertificateMeters;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A change is in use after this at the latest, on a machine that isn't overwhelmed.
pub const RELOADED_WITHIN: Duration = Duration::from_secs(4);

/// Returns the Unix time in seconds.
type UnixClock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// The task that reloads certificates and API keys.
pub struct Watch {
    security: Security,
    certificate: Option<CertificateWatch>,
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
        let certificate = own.map(|(tls, credentials)| {
            let (files, pem) =
                (Arc::new(OwnCertificate(tls, credentials)), security.startup_contents.pem.clone());
            CertificateWatch::new(files, pem, meters, unix_clock)
        });
        Self { security, certificate }
    }

    /// Polls until `stop`. Returns at once if no files are configured.
    pub async fn run(mut self, stop: CancellationToken) {
        let certificate = self.certificate.take();
        let certificate = async {
            if let Some(certificate) = certificate {
                certificate.run(stop.clone()).await;
            }
        };
        tokio::join!(certificate, self.watch_api_keys(&stop));
    }

    async fn watch_api_keys(&self, stop: &CancellationToken) {
        let Some(path) = self.security.files.keys.clone() else { return };
        let mut content = Debounced::in_use(self.security.startup_contents.keys.clone());
        let read = move || api_keys(&path).map(|(text, _)| text).map_err(|error| error.to_string());
        poll_files(stop, read, |text| {
            if let Some(changed) = content.poll(text) {
                self.reload_api_keys(changed);
            }
        })
        .await;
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
}

/// Passes what `read` returns to `apply` at each poll, until `stop`. `read` may block.
async fn poll_files<T: Send + 'static>(
    stop: &CancellationToken,
    read: impl Fn() -> T + Clone + Send + 'static,
    mut apply: impl FnMut(T),
) {
    let mut tick = interval(POLL_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while stop.run_until_cancelled(tick.tick()).await.is_some() {
        // The runtime is shutting down.
        let Ok(content) = tokio::task::spawn_blocking(read.clone()).await else { return };
        apply(content);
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
