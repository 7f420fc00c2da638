//! A process's certificate, key and trusted CAs, reloadable at runtime.
//!
//! Invariant: a reload is atomic and validated. A mismatched key, a certificate without a role, or one that peers would
//! reject changes nothing. Open connections keep their credentials.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{CertificateError, ClientConfig, InconsistentKeys, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::failure::{FailureCallback, HandshakeFailure};
use crate::handshake::{Callee, ListenerKind};
use crate::verify::{CertificateInfo, ExpectedPeer, RoleVerifier, parse_certificate, parse_with_roles};
use crate::{Name, Role, RoleMap};

/// A file with more CAs is probably a system trust store, which would admit any publicly issued certificate.
pub(crate) const CAS_MAX: usize = 32;

/// The maximum length of a certificate chain.
const CHAIN_MAX: usize = 8;

/// From this long before a certificate expires, the log and the tools warn of it. That leaves time for a manual renewal.
pub const EXPIRY_WARNING_SECONDS: u64 = 14 * 86_400;

const KEY_TYPES: &str = "RSA of 2048 to 4096 bits, P-256, P-384 or Ed25519";

/// The texts of PEM files.
#[derive(Clone, PartialEq, Eq)]
pub struct Pem {
    /// Certificates of the CAs that are trusted.
    pub ca: String,
    /// This process's certificate and its intermediates. Empty, like `key`, if it has none.
    pub certificate: String,
    /// Its private key.
    pub key: String,
}

/// One of the files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The CAs.
    Ca,
    /// The certificate.
    Certificate,
    /// The private key.
    Key,
}

/// An invalid PEM file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct PemError {
    /// Which file it is.
    pub part: Part,
    /// What is wrong and what it must hold.
    pub message: String,
}

/// TLS credentials for both clients and servers. Clones share state.
#[derive(Clone)]
pub struct Credentials {
    loaded: Arc<ArcSwap<Loaded>>,
    /// The callback for failed handshakes.
    pub(crate) observer: Arc<OnceLock<FailureCallback>>,
    pub(crate) roles: Arc<RoleMap>,
    /// Whether [`Self::mark_as_server`] was called.
    is_server: Arc<AtomicBool>,
}

/// What a certificate authenticates.
#[derive(Clone, Copy)]
enum Purpose {
    Client,
    Server,
}

/// The active TLS configuration.
pub(crate) struct Loaded {
    own: Option<OwnCertificate>,
    roots: Arc<RootCertStore>,
    ca_not_after: u64,
    acceptors: Option<[TlsAcceptor; 3]>,
    /// By [`Callee`], the expected server: a node's peer listener, its client listener, or any node or sidecar.
    connectors: [TlsConnector; 3],
}

#[derive(Clone)]
struct OwnCertificate {
    name: Arc<Name>,
    not_after: u64,
    chain: Chain,
}

impl fmt::Debug for Pem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pem").finish_non_exhaustive()
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("name", &self.name()).finish_non_exhaustive()
    }
}

impl Credentials {
    /// Validates and loads the files.
    ///
    /// # Errors
    /// [`PemError`]: the first file that can't be used.
    pub fn new(pem: &Pem) -> Result<Self, PemError> {
        Self::with_roles(pem, RoleMap::default())
    }

    /// Like [`Self::new`]. Certificates without a Leasehold URI, this one included, get their role from `roles`.
    ///
    /// # Errors
    /// [`PemError`]: the first file that can't be used.
    pub fn with_roles(pem: &Pem, roles: RoleMap) -> Result<Self, PemError> {
        let roles = Arc::new(roles);
        Ok(Self {
            loaded: Arc::new(ArcSwap::from_pointee(load(pem, &roles)?)),
            observer: Arc::default(),
            roles,
            is_server: Arc::default(),
        })
    }

