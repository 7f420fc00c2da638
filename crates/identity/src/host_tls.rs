//! TLS that verifies host names instead of roles, for the gRPC connections that envoyproxy/ratelimit has.
//!
//! Invariant: a peer gets no role from it. Both ends speak only TLS 1.3 and HTTP/2.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use arc_swap::ArcSwap;
use http::Uri;
use hyper_util::rt::TokioIo;
use rustls::client::verify_server_name;
use rustls::crypto::ring;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tower_service::Service;

use crate::connector::{Connecting, dial, host};
use crate::credentials::{self, certificates, chain, key, key_error, pem_error};
use crate::failure::{FailureCallback, PendingHandshake};
use crate::handshake::valid_for;
use crate::verify::{host_names, parse_certificate};
use crate::{
    Callee, ClientStream, HandshakeError, HandshakeFailure, ListenerKind, Part as PemFile, Pem, PemError,
    ServerStream,
};

/// CAs in one file: enough for a system's trust store. More are refused.
const CAS_MAX: usize = 1024;

/// Accepts TLS connections, without assigning roles.
pub struct HostAcceptor {
    loaded: ArcSwap<Loaded>,
    client_name: Option<String>,
    observer: FailureCallback,
}

struct Loaded {
    config: Arc<ServerConfig>,
    /// The Unix times in which the server's certificate is valid.
    validity: RangeInclusive<u64>,
    ca_not_after: Option<u64>,
}

/// A TLS connector for tonic's channels that verifies the server's host name.
#[derive(Clone)]
pub struct HostConnector {
    connector: TlsConnector,
    server_name: Option<String>,
}

impl HostAcceptor {
    /// If `pem` has a CA, clients need a certificate from it, valid for `client_name` if there is one. `observer` is called
    /// for every handshake that fails.
    ///
    /// # Errors
    /// [`PemError`]: the first file that cannot be used.
    pub fn new(
        pem: &Pem,
        client_name: Option<String>,
        observer: impl Fn(&HandshakeFailure<'_>) + Send + Sync + 'static,
    ) -> Result<Self, PemError> {
        Ok(Self { loaded: ArcSwap::from_pointee(load(pem)?), client_name, observer: Box::new(observer) })
    }

    /// Uses other files for new connections. `now` is in seconds since the Unix epoch.
    ///
    /// # Errors
    /// [`PemError`]; the previous files stay in use.
    pub fn replace(&self, pem: &Pem, now: u64) -> Result<(), PemError> {
        let next = load(pem)?;
        if !next.validity.contains(&now) {
            let fault = if now < *next.validity.start() { "is not valid yet" } else { "has expired" };
            return Err(pem_error(PemFile::Certificate, &format!("it {fault}, so clients would refuse it")));
        }
        self.loaded.store(Arc::new(next));
        Ok(())
    }

    /// When the certificate expires, in seconds since the Unix epoch.
    #[must_use]
    pub fn not_after(&self) -> u64 {
        *self.loaded.load().validity.end()
    }

    /// The same for the first of its intermediates and the clients' CAs. A file of over 32 CAs, such as a system's, is left out.
    #[must_use]
    pub fn ca_not_after(&self) -> Option<u64> {
        self.loaded.load().ca_not_after
    }

    /// Accepts a connection. The caller sets the deadline.
    ///
    /// # Errors
    /// [`HandshakeError`]: close the connection.
    pub async fn accept<S>(&self, peer: SocketAddr, stream: S) -> Result<ServerStream<S>, HandshakeError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        // Reports to the observer if the handshake fails or is dropped.
        let attempt = PendingHandshake {
            observer: Some(&self.observer),
            listener: ListenerKind::Clients,
            peer: Some(peer),
        };
        let accepted = TlsAcceptor::from(Arc::clone(&self.loaded.load_full().config)).accept(stream).await;
        let result = accepted.map_err(HandshakeError::Io).and_then(|stream| match &self.client_name {
            Some(name) if !client_certificate(&stream).is_some_and(|client| is_valid_for(client, name)) => {
                // `NotMeant`: this listener does not accept the peer's identity.
                Err(HandshakeError::NotMeant(format!("its certificate is not valid for {name}")))
            }
            Some(_) | None => Ok(stream),
        });
        attempt.finish(&result);
        result
    }
}

/// The time until the client's certificate expires, if it presented one.
#[must_use]
pub fn client_valid_for<S>(stream: &ServerStream<S>) -> Option<Duration> {
    client_certificate(stream).and_then(parse_certificate).map(|client| valid_for(client.not_after))
}

