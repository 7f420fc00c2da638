//! The credential flags: `--ca`, `--cert`, `--key` and `--api-key`.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{Context, anyhow};
use leasehold_identity::{Credentials, Part, Pem};
use leasehold_service::config::TlsConfig;
use leasehold_service::files::read_text;

use crate::failure::Failure;

/// A larger PEM file is refused.
pub(crate) const PEM_BYTES_MAX: usize = 256 << 10;

/// A client's TLS flags.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct Certificates {
    /// Connect over TLS and trust this CA (PEM).
    #[arg(long, env = "LEASEHOLD_CA", hide_env_values = true, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// The certificate for mTLS (PEM).
    #[arg(long, env = "LEASEHOLD_CERT", hide_env_values = true, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// Its private key (a PEM file).
    #[arg(long, env = "LEASEHOLD_KEY", hide_env_values = true, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
}

/// A server's TLS flags. They ignore the environment, which holds the operator's own certificate.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct ServerCertificates {
    /// The CA to trust (PEM). Turns on TLS for upstreams and listeners; see --plaintext.
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// The certificate for mTLS (PEM).
    #[arg(long, value_name = "FILE")]
    cert: Option<PathBuf>,
    /// Its private key (a PEM file).
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
}

impl ServerCertificates {
    /// Requires all three flags or none.
    pub(crate) fn tls(&self) -> Result<Option<TlsConfig>, Failure> {
        match self.clone() {
            Self { ca: None, cert: None, key: None } => Ok(None),
            Self { ca: Some(ca), cert: Some(certificate), key: Some(key) } => {
                Ok(Some(TlsConfig { ca, certificate, key }))
            }
            Self { .. } => Err(Failure::usage(anyhow!("--ca, --cert and --key go together: name all three"))),
        }
    }
}

/// An API key, for checks without a certificate.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct ApiKey {
    /// The API key. Prefer the environment variable: arguments are visible to other users.
    #[arg(long, env = "LEASEHOLD_API_KEY", hide_env_values = true, value_name = "KEY")]
    pub(crate) api_key: Option<Secret>,
}

/// A string that `Debug` redacts.
#[derive(Clone)]
pub(crate) struct Secret(pub(crate) String);

impl FromStr for Secret {
    type Err = std::convert::Infallible;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(Self(text.to_owned()))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

impl Certificates {
    /// The certificates in a server's configuration.
    pub(crate) fn of(tls: Option<&TlsConfig>) -> Self {
        tls.map_or_else(Self::default, |tls| {
            let TlsConfig { ca, certificate, key } = tls.clone();
            Self { ca: Some(ca), cert: Some(certificate), key: Some(key) }
        })
    }

    /// Whether an address without a scheme uses TLS.
    pub(crate) const fn are_given(&self) -> bool {
        self.ca.is_some()
    }

    /// Loads the files. Returns `None` without a CA.
    pub(crate) fn credentials(&self) -> Result<Option<Credentials>, Failure> {
        let Some(ca) = &self.ca else { return Ok(None) };
        let read = |flag: &str, path: Option<&Path>| match path {
            None => Ok(String::new()),
            Some(path) => read_text(path, PEM_BYTES_MAX)
                .with_context(|| format!("{flag}: cannot read {}", path.display()))
                .map_err(Failure::usage),
        };
        let pem = Pem {
            ca: read("--ca", Some(ca))?,
            certificate: read("--cert", self.cert.as_deref())?,
            key: read("--key", self.key.as_deref())?,
        };
        let roles = leasehold_service::security::role_map().map_err(Failure::usage)?;
        let credentials = Credentials::with_roles(&pem, roles).map_err(|error| {
            let flag = match error.part {
                Part::Ca => "--ca",
                Part::Certificate => "--cert",
                Part::Key => "--key",
            };
            Failure::usage(anyhow!("{flag}: {error}"))
        })?;
        Ok(Some(credentials))
    }
}