    /// Calls `observer` for every incoming handshake that fails, on all clones. Only the first observer is kept.
    pub fn on_failed_handshake(&self, observer: impl Fn(&HandshakeFailure<'_>) + Send + Sync + 'static) {
        self.observer.get_or_init(|| Box::new(observer));
    }

    /// Declares that a listener presents this certificate, so [`Self::replace`] refuses one that is for clients only. A node's
    /// credentials always count as a server's.
    pub fn mark_as_server(&self) {
        self.is_server.store(true, Ordering::Relaxed);
    }

    /// Replaces the credentials. `now` is in seconds since the Unix epoch.
    ///
    /// # Errors
    /// [`PemError`]; the former stay in use.
    pub fn replace(&self, pem: &Pem, now: u64) -> Result<(), PemError> {
        let next = load(pem, &self.roles)?;
        let (old, new) = (self.name(), next.own.as_ref().map(|own| Arc::clone(&own.name)));
        let role_and_cluster = |name: Option<&Arc<Name>>| name.map(|name| (name.role, name.cluster.clone()));
        if role_and_cluster(old.as_ref()) != role_and_cluster(new.as_ref()) {
            let message = "it is of another role or cluster, which takes a restart".to_owned();
            return Err(PemError { part: Part::Certificate, message });
        }
        let is_server =
            self.is_server.load(Ordering::Relaxed) || old.is_some_and(|name| name.role == Role::Node);
        // If the old certificate never verified for a purpose, this process does not need it, or its peers trust a different
        // CA. The new one then need not verify either.
        for (purpose, is_needed) in [(Purpose::Client, true), (Purpose::Server, is_server)] {
            if is_needed && self.loaded.load().ever_verifies(purpose) {
                next.verify_own(purpose, now)?;
            }
        }
        self.loaded.store(Arc::new(next));
        Ok(())
    }

    /// Checks that a server with the same CAs would accept this certificate at `now`, in seconds since the Unix epoch.
    ///
    /// # Errors
    /// [`PemError`]: why it would not.
    pub fn verify_as_client(&self, now: u64) -> Result<(), PemError> {
        self.loaded.load().verify_own(Purpose::Client, now)
    }

    /// As [`Self::verify_as_client`], for a client that connects to this process.
    ///
    /// # Errors
    /// [`PemError`]: why it would not accept the certificate.
    pub fn verify_as_server(&self, now: u64) -> Result<(), PemError> {
        self.loaded.load().verify_own(Purpose::Server, now)
    }

    /// The identity in this process's certificate, if it has one.
    #[must_use]
    pub fn name(&self) -> Option<Arc<Name>> {
        self.loaded.load().own.as_ref().map(|own| Arc::clone(&own.name))
    }

    /// When the certificate expires, in seconds since the Unix epoch.
    #[must_use]
    pub fn not_after(&self) -> Option<u64> {
        self.loaded.load().own.as_ref().map(|own| own.not_after)
    }

    /// When the first of the CAs expires, including the intermediates of this certificate, in seconds since the Unix epoch.
    #[must_use]
    pub fn ca_not_after(&self) -> u64 {
        self.loaded.load().ca_not_after
    }

    /// Names what has expired at `now`, or does so within [`EXPIRY_WARNING_SECONDS`].
    #[must_use]
    pub fn expiry_warning(&self, now: u64) -> Option<String> {
        let own = (self.not_after().unwrap_or(u64::MAX), "its certificate");
        let (expiry, which) = own.min((self.ca_not_after(), "a CA in its tls.ca or tls.certificate"));
        match expiry.checked_sub(now) {
            None => Some(format!("{which} has expired")),
            Some(left) => {
                (left <= EXPIRY_WARNING_SECONDS).then(|| format!("{which} expires in {} days", left / 86_400))
            }
        }
    }

    pub(crate) fn acceptor(&self, listener: ListenerKind) -> Option<(TlsAcceptor, Arc<Name>)> {
        let loaded = self.loaded.load();
        let own = loaded.own.as_ref()?;
        let acceptor = loaded.acceptors.as_ref()?[listener.index()].clone();
        Some((acceptor, Arc::clone(&own.name)))
    }

    pub(crate) fn connector(&self, callee: Callee) -> TlsConnector {
        self.loaded.load().connectors[callee.index()].clone()
    }
}

impl Loaded {
    /// Whether the chain verifies at any time. If so, it does when the first of the certificates on its path expires.
    fn ever_verifies(&self, purpose: Purpose) -> bool {
        let mut chain = self.own.iter().flat_map(|own| &own.chain).filter_map(parse_certificate);
        chain.any(|certificate| self.verify_own(purpose, certificate.not_after).is_ok())
    }

