//! TLS metrics: certificate expiry, reloads and failed handshakes.

use std::sync::atomic::AtomicU64;

use leasehold_identity::FailureCause;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{ReloadLabels, ReloadResult};

/// The TLS metric series. The expiry series exist only with certificates. Clones share their counters.
#[derive(Clone, Debug)]
pub struct CertificateMeters {
    expiry: Family<Labels, Gauge<u64, AtomicU64>>,
    /// The labels of a certificate and of its CA.
    labels: [&'static str; 2],
    accepted: Counter,
    refused: Counter,
    handshake_failures: Family<FailureLabels, Counter>,
}

/// Which certificate a series is about. For the process's own, this is the `certificate` label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelValue)]
#[expect(
    non_camel_case_types,
    reason = "the derive writes variants as they are spelled, and these are label values"
)]
pub enum Certificate {
    /// The process's own certificate.
    own,
    /// The CA certificate. Of several, including intermediates, the one that expires first.
    ca,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    certificate: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FailureLabels {
    reason: &'static str,
}

impl CertificateMeters {
    /// Adds the metrics to `registry`.
    pub fn register(registry: &mut Registry) -> Self {
        let expiry = Family::<Labels, Gauge<u64, AtomicU64>>::default();
        let help = "Expiry time of a certificate in use, in seconds since the Unix epoch";
        registry.register("leasehold_certificate_expiry_timestamp_seconds", help, expiry.clone());
        let reloads = Family::<ReloadLabels, Counter>::default();
        registry.register("leasehold_certificate_reloads", "Certificate reloads", reloads.clone());
        let handshake_failures = Family::<FailureLabels, Counter>::default();
        // Series start at 0, so that `increase()` sees the first failure.
        for cause in FailureCause::ALL {
            drop(handshake_failures.get_or_create(&FailureLabels { reason: cause.name() }));
        }
        let help = "Incoming TLS handshakes that failed";
        registry.register("leasehold_tls_handshake_failures", help, handshake_failures.clone());
        Self {
            expiry,
            labels: ["own", "ca"],
            handshake_failures,
            accepted: reloads.get_or_create_owned(&ReloadLabels { result: ReloadResult::accepted }),
            refused: reloads.get_or_create_owned(&ReloadLabels { result: ReloadResult::refused }),
        }
    }

    /// The meters of a listener with a certificate of its own.
    pub(crate) fn of_listener(self) -> Self {
        Self { labels: ["listener", "listener_ca"], ..self }
    }

    /// Sets a certificate's expiry, in Unix seconds.
    pub fn set_expiry(&self, certificate: Certificate, not_after: u64) {
        self.expiry.get_or_create(&self.labels_of(certificate)).set(not_after);
    }

    pub(crate) fn remove_expiry(&self, certificate: Certificate) {
        self.expiry.remove(&self.labels_of(certificate));
    }

    fn labels_of(&self, certificate: Certificate) -> Labels {
        let [own, ca] = self.labels;
        Labels { certificate: if certificate == Certificate::own { own } else { ca } }
    }

    /// The former name of [`Self::set_expiry`].
    #[deprecated(note = "use `set_expiry`")]
    pub fn ends(&self, certificate: Certificate, not_after: u64) {
        self.set_expiry(certificate, not_after);
    }

    /// Counts a certificate reload.
    pub fn reloaded(&self, accepted: bool) {
        if accepted { &self.accepted } else { &self.refused }.inc();
    }

    pub(crate) fn handshake_failed(&self, cause: FailureCause) {
        self.handshake_failures.get_or_create(&FailureLabels { reason: cause.name() }).inc();
    }

    /// Rejected reloads since startup.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.refused.get()
    }
}
