//! TLS handshakes, and the peer identity that they establish.
//!
//! Invariant: peer and admin listeners require mTLS, and both ends of a peer connection are nodes of the same cluster.
//! Client certificates are optional on client listeners. Authorization happens elsewhere.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::{ServerName, UnixTime};
use rustls::{CertificateError, OtherError};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{client, server};

use crate::credentials::{Credentials, NODE_ROLES, SERVER_ROLES};
use crate::failure::PendingHandshake;
use crate::verify::{CertificateInfo, ExpectedPeer, parse_certificate, parse_with_roles};
use crate::{Name, Role};

const PEER_PROTOCOL: &[u8] = b"leasehold-peer";
const HTTP2: &[u8] = b"h2";
const HTTP1: &[u8] = b"http/1.1";

/// The server side of a TLS connection.
pub type ServerStream<S> = server::TlsStream<S>;
/// The client side of a TLS connection.
pub type ClientStream<S> = client::TlsStream<S>;

/// The kind of a listener, which determines its client certificate policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerKind {
    /// Requires a node certificate.
    Peers,
    /// Requires a certificate.
    Operators,
    /// A certificate is optional.
    Clients,
}

/// The kind of server that a client expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Callee {
    /// A node's peer listener.
    Peer,
    /// A node's client listener, over HTTP/2.
    Node,
    /// The client or admin listener of a node or sidecar, over HTTP/2.
    Server,
}

impl ListenerKind {
    pub(crate) const fn index(self) -> usize {
        match self {
            Self::Peers => 0,
            Self::Operators => 1,
            Self::Clients => 2,
        }
    }

    pub(crate) fn alpn_protocols(self) -> Vec<Vec<u8>> {
        match self {
            Self::Peers => vec![PEER_PROTOCOL.to_vec()],
            Self::Operators | Self::Clients => vec![HTTP2.to_vec(), HTTP1.to_vec()],
        }
    }
}

impl Callee {
    pub(crate) const fn index(self) -> usize {
        match self {
            Self::Peer => 0,
            Self::Node => 1,
            Self::Server => 2,
        }
    }

    pub(crate) fn alpn_protocols(self) -> Vec<Vec<u8>> {
        match self {
            Self::Peer => vec![PEER_PROTOCOL.to_vec()],
            Self::Node | Self::Server => vec![HTTP2.to_vec()],
        }
    }

    pub(crate) const fn accepted_roles(self) -> (&'static [Role], &'static str) {
        match self {
            Self::Peer | Self::Node => NODE_ROLES,
            Self::Server => SERVER_ROLES,
        }
    }
}

/// The certificate that a client presented.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerCertificate {
    /// No certificate.
    Nothing,
    /// A certificate of this cluster.
    Name(Arc<Name>),
    /// A certificate from a trusted CA that has no role in this cluster, and why.
    Other(Arc<str>),
}

/// A connection that was accepted.
#[derive(Debug)]
pub struct Accepted<S> {
    /// The decrypted stream.
    pub stream: ServerStream<S>,
    /// The certificate that the client presented.
    pub shown: PeerCertificate,
    /// Both sides agreed on HTTP/2.
    pub is_http2: bool,
    /// The time until that certificate expires, if there is one.
    pub valid_for: Option<Duration>,
}

/// Why a handshake failed.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The connection closed, or TLS negotiation or verification failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The peer's identity is not accepted on this listener.
    #[error("{0}")]
    NotMeant(String),
    /// This process has no certificate to serve with.
    #[error("this process has no certificate")]
    NoCertificate,
}

