//! Parses certificates and verifies servers.
//!
//! Invariant: a server is identified by its CA, role and cluster, not by its host name. Addresses change, and the nodes
//! of a cluster are interchangeable.

use std::net::IpAddr;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, OtherError, RootCertStore, SignatureScheme};
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::{Name, NameError, Role, RoleMap};

const SCHEME: &str = "leasehold:";

#[derive(Clone, Debug)]
pub(crate) struct CertificateInfo {
    /// The certificate's identity, or why it has none.
    pub(crate) name: Result<Name, NoName>,
    /// When it expires, in seconds since the Unix epoch.
    pub(crate) not_after: u64,
    /// When it becomes valid.
    pub(crate) not_before: u64,
}

/// Why a certificate has no identity.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NoName {
    #[error(
        "it holds no URI leasehold://CLUSTER/ROLE/NAME; issue one with leasehold certs issue, or map one of its names to a role in LEASEHOLD_ROLES"
    )]
    None,
    #[error("it holds several leasehold:// URIs, but must hold only one")]
    Several,
    #[error("its URI is not a Leasehold identity: {0}")]
    Wrong(#[from] NameError),
}

/// Returns `None` if it is not valid X.509.
pub(crate) fn parse_certificate(certificate: &CertificateDer<'_>) -> Option<CertificateInfo> {
    parse_with_roles(certificate, &RoleMap::default())
}

/// Like [`parse_certificate`]. A certificate without a Leasehold URI is looked up in `roles`.
pub(crate) fn parse_with_roles(certificate: &CertificateDer<'_>, roles: &RoleMap) -> Option<CertificateInfo> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let not_after = u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or(0);
    let not_before = u64::try_from(parsed.validity().not_before.timestamp()).unwrap_or(0);
    let names = parsed.subject_alternative_name().ok().flatten();
    let uris = names.iter().flat_map(|names| &names.value.general_names).filter_map(uri);
    let uris = uris.filter(|uri| uri.starts_with(SCHEME));
    let uris: Vec<_> = uris.take(2).collect();
    let name = match *uris.as_slice() {
        [] => names.and_then(|names| roles.find(&names.value.general_names)).ok_or(NoName::None),
        [uri] => uri.parse().map_err(NoName::Wrong),
        _ => Err(NoName::Several),
    };
    Some(CertificateInfo { name, not_after, not_before })
}

/// The rest of the first URI in the certificate that starts with `scheme`.
pub(crate) fn uri_of(certificate: &CertificateDer<'_>, scheme: &str) -> Option<String> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let names = parsed.subject_alternative_name().ok().flatten()?;
    let mut uris = names.value.general_names.iter().filter_map(uri);
    uris.find_map(|uri| uri.strip_prefix(scheme).map(str::to_owned))
}

/// The certificate's DNS names and IP addresses.
pub(crate) fn host_names(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return Vec::new() };
    let names = parsed.subject_alternative_name().ok().flatten();
    let host_name = |name: &GeneralName<'_>| {
        if let GeneralName::DNSName(name) = *name {
            return Some(name.to_owned());
        }
        let GeneralName::IPAddress(bytes) = *name else { return None };
        let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
        v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok().map(|address| address.to_string())
    };
    names.iter().flat_map(|names| &names.value.general_names).filter_map(host_name).collect()
}

/// Whether the certificate is for this raw public key.
pub(crate) fn has_public_key(certificate: &CertificateDer<'_>, key: &[u8]) -> bool {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return false };
    *parsed.public_key().subject_public_key.data == *key
}

fn uri<'a>(name: &GeneralName<'a>) -> Option<&'a str> {
    if let GeneralName::URI(uri) = name { Some(uri) } else { None }
}

/// Why a certificate from a trusted CA is not that of the expected peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UnexpectedPeer {
    #[error("its certificate: {0}")]
    NoName(#[from] NoName),
    #[error("its role is {found}, expected {expected}")]
    Role { found: Role, expected: &'static str },
    #[error("it belongs to cluster {found:?}, and this side to {own:?}")]
    Cluster { found: String, own: String },
}

/// The roles and cluster that a peer must have.
#[derive(Clone, Debug)]
pub(crate) struct ExpectedPeer {
    pub(crate) roles: &'static [Role],
    /// Describes `roles` in error messages.
    pub(crate) description: &'static str,
    /// `None` if this process has no certificate.
    pub(crate) cluster: Option<String>,
}

impl ExpectedPeer {
    pub(crate) fn check(&self, name: &Name) -> Result<(), UnexpectedPeer> {
        if let Some(own) = self.cluster.as_ref().filter(|own| **own != name.cluster) {
            return Err(UnexpectedPeer::Cluster { found: name.cluster.clone(), own: own.clone() });
        }
        if !self.roles.contains(&name.role) {
            return Err(UnexpectedPeer::Role { found: name.role, expected: self.description });
        }
        Ok(())
    }
}

/// Verifies a server's chain, role and cluster.
#[derive(Debug)]
pub(crate) struct RoleVerifier {
    pub(crate) roots: Arc<RootCertStore>,
    pub(crate) provider: Arc<CryptoProvider>,
    pub(crate) expected: ExpectedPeer,
    pub(crate) roles: Arc<RoleMap>,
}

impl ServerCertVerifier for RoleVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, algorithms)?;
        let info = parse_with_roles(certificate, &self.roles)
            .ok_or(Error::InvalidCertificate(CertificateError::BadEncoding))?;
        let checked = info.name.map_err(UnexpectedPeer::NoName).and_then(|name| self.expected.check(&name));
        match checked {
            Ok(()) => Ok(ServerCertVerified::assertion()),
            Err(error) => Err(CertificateError::Other(OtherError(Arc::new(error))).into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("only TLS 1.3 is supported".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(
            message,
            certificate,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
