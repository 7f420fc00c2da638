//! What the command line shows a server, and whom it takes for one: `--ca`, `--cert`, `--key`, `--api-key`.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{Context, anyhow};
use leasehold_identity::{Credentials, Part, Pem};
use leasehold_service::config::TlsConfig;
use leasehold_service::files::read_text;

use crate::failure::Failure;

/// Bytes of a PEM file.
pub(crate) const PEM_BYTES_MAX: usize = 256 << 10;

/// Certificates.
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

/// Certificates of a process that serves. They never come from the environment, where those of its operator stand.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct OwnCertificates {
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

impl OwnCertificates {
    /// As a configuration names them: all three or none.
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

/// A text that nothing prints.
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
    /// Those that a process's configuration names.
    pub(crate) fn of(tls: Option<&TlsConfig>) -> Self {
        tls.map_or_else(Self::default, |tls| {
            let TlsConfig { ca, certificate, key } = tls.clone();
            Self { ca: Some(ca), cert: Some(certificate), key: Some(key) }
        })
    }

    /// Whether servers are reached over TLS where nothing else is said.
    pub(crate) const fn are_given(&self) -> bool {
        self.ca.is_some()
    }

    /// What to connect with; none without a CA.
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