impl Credentials {
    /// Performs the server side of a handshake. The caller must apply a timeout.
    ///
    /// # Errors
    /// [`HandshakeError`]: close it.
    pub async fn accept<S>(&self, listener: ListenerKind, stream: S) -> Result<Accepted<S>, HandshakeError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        self.accept_from(listener, None, stream).await
    }

    /// Like [`Self::accept`], and names `peer` when it reports a failure.
    ///
    /// # Errors
    /// [`HandshakeError`]: close the connection.
    pub async fn accept_from<S>(
        &self,
        listener: ListenerKind,
        peer: Option<SocketAddr>,
        stream: S,
    ) -> Result<Accepted<S>, HandshakeError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        // Reports to the observer if the handshake fails or is dropped.
        let attempt = PendingHandshake { observer: self.observer.get(), listener, peer };
        let result = self.handshake(listener, stream).await;
        attempt.finish(&result);
        result
    }

    async fn handshake<S>(&self, listener: ListenerKind, stream: S) -> Result<Accepted<S>, HandshakeError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let (acceptor, own) = self.acceptor(listener).ok_or(HandshakeError::NoCertificate)?;
        let stream = acceptor.accept(stream).await?;
        let (_, session) = stream.get_ref();
        let certificate = session
            .peer_certificates()
            .and_then(<[_]>::first)
            .and_then(|first| parse_with_roles(first, &self.roles));
        let is_http2 = session.alpn_protocol() == Some(HTTP2);
        let valid_for = certificate.as_ref().map(|info| valid_for(info.not_after));
        let expected = ExpectedPeer {
            roles: NODE_ROLES.0,
            description: NODE_ROLES.1,
            cluster: Some(own.cluster.clone()),
        };
        let shown = match (listener, certificate) {
            (ListenerKind::Peers, Some(CertificateInfo { name, .. })) => {
                let name = name.map_err(|error| HandshakeError::NotMeant(error.to_string()))?;
                expected.check(&name).map_err(|error| HandshakeError::NotMeant(error.to_string()))?;
                PeerCertificate::Name(Arc::new(name))
            }
            (ListenerKind::Operators | ListenerKind::Clients, Some(CertificateInfo { name, .. })) => {
                match name {
                    Ok(name) if name.cluster == own.cluster => PeerCertificate::Name(Arc::new(name)),
                    Ok(name) => PeerCertificate::Other(
                        format!(
                            "your certificate is of cluster {:?}, and this is {:?}",
                            name.cluster, own.cluster
                        )
                        .into(),
                    ),
                    Err(error) => PeerCertificate::Other(format!("your certificate: {error}").into()),
                }
            }
            (ListenerKind::Clients, None) => PeerCertificate::Nothing,
            // The TLS layer has already required a certificate.
            (ListenerKind::Peers | ListenerKind::Operators, None) => {
                return Err(HandshakeError::NotMeant("it presented no certificate".to_owned()));
            }
        };
        Ok(Accepted { stream, shown, is_http2, valid_for })
    }

    /// Opens a connection to a server of the right role and cluster.
    ///
    /// # Errors
    /// If the handshake fails, or the server has an unexpected identity, which the error names.
    pub async fn connect<S>(&self, callee: Callee, stream: S) -> io::Result<ClientStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        // rustls requires a server name, but the verifier ignores it.
        let name = ServerName::try_from("leasehold").map_err(io::Error::other)?;
        self.connector(callee).connect(name, stream).await.map_err(readable)
    }
}

/// The time until the server's certificate expires, if it presented one.
pub fn server_valid_for<S>(stream: &ClientStream<S>) -> Option<Duration> {
    let (_, session) = stream.get_ref();
    let certificate = session.peer_certificates().and_then(<[_]>::first).and_then(parse_certificate);
    certificate.map(|info| valid_for(info.not_after))
}

/// Rewrites certificate errors to explain why the server was rejected.
fn readable(error: io::Error) -> io::Error {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match inner {
        Some(rustls::Error::InvalidCertificate(CertificateError::Other(OtherError(mismatch)))) => {
            io::Error::other(format!("the server was rejected: {mismatch}"))
        }
        Some(rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        )) => io::Error::other(
            "the server was rejected: its certificate is of another CA, or lacks an intermediate",
        ),
        _ => error,
    }
}

pub(crate) fn valid_for(not_after: u64) -> Duration {
    Duration::from_secs(not_after.saturating_sub(UnixTime::now().as_secs()))
}
