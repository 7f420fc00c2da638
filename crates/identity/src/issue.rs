//! Creates a CA and issues certificates, for deployments without their own PKI.
//!
//! Invariant: [`Credentials`](crate::Credentials) accepts everything issued here. No files are written.

use std::fmt;
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, SanType,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::verify::{has_public_key, host_names, parse_certificate, uri_of};
use crate::{Name, is_name};

/// Certificates are backdated to tolerate clock skew.
const BACKDATED: Duration = Duration::from_secs(3_600);

/// The scheme of the URI that names a CA's cluster.
const CA_SCHEME: &str = "leasehold-ca://";

const DAY: Duration = Duration::from_secs(86_400);

/// Names and addresses in one certificate.
const ADDRESSES_MAX: usize = 64;

/// A certificate and its key, as PEM.
pub struct Issued {
    /// The certificate.
    pub certificate: String,
    /// Its private key.
    pub key: String,
}

impl fmt::Debug for Issued {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Issued").finish_non_exhaustive()
    }
}

/// A certificate's validity period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// Now, in seconds since the Unix epoch.
    pub now: u64,
    /// Days from `now` until expiry.
    pub days: u32,
}

/// The former name of [`Validity`].
pub type Term = Validity;

/// Why a certificate was not made.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    /// A name or address that a certificate can't hold.
    #[error("{0:?} is neither a DNS name nor an address")]
    Address(String),
    /// Too many subject alternative names.
    #[error("{0} names and addresses; at most {ADDRESSES_MAX} fit")]
    TooMany(usize),
    /// The CA's certificate or key is invalid.
    #[error("the CA's certificate and key can't be used: {0}")]
    Ca(String),
    /// rcgen failed.
    #[error("making a certificate: {0}")]
    Library(#[from] rcgen::Error),
}

/// Makes a CA for a cluster.
///
/// # Errors
/// If rcgen fails.
pub fn ca(cluster: &str, validity: Validity) -> Result<Issued, IssueError> {
    let mut params = params(&format!("leasehold {cluster} CA"), validity);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let uri = format!("{CA_SCHEME}{cluster}");
    let uri = uri.as_str().try_into().map_err(|_| IssueError::Address(uri.clone()))?;
    params.subject_alt_names.push(SanType::URI(uri));
    let key = KeyPair::generate()?;
    let certificate = params.self_signed(&key)?;
    Ok(Issued { certificate: certificate.pem(), key: key.serialize_pem() })
}

/// The cluster of a CA created by [`ca`]; `None` for any other CA.
#[must_use]
pub fn cluster_of(ca_certificate: &str) -> Option<String> {
    let certificate = CertificateDer::from_pem_slice(ca_certificate.as_bytes()).ok()?;
    let cluster = uri_of(&certificate, CA_SCHEME)?;
    is_name(&cluster).then_some(cluster)
}

/// The DNS names and IP addresses of the first certificate in a PEM text.
#[must_use]
pub fn addresses_of(certificate: &str) -> Vec<String> {
    CertificateDer::from_pem_slice(certificate.as_bytes()).map(|first| host_names(&first)).unwrap_or_default()
}

/// Issues a certificate. `addresses` become subject alternative names, for clients that verify host names.
///
/// # Errors
/// [`IssueError`].
pub fn issue(
    ca: &Issued,
    name: &Name,
    addresses: &[String],
    validity: Validity,
) -> Result<Issued, IssueError> {
    if addresses.len() > ADDRESSES_MAX {
        return Err(IssueError::TooMany(addresses.len()));
    }
    let (ca_certificate, ca_key) = signing_pair(ca)?;
    let issuer = Issuer::from_ca_cert_der(&ca_certificate, ca_key).map_err(unusable_ca)?;
    let mut params = params(&name.display_name(), validity);
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    let uri = name.to_string();
    let uri = uri.as_str().try_into().map_err(|_| IssueError::Address(uri.clone()))?;
    params.subject_alt_names.push(SanType::URI(uri));
    for address in addresses {
        params.subject_alt_names.push(alt_name(address)?);
    }
    let key = KeyPair::generate()?;
    let certificate = params.signed_by(&key, &issuer)?;
    Ok(Issued { certificate: certificate.pem(), key: key.serialize_pem() })
}

/// When the CA's certificate expires, in seconds since the Unix epoch. `None` if the CA cannot be used.
#[must_use]
pub fn ca_not_after(ca: &Issued) -> Option<u64> {
    Some(parse_certificate(&signing_pair(ca).ok()?.0)?.not_after)
}

fn unusable_ca(error: impl fmt::Display) -> IssueError {
    IssueError::Ca(error.to_string())
}

/// Pairs the CA's key with its certificate. While a CA is being replaced, that is one of several.
fn signing_pair(ca: &Issued) -> Result<(CertificateDer<'static>, KeyPair), IssueError> {
    let key = KeyPair::from_pem(&ca.key).map_err(unusable_ca)?;
    let certificate = CertificateDer::pem_slice_iter(ca.certificate.as_bytes())
        .map_while(Result::ok)
        .find(|certificate| has_public_key(certificate, key.public_key_raw()))
        .ok_or_else(|| unusable_ca("the key belongs to none of the certificates"))?;
    Ok((certificate, key))
}

fn params(common_name: &str, validity: Validity) -> CertificateParams {
    let mut params = CertificateParams::default();
    let mut distinguished_name = DistinguishedName::new();
    distinguished_name.push(DnType::CommonName, common_name);
    params.distinguished_name = distinguished_name;
    let now = SystemTime::UNIX_EPOCH + Duration::from_secs(validity.now);
    params.not_before = (now - BACKDATED.min(Duration::from_secs(validity.now))).into();
    params.not_after = (now + DAY * validity.days).into();
    params
}

fn alt_name(address: &str) -> Result<SanType, IssueError> {
    let wrong = || IssueError::Address(address.to_owned());
    if let Ok(address) = address.parse::<IpAddr>() {
        return Ok(SanType::IpAddress(address));
    }
    let label = |label: &str| {
        !label.is_empty()
            && label.len() <= 63
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'*'))
    };
    if address.len() > 253 || !address.split('.').all(label) {
        return Err(wrong());
    }
    Ok(SanType::DnsName(address.try_into().map_err(|_| wrong())?))
}