    /// Checks that a peer with the same CAs would accept this certificate for `purpose` at `now`.
    fn verify_own(&self, purpose: Purpose, now: u64) -> Result<(), PemError> {
        let Some((own, intermediates)) = self.own.as_ref().and_then(|own| own.chain.split_first()) else {
            return Ok(());
        };
        let provider = Arc::new(ring::default_provider());
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now));
        let (side, result) = match purpose {
            Purpose::Client => {
                let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&self.roots), provider);
                let verifier = verifier.build().map_err(|error| pem_error(Part::Ca, &error))?;
                ("client", verifier.verify_client_cert(own, intermediates, now).map(drop))
            }
            Purpose::Server => {
                let algorithms = provider.signature_verification_algorithms.all;
                let result = ParsedCertificate::try_from(own).and_then(|parsed| {
                    verify_server_cert_signed_by_trust_anchor(
                        &parsed,
                        &self.roots,
                        intermediates,
                        now,
                        algorithms,
                    )
                });
                ("server", result)
            }
        };
        result.map_err(|error| PemError {
            part: Part::Certificate,
            message: format!("others would refuse it: {}", why_refused(&error, side)),
        })
    }
}

/// Why a chain does not verify for the `side` of a connection, with the fix.
fn why_refused(error: &rustls::Error, side: &str) -> String {
    if let rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer) = error {
        "it leads to no trusted CA; append its intermediates to this file, or trust its CA".to_owned()
    } else if let rustls::Error::InvalidCertificate(
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
    ) = error
    {
        format!("its chain has an unsupported signature; use {KEY_TYPES}, and no SHA-512 with ECDSA")
    } else {
        format!("{error}; it must be valid now, of a trusted CA, and allow {side} authentication")
    }
}

type Chain = Vec<CertificateDer<'static>>;

fn load(pem: &Pem, role_map: &Arc<RoleMap>) -> Result<Loaded, PemError> {
    let provider = Arc::new(ring::default_provider());
    let (roots, roots_not_after) = roots(&pem.ca)?;
    let own = if pem.certificate.is_empty() && pem.key.is_empty() {
        None
    } else {
        Some((chain(&pem.certificate)?, key(&pem.key)?))
    };
    let intermediates = own.iter().flat_map(|(chain, _)| chain.iter().skip(1)).filter_map(parse_certificate);
    let ca_not_after = intermediates.map(|info| info.not_after).fold(roots_not_after, u64::min);
    let own_certificate = own.as_ref().map(|(chain, _)| own_certificate(chain, role_map)).transpose()?;
    let acceptors = own.as_ref().map(|(chain, key)| {
        let listener = |listener| acceptor(listener, &roots, &provider, chain, key);
        Ok([
            listener(ListenerKind::Peers)?,
            listener(ListenerKind::Operators)?,
            listener(ListenerKind::Clients)?,
        ])
    });
    let cluster = own_certificate.as_ref().map(|own| own.name.cluster.clone());
    let callee = |callee: Callee| {
        let (roles, description) = callee.accepted_roles();
        let expected = ExpectedPeer { roles, description, cluster: cluster.clone() };
        connector(
            callee,
            RoleVerifier {
                roots: Arc::clone(&roots),
                provider: Arc::clone(&provider),
                expected,
                roles: Arc::clone(role_map),
            },
            own.as_ref(),
        )
    };
    let connectors = [callee(Callee::Peer)?, callee(Callee::Node)?, callee(Callee::Server)?];
    Ok(Loaded { own: own_certificate, roots, ca_not_after, acceptors: acceptors.transpose()?, connectors })
}

fn acceptor(
    listener: ListenerKind,
    roots: &Arc<RootCertStore>,
    provider: &Arc<CryptoProvider>,
    chain: &Chain,
    key: &PrivateKeyDer<'static>,
) -> Result<TlsAcceptor, PemError> {
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), Arc::clone(provider));
    let verifier =
        if listener == ListenerKind::Clients { verifier.allow_unauthenticated() } else { verifier };
    let verifier = verifier.build().map_err(|error| pem_error(Part::Ca, &error))?;
    let mut config = ServerConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| pem_error(Part::Certificate, &error))?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain.clone(), key.clone_key())
        .map_err(key_error)?;
    config.alpn_protocols = listener.alpn_protocols();
    // A resumed session would skip certificate verification.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(TlsAcceptor::from(Arc::new(config)))
}

