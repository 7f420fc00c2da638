//! Both ends of a connection's beginning: the handshake, and what it showed of the other side.
//!
//! Invariant: peers and operators show a certificate or get no further; between peers it is a node's of the same cluster,
//! on both ends. Clients may show none. What somebody may do is not decided here.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::{ServerName, UnixTime};
use rustls::{CertificateError, OtherError};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{client, server};

use crate::credentials::{Credentials, NODES, SERVERS};
use crate::failure::Attempt;
use crate::verify::{Meant, Told, told, told_with};
use crate::{Name, Role};

const PEERS: &[u8] = b"leasehold-peer";
const HTTP2: &[u8] = b"h2";
const HTTP1: &[u8] = b"http/1.1";

/// The answering end of a connection.
pub type ServerStream<S> = server::TlsStream<S>;
/// The calling end of a connection.
pub type ClientStream<S> = client::TlsStream<S>;

/// Whom a door is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Door {
    /// Other nodes: they show a node's certificate.
    Peers,
    /// Operators: they show a certificate.
    Operators,
    /// Clients: they may show one.
    Clients,
}

/// Who is called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Callee {
    /// A node, by another, on the peers' door.
    Peer,
    /// A node's door for clients, over HTTP/2.
    Node,
    /// A node's or an edge's door for clients or operators, over HTTP/2.
    Server,
}

impl Door {
    pub(crate) const fn place(self) -> usize {
        match self {
            Self::Peers => 0,
            Self::Operators => 1,
            Self::Clients => 2,
        }
    }

    pub(crate) fn protocols(self) -> Vec<Vec<u8>> {
        match self {
            Self::Peers => vec![PEERS.to_vec()],
            Self::Operators | Self::Clients => vec![HTTP2.to_vec(), HTTP1.to_vec()],
        }
    }
}

impl Callee {
    pub(crate) const fn place(self) -> usize {
        match self {
            Self::Peer => 0,
            Self::Node => 1,
            Self::Server => 2,
        }
    }

    pub(crate) fn protocols(self) -> Vec<Vec<u8>> {
        match self {
            Self::Peer => vec![PEERS.to_vec()],
            Self::Node | Self::Server => vec![HTTP2.to_vec()],
        }
    }

    pub(crate) const fn meant(self) -> (&'static [Role], &'static str) {
        match self {
            Self::Peer | Self::Node => NODES,
            Self::Server => SERVERS,
        }
    }
}

/// What the other side showed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shown {
    /// No certificate.
    Nothing,
    /// A certificate of this cluster.
    Name(Arc<Name>),
    /// A certificate of a trusted CA that counts for nothing here, and why.
    Other(Arc<str>),
}

/// A connection that was accepted.
#[derive(Debug)]
pub struct Accepted<S> {
    /// What comes and goes, decrypted.
    pub stream: ServerStream<S>,
    /// Who is there.
    pub shown: Shown,
    /// Both sides agreed on HTTP/2.
    pub is_http2: bool,
    /// How long the other side's certificate holds yet; none without one.
    pub valid_for: Option<Duration>,
}

/// A connection that came to nothing.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The other side broke off, or showed nothing that could be taken.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// It showed who it is, and that is nobody who belongs here.
    #[error("{0}")]
    NotMeant(String),
    /// This process has no certificate to serve with.
    #[error("this process has no certificate")]
    NoCertificate,
}

impl Credentials {
    /// Takes a connection at a door. Bounded by nothing but the other side: the caller has a deadline.
    ///
    /// # Errors
    /// [`HandshakeError`]: close it.
    pub async fn accept<S>(&self, door: Door, stream: S) -> Result<Accepted<S>, HandshakeError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        self.accept_from(door, None, stream).await
    }

    /// Like [`Self::accept`], and names `peer` when it reports a failure.
    ///
    /// # Errors
    /// [`HandshakeError`]: close the connection.
    pub async fn accept_from<S>(
        &self,
        listener: Door,
        peer: Option<SocketAddr>,
        stream: S,
    ) -> Result<Accepted<S>, HandshakeError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let attempt = Attempt { observer: self.observer.get(), listener, peer };
        let result = self.handshake(listener, stream).await;
        attempt.finish(&result);
        result
    }

    async fn handshake<S>(&self, door: Door, stream: S) -> Result<Accepted<S>, HandshakeError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let (acceptor, own) = self.acceptor(door).ok_or(HandshakeError::NoCertificate)?;
        let stream = acceptor.accept(stream).await?;
        let (_, session) = stream.get_ref();
        let shown = session
            .peer_certificates()
            .and_then(<[_]>::first)
            .and_then(|first| told_with(first, &self.roles));
        let is_http2 = session.alpn_protocol() == Some(HTTP2);
        let valid_for = shown.as_ref().map(|told| valid_for(told.not_after));
        let meant = Meant { roles: NODES.0, words: NODES.1, cluster: Some(own.cluster.clone()) };
        let shown = match (door, shown) {
            (Door::Peers, Some(Told { name, .. })) => {
                let name = name.map_err(|error| HandshakeError::NotMeant(error.to_string()))?;
                meant.check(&name).map_err(|error| HandshakeError::NotMeant(error.to_string()))?;
                Shown::Name(Arc::new(name))
            }
            (Door::Operators | Door::Clients, Some(Told { name, .. })) => match name {
                Ok(name) if name.cluster == own.cluster => Shown::Name(Arc::new(name)),
                Ok(name) => Shown::Other(
                    format!(
                        "your certificate is of cluster {:?}, and this is {:?}",
                        name.cluster, own.cluster
                    )
                    .into(),
                ),
                Err(error) => Shown::Other(format!("your certificate: {error}").into()),
            },
            (Door::Clients, None) => Shown::Nothing,
            // TLS has demanded one already.
            (Door::Peers | Door::Operators, None) => {
                return Err(HandshakeError::NotMeant("it showed no certificate".to_owned()));
            }
        };
        Ok(Accepted { stream, shown, is_http2, valid_for })
    }

    /// Opens a connection to a server of the right role and cluster.
    ///
    /// # Errors
    /// The other side broke off, or is somebody else; the error says who.
    pub async fn connect<S>(&self, callee: Callee, stream: S) -> io::Result<ClientStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        // Which name it is reached under counts for nothing; the type wants one.
        let name = ServerName::try_from("leasehold").map_err(io::Error::other)?;
        self.connector(callee).connect(name, stream).await.map_err(readable)
    }
}

/// How long the certificate that a server showed holds yet; none when it showed none.
pub fn server_valid_for<S>(stream: &ClientStream<S>) -> Option<Duration> {
    let (_, session) = stream.get_ref();
    let shown = session.peer_certificates().and_then(<[_]>::first).and_then(told);
    shown.map(|told| valid_for(told.not_after))
}

/// Who the other side is instead, in words of ours where there are any.
fn readable(error: io::Error) -> io::Error {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match inner {
        Some(rustls::Error::InvalidCertificate(CertificateError::Other(OtherError(not_meant)))) => {
            io::Error::other(format!("the server is not taken: {not_meant}"))
        }
        Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            io::Error::other("the server is not taken: its certificate is of another CA")
        }
        _ => error,
    }
}

fn valid_for(not_after: u64) -> Duration {
    Duration::from_secs(not_after.saturating_sub(UnixTime::now().as_secs()))
}
