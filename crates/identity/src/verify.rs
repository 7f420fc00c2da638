//! What a certificate says, and whether a server is one that this side means to talk to.
//!
//! Invariant: a server is known by the CA and by the role and cluster in its certificate, not by the name it was reached
//! under: addresses change, and any node of a cluster may stand for another.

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

/// What is read of a certificate.
#[derive(Clone, Debug)]
pub(crate) struct Told {
    /// Its holder; the error says why it has none.
    pub(crate) name: Result<Name, NoName>,
    /// When it ends, in seconds since the Unix epoch.
    pub(crate) not_after: u64,
}

/// A certificate without a holder's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NoName {
    #[error(
        "it holds no URI leasehold://CLUSTER/ROLE/NAME; issue one with leasehold certs issue, or map one of its names to a role in LEASEHOLD_ROLES"
    )]
    None,
    #[error("it holds several leasehold:// URIs, and one is taken")]
    Several,
    #[error("its URI is not a Leasehold identity: {0}")]
    Wrong(#[from] NameError),
}

/// Reads a certificate. `None`: it isn't one.
pub(crate) fn told(certificate: &CertificateDer<'_>) -> Option<Told> {
    told_with(certificate, &RoleMap::default())
}

/// Like [`told`]. A certificate without a Leasehold URI is looked up in `roles`.
pub(crate) fn told_with(certificate: &CertificateDer<'_>, roles: &RoleMap) -> Option<Told> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let not_after = u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or(0);
    let names = parsed.subject_alternative_name().ok().flatten();
    let uris = names.iter().flat_map(|names| &names.value.general_names).filter_map(uri);
    let uris = uris.filter(|uri| uri.starts_with(SCHEME));
    let uris: Vec<_> = uris.take(2).collect();
    let name = match *uris.as_slice() {
        [] => names.and_then(|names| roles.find(&names.value.general_names)).ok_or(NoName::None),
        [uri] => uri.parse().map_err(NoName::Wrong),
        _ => Err(NoName::Several),
    };
    Some(Told { name, not_after })
}

/// What stands after `scheme` in a certificate's URI that begins with it.
pub(crate) fn uri_of(certificate: &CertificateDer<'_>, scheme: &str) -> Option<String> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let names = parsed.subject_alternative_name().ok().flatten()?;
    let mut uris = names.value.general_names.iter().filter_map(uri);
    uris.find_map(|uri| uri.strip_prefix(scheme).map(str::to_owned))
}

fn uri<'a>(name: &GeneralName<'a>) -> Option<&'a str> {
    if let GeneralName::URI(uri) = name { Some(uri) } else { None }
}

/// Why a certificate of the right CA is not that of whom this side means.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NotMeant {
    #[error("its certificate: {0}")]
    NoName(#[from] NoName),
    #[error("it is {found}, and this is meant for {meant}")]
    Role { found: Role, meant: &'static str },
    #[error("it belongs to cluster {found:?}, and this side to {own:?}")]
    Cluster { found: String, own: String },
}

/// Whom this side means.
#[derive(Clone, Debug)]
pub(crate) struct Meant {
    pub(crate) roles: &'static [Role],
    /// The roles in words.
    pub(crate) words: &'static str,
    /// None when this side belongs to none.
    pub(crate) cluster: Option<String>,
}

impl Meant {
    pub(crate) fn check(&self, name: &Name) -> Result<(), NotMeant> {
        if let Some(own) = self.cluster.as_ref().filter(|own| **own != name.cluster) {
            return Err(NotMeant::Cluster { found: name.cluster.clone(), own: own.clone() });
        }
        if !self.roles.contains(&name.role) {
            return Err(NotMeant::Role { found: name.role, meant: self.words });
        }
        Ok(())
    }
}

/// Takes servers of these roles.
#[derive(Debug)]
pub(crate) struct ByRole {
    pub(crate) roots: Arc<RootCertStore>,
    pub(crate) provider: Arc<CryptoProvider>,
    pub(crate) meant: Meant,
    pub(crate) roles: Arc<RoleMap>,
}

impl ServerCertVerifier for ByRole {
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
        let told = told_with(certificate, &self.roles)
            .ok_or(Error::InvalidCertificate(CertificateError::BadEncoding))?;
        let meant = told.name.map_err(NotMeant::NoName).and_then(|name| self.meant.check(&name));
        match meant {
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
        Err(Error::General("only TLS 1.3 is spoken".to_owned()))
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