fn connector(
    callee: Callee,
    verifier: RoleVerifier,
    own: Option<&(Chain, PrivateKeyDer<'static>)>,
) -> Result<TlsConnector, PemError> {
    let config = ClientConfig::builder_with_provider(Arc::clone(&verifier.provider))
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| pem_error(Part::Certificate, &error))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match own {
        None => config.with_no_client_auth(),
        Some((chain, key)) => {
            config.with_client_auth_cert(chain.clone(), key.clone_key()).map_err(key_error)?
        }
    };
    config.alpn_protocols = callee.alpn_protocols();
    config.resumption = rustls::client::Resumption::disabled();
    // Servers are identified by role, not by host name.
    config.enable_sni = false;
    Ok(TlsConnector::from(Arc::new(config)))
}

fn roots(text: &str) -> Result<(Arc<RootCertStore>, u64), PemError> {
    let error = |message: &str| PemError { part: Part::Ca, message: message.to_owned() };
    let certificates = certificates(Part::Ca, text, CAS_MAX)?;
    let mut roots = RootCertStore::empty();
    let mut first = u64::MAX;
    for certificate in certificates {
        let info = parse_certificate(&certificate)
            .ok_or_else(|| error("a block in it is not an X.509 certificate"))?;
        first = first.min(info.not_after);
        roots.add(certificate).map_err(|error| pem_error(Part::Ca, &error))?;
    }
    Ok((Arc::new(roots), first))
}

pub(crate) fn chain(text: &str) -> Result<Chain, PemError> {
    certificates(Part::Certificate, text, CHAIN_MAX)
}

pub(crate) fn certificates(part: Part, text: &str, max: usize) -> Result<Chain, PemError> {
    let error = |message: String| PemError { part, message };
    let read: Result<Chain, _> = CertificateDer::pem_slice_iter(without_bom(text)).take(max + 1).collect();
    let read = read.map_err(|_| {
        error("it is not a PEM file; it must hold -----BEGIN CERTIFICATE----- blocks".to_owned())
    })?;
    match read.len() {
        0 => {
            Err(error("it holds no certificate; it must hold a -----BEGIN CERTIFICATE----- block".to_owned()))
        }
        many if many > max => Err(error(format!("it holds more than {max} certificates"))),
        _ => Ok(read),
    }
}

pub(crate) fn key(text: &str) -> Result<PrivateKeyDer<'static>, PemError> {
    let error = |message: &str| PemError { part: Part::Key, message: message.to_owned() };
    if text.contains("ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(error("it is encrypted; keep it decrypted, readable for this process alone (mode 0600)"));
    }
    PrivateKeyDer::from_pem_slice(without_bom(text))
        .map_err(|_| error("it holds no private key; it must hold a -----BEGIN PRIVATE KEY----- block"))
}

/// A byte order mark, which Windows tools write, would hide the first block.
fn without_bom(text: &str) -> &[u8] {
    text.trim_start_matches('\u{feff}').as_bytes()
}

/// Reads the identity in the leaf certificate.
fn own_certificate(chain: &Chain, roles: &RoleMap) -> Result<OwnCertificate, PemError> {
    let error = |message: String| PemError { part: Part::Certificate, message };
    let info = chain
        .first()
        .and_then(|first| parse_with_roles(first, roles))
        .ok_or_else(|| error("it is not an X.509 certificate".to_owned()))?;
    let CertificateInfo { name, not_after, .. } = info;
    let has_name = |later| parse_with_roles(later, roles).is_some_and(|info| info.name.is_ok());
    let name = name.map_err(|no_name| match chain.iter().any(has_name) {
        true => error("it begins with a CA; put the process's own certificate first".to_owned()),
        false => error(no_name.to_string()),
    })?;
    Ok(OwnCertificate { name: Arc::new(name), not_after, chain: chain.clone() })
}

pub(crate) fn pem_error(part: Part, error: &dyn fmt::Display) -> PemError {
    PemError { part, message: error.to_string() }
}

/// Describes a key that does not match its certificate, or is of an unsupported type.
pub(crate) fn key_error(error: rustls::Error) -> PemError {
    if error == rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) {
        return PemError { part: Part::Key, message: "it is not the key of the certificate".to_owned() };
    }
    PemError { part: Part::Key, message: format!("{error}; the key must be {KEY_TYPES}") }
}

/// Accepted roles, and their description for error messages.
pub(crate) const NODE_ROLES: (&[Role], &str) = (&[Role::Node], "a node");
/// The roles that serve clients.
pub(crate) const SERVER_ROLES: (&[Role], &str) = (&[Role::Node, Role::Edge], "a node or a sidecar");