fn client_certificate<S>(stream: &ServerStream<S>) -> Option<&CertificateDer<'static>> {
    stream.get_ref().1.peer_certificates()?.first()
}

/// `name` may itself be a wildcard, as Envoy Gateway's is. The certificate must then list that very name.
fn is_valid_for(certificate: &CertificateDer<'_>, name: &str) -> bool {
    match (ServerName::try_from(name), ParsedCertificate::try_from(certificate)) {
        (Ok(name), Ok(parsed)) => verify_server_name(&parsed, &name).is_ok(),
        (Err(_), _) => host_names(certificate).iter().any(|listed| listed.eq_ignore_ascii_case(name)),
        (_, Err(_)) => false,
    }
}

fn load(pem: &Pem) -> Result<Loaded, PemError> {
    let (config, chain) = (server_config(pem)?, chain(&pem.certificate)?);
    let own = chain.first().and_then(parse_certificate);
    let own = own.ok_or_else(|| pem_error(PemFile::Certificate, &"it is not an X.509 certificate"))?;
    let cas = certificates(PemFile::Ca, &pem.ca, credentials::CAS_MAX).unwrap_or_default();
    let ca_not_after =
        chain[1..].iter().chain(&cas).filter_map(parse_certificate).map(|ca| ca.not_after).min();
    Ok(Loaded { config, validity: own.not_before..=own.not_after, ca_not_after })
}

fn server_config(pem: &Pem) -> Result<Arc<ServerConfig>, PemError> {
    let provider = Arc::new(ring::default_provider());
    let verifier = if pem.ca.is_empty() {
        WebPkiClientVerifier::no_client_auth()
    } else {
        let builder = WebPkiClientVerifier::builder_with_provider(roots(&pem.ca)?, Arc::clone(&provider));
        builder.build().map_err(|error| pem_error(PemFile::Ca, &error))?
    };
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| pem_error(PemFile::Certificate, &error))?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain(&pem.certificate)?, key(&pem.key)?)
        .map_err(key_error)?;
    // Offer HTTP/2, as the client and admin listeners do.
    config.alpn_protocols = Callee::Server.alpn_protocols();
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

fn roots(text: &str) -> Result<Arc<RootCertStore>, PemError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(PemFile::Ca, text, CAS_MAX)? {
        roots.add(certificate).map_err(|error| pem_error(PemFile::Ca, &error))?;
    }
    Ok(Arc::new(roots))
}

impl HostConnector {
    /// Verifies servers as `server_name`, or else as the host that is dialled.
    ///
    /// # Errors
    /// [`PemError`]: the first file that cannot be used.
    pub fn new(pem: &Pem, server_name: Option<String>) -> Result<Self, PemError> {
        let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| pem_error(PemFile::Certificate, &error))?
            .with_root_certificates(roots(&pem.ca)?);
        let mut config = if pem.certificate.is_empty() && pem.key.is_empty() {
            builder.with_no_client_auth()
        } else {
            builder.with_client_auth_cert(chain(&pem.certificate)?, key(&pem.key)?).map_err(key_error)?
        };
        config.alpn_protocols = Callee::Server.alpn_protocols();
        Ok(Self { connector: Arc::new(config).into(), server_name })
    }
}

impl Service<Uri> for HostConnector {
    type Response = TokioIo<ClientStream<TcpStream>>;
    type Error = io::Error;
    type Future = Connecting;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Connecting {
        let Self { connector, server_name } = self.clone();
        Box::pin(async move {
            let name = ServerName::try_from(server_name.unwrap_or(host(&uri)?.to_owned()))
                .map_err(io::Error::other)?;
            Ok(TokioIo::new(connector.connect(name, dial(&uri).await?).await?))
        })
    }
}

impl fmt::Debug for HostAcceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HostAcceptor").finish_non_exhaustive()
    }
}

impl fmt::Debug for HostConnector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HostConnector").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_name_matches_only_a_certificate_with_that_wildcard() {
        for (listed, name, expected) in [
            ("*.gateways", "*.gateways", true),
            ("*.Gateways", "*.gateways", true),
            ("*.other", "*.gateways", false),
            ("envoy.gateways", "*.gateways", false),
            ("envoy.gateways", "envoy.gateways", true),
            ("*.example.com", "envoy.example.com", true),
            ("*.example.com", "example.com", false),
        ] {
            let issued = rcgen::generate_simple_self_signed([listed.to_owned()]).unwrap();
            assert_eq!(is_valid_for(issued.cert.der(), name), expected, "{listed} for {name}");
        }
    }
}
