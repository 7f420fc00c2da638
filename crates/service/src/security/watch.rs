//! Looks at the files again and again, and puts in use what changed.
//!
//! Invariant: what a file held at two looks in a row counts, so that a certificate is not taken without its key while both
//! are being written. Each mistake is told once.

use std::sync::Arc;
use std::time::Duration;

use leasehold_identity::Pem;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use super::handshakes::FailureLog;
use super::{Files, Security, api_keys, read_pem};
use crate::metrics::{Certificate, CertificateMeters};

/// Between two looks.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// A change is in use after this at the latest, on a machine that isn't overwhelmed.
pub const RELOADED_WITHIN: Duration = Duration::from_secs(4);

/// So long before its end a certificate is warned of, at each start and each day.
const WARN_BEFORE_SECONDS: u64 = 14 * DAY_SECONDS;
const DAY_SECONDS: u64 = 86_400;

/// The seconds of the wall clock.
type Epoch = Arc<dyn Fn() -> u64 + Send + Sync>;

/// See the module.
pub struct Watch {
    security: Security,
    meters: CertificateMeters,
    epoch: Epoch,
    certificates: Seen<Pem>,
    keys: Seen<String>,
    /// Whether the certificate that was judged last isn't in use. It is tried at every look: its time may not have come yet.
    refused: bool,
    warned_at: Option<u64>,
}

/// What a file held: when it was last put in use or refused, and at the last look.
struct Seen<T> {
    judged: Option<Result<T, String>>,
    before: Option<Result<T, String>>,
}

impl<T: PartialEq + Clone> Seen<T> {
    fn in_use(first: Option<T>) -> Self {
        Self { judged: first.map(Ok), before: None }
    }

    /// What is to be judged now, if anything: it changed, and is as it was at the look before.
    fn look(&mut self, now: Result<T, String>) -> Option<Result<T, String>> {
        let settled = self.before.as_ref() == Some(&now);
        let news = self.judged.as_ref() != Some(&now);
        self.before = Some(now.clone());
        if !(settled && news) {
            return None;
        }
        self.judged = Some(now.clone());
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
    pub fn new(security: Security, meters: CertificateMeters, epoch: Epoch) -> Self {
        if let Some(credentials) = &security.credentials {
            let (log, epoch) = (FailureLog::new(meters.clone()), Arc::clone(&epoch));
            credentials.on_failed_handshake(move |failure| log.record(failure, epoch()));
        }
        let watch = Self {
            certificates: Seen::in_use(security.first.pem.clone()),
            keys: Seen::in_use(security.first.keys.clone()),
            security,
            meters,
            epoch,
            refused: false,
            warned_at: None,
        };
        watch.show();
        watch
    }

    /// Looks until `stop`. Ends at once where there is nothing to look at.
    pub async fn run(mut self, stop: CancellationToken) {
        let Files { tls, keys } = self.security.files.clone();
        if tls.is_none() && keys.is_none() {
            return;
        }
        let mut tick = interval(LOOK_EVERY);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while stop.run_until_cancelled(tick.tick()).await.is_some() {
            let (tls, keys) = (tls.clone(), keys.clone());
            let look = move || {
                let pem = tls.map(|tls| read_pem(&tls).map_err(|error| error.to_string()));
                let keys =
                    keys.map(|path| api_keys(&path).map(|(text, _)| text).map_err(|error| error.to_string()));
                (pem, keys)
            };
            // The runtime ends.
            let Ok((pem, keys)) = tokio::task::spawn_blocking(look).await else { return };
            if let Some(pem) = pem {
                self.certificates(pem);
            }
            if let Some(news) = keys.and_then(|keys| self.keys.look(keys)) {
                self.api_keys(news);
            }
            self.warn_of_end();
        }
    }

    fn certificates(&mut self, seen: Result<Pem, String>) {
        let Some(credentials) = &self.security.credentials else { return };
        let is_news = self.certificates.look(seen.clone()).is_some();
        let again = self.refused && self.certificates.judged.as_ref() == Some(&seen);
        if !is_news && !again {
            return;
        }
        let replaced = seen.and_then(|pem| {
            credentials.replace(&pem, (self.epoch)()).map_err(|error| {
                let files = self.security.files.tls.as_ref().map(|tls| tls.part(error.part));
                let (field, path) =
                    files.map_or(("tls", String::new()), |(field, path)| (field, path.display().to_string()));
                format!("{field} {path}: {error}")
            })
        });
        self.refused = replaced.is_err();
        if self.refused && !is_news {
            return;
        }
        self.meters.reloaded(replaced.is_ok());
        match replaced {
            Ok(()) => {
                let name = credentials.name().map(|name| name.to_string()).unwrap_or_default();
                tracing::info!(name, not_after = credentials.not_after(), "a new certificate is in use");
                self.warned_at = None;
                self.show();
            }
            Err(reason) => {
                tracing::warn!(reason, "the new certificate is not used; the old one stays in use")
            }
        }
    }

    fn api_keys(&self, news: Result<String, String>) {
        let (Some(keys), Some(path)) = (&self.security.keys, &self.security.files.keys) else { return };
        let read = news.and_then(|_| api_keys(path).map(|(_, keys)| keys).map_err(|error| error.to_string()));
        match read {
            Ok(next) => {
                tracing::info!(keys = next.len(), "new API keys are in use");
                keys.store(Arc::new(next));
            }
            Err(reason) => tracing::warn!(reason, "the new API keys are not used; the old ones stay in use"),
        }
    }

    fn show(&self) {
        if let Some(credentials) = &self.security.credentials {
            self.meters.ends(Certificate::ca, credentials.ca_not_after());
            if let Some(not_after) = credentials.not_after() {
                self.meters.ends(Certificate::own, not_after);
            }
        }
    }

    /// Once a day, as long as nobody does anything about it.
    fn warn_of_end(&mut self) {
        let Some(credentials) = &self.security.credentials else { return };
        let now = (self.epoch)();
        let (own, ca) = (credentials.not_after().unwrap_or(u64::MAX), credentials.ca_not_after());
        let left = own.min(ca).saturating_sub(now);
        let warned = self.warned_at.is_some_and(|at| now.saturating_sub(at) < DAY_SECONDS);
        if left > WARN_BEFORE_SECONDS || warned {
            return;
        }
        self.warned_at = Some(now);
        let which = if ca < own { "the CA's certificate" } else { "the certificate" };
        if left == 0 {
            tracing::warn!(which, "has expired and is no longer accepted; issue another");
        } else {
            tracing::warn!(which, days = left / DAY_SECONDS, "ends soon; issue another");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_counts_when_it_is_seen_twice_and_a_mistake_is_told_once() {
        let mut seen = Seen { judged: Some(Ok("a")), before: None };
        let mut look = |now: Result<&'static str, &str>| seen.look(now.map_err(str::to_owned)).is_some();
        assert!(!look(Ok("a")) && !look(Ok("a")));
        assert!(!look(Ok("b")) && look(Ok("b")) && !look(Ok("b")));
        assert!(!look(Err("bad")) && look(Err("bad")) && !look(Err("bad")));
        assert!(!look(Ok("b")) && look(Ok("b")));
    }
}
