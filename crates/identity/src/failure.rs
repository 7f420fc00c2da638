//! Why an incoming TLS handshake failed, for logs and metrics.
//!
//! Invariant: every handshake that begins and does not succeed is reported exactly once, including one that its caller
//! abandons at a timeout.

use std::net::SocketAddr;

use rustls::{CertificateError, Error, PeerIncompatible};

use crate::handshake::{HandshakeError, ListenerKind};

/// The cause of a failed handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FailureCause {
    /// The client does not offer TLS 1.3.
    ProtocolVersion,
    /// The client sent something other than TLS.
    NotTls,
    /// The listener requires a client certificate and got none.
    NoCertificate,
    /// The client's certificate is signed by an untrusted CA.
    UnknownCa,
    /// The client's certificate has expired or is not valid yet.
    Expired,
    /// The client's certificate is invalid, or names the wrong role or cluster.
    BadCertificate,
    /// The client sent an alert, usually because it does not trust the server.
    RejectedByClient,
    /// The connection closed or timed out first. TCP health checks end this way.
    Incomplete,
    /// Any other protocol error.
    Other,
}

/// One failed handshake.
#[derive(Debug)]
#[non_exhaustive]
pub struct HandshakeFailure<'a> {
    /// The listener that accepted the connection.
    pub listener: ListenerKind,
    /// The client's address, if known.
    pub peer: Option<SocketAddr>,
    /// What went wrong.
    pub cause: FailureCause,
    /// The underlying error; `None` when the handshake was abandoned.
    pub error: Option<&'a HandshakeError>,
}

pub(crate) type FailureCallback = Box<dyn Fn(&HandshakeFailure<'_>) + Send + Sync>;

impl FailureCause {
    /// Every cause.
    pub const ALL: &[Self] = &[
        Self::ProtocolVersion,
        Self::NotTls,
        Self::NoCertificate,
        Self::UnknownCa,
        Self::Expired,
        Self::BadCertificate,
        Self::RejectedByClient,
        Self::Incomplete,
        Self::Other,
    ];

    /// The metric label value.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::ProtocolVersion => "protocol_version",
            Self::NotTls => "not_tls",
            Self::NoCertificate => "no_certificate",
            Self::UnknownCa => "unknown_ca",
            Self::Expired => "expired",
            Self::BadCertificate => "bad_certificate",
            Self::RejectedByClient => "rejected_by_client",
            Self::Incomplete => "incomplete",
            Self::Other => "other",
        }
    }

    /// What an operator should do about it.
    #[must_use]
    pub const fn fix(self) -> &'static str {
        match self {
            Self::ProtocolVersion => {
                "enable TLS 1.3 in the client; in Envoy, set tls_maximum_protocol_version: TLSv1_3"
            }
            Self::NotTls => "connect with TLS (https://), or set plaintext: true on this listener",
            Self::NoCertificate => "give the client a certificate: leasehold certs issue",
            Self::UnknownCa => "issue the client's certificate from a CA in tls.ca",
            Self::Expired => "renew the client's certificate, and check both clocks",
            Self::BadCertificate => "check the key usage, role and cluster of the client's certificate",
            Self::RejectedByClient => "check that the client trusts this server's CA and name",
            Self::Incomplete => "check the network and the client's connect timeout",
            Self::Other => "check the client's port, ALPN protocols and cipher suites",
        }
    }

    fn of(error: &HandshakeError) -> Self {
        use CertificateError::{
            BadSignature, Expired, ExpiredContext, NotValidYet, NotValidYetContext, UnknownIssuer,
        };
        let error = match error {
            HandshakeError::Io(error) => error,
            // The listener does not accept the peer's identity.
            HandshakeError::NotMeant(_) => return Self::BadCertificate,
            HandshakeError::NoCertificate => return Self::Other,
        };
        match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
            None => Self::Incomplete,
            Some(Error::PeerIncompatible(
                PeerIncompatible::SupportedVersionsExtensionRequired
                | PeerIncompatible::SignatureAlgorithmsExtensionRequired
                | PeerIncompatible::Tls12NotOffered
                | PeerIncompatible::Tls12NotOfferedOrEnabled,
            )) => Self::ProtocolVersion,
            Some(Error::InvalidMessage(_)) => Self::NotTls,
            Some(Error::NoCertificatesPresented) => Self::NoCertificate,
            // A cluster's old and new CA have the same name, so only the signature tells them apart.
            Some(Error::InvalidCertificate(UnknownIssuer | BadSignature)) => Self::UnknownCa,
            Some(Error::InvalidCertificate(
                Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. },
            )) => Self::Expired,
            Some(Error::InvalidCertificate(_)) => Self::BadCertificate,
            Some(Error::AlertReceived(_)) => Self::RejectedByClient,
            Some(_) => Self::Other,
        }
    }
}

/// A handshake in progress. Dropping it unfinished reports [`FailureCause::Incomplete`].
pub(crate) struct PendingHandshake<'a> {
    pub(crate) observer: Option<&'a FailureCallback>,
    pub(crate) listener: ListenerKind,
    pub(crate) peer: Option<SocketAddr>,
}

impl PendingHandshake<'_> {
    pub(crate) fn finish<T>(mut self, result: &Result<T, HandshakeError>) {
        match result {
            Ok(_) => self.observer = None,
            Err(error) => self.report(Some(error)),
        }
    }

    fn report(&mut self, error: Option<&HandshakeError>) {
        if let Some(observer) = self.observer.take() {
            let cause = error.map_or(FailureCause::Incomplete, FailureCause::of);
            observer(&HandshakeFailure { listener: self.listener, peer: self.peer, cause, error });
        }
    }
}

impl Drop for PendingHandshake<'_> {
    fn drop(&mut self) {
        self.report(None);
    }
}
