//! Certificates and API keys from files: read at start, and again whenever they change.
//!
//! Invariant: what is in use was read whole and checked. A file that can't be used changes nothing but the log and a
//! counter. Nothing secret is logged.

mod handshakes;
mod roles;
mod watch;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use leasehold_front::{Authenticator, SharedKeys};
use leasehold_identity::{ApiKeys, Credentials, KeyRecord, ListenerKind, Part, Pem, PemError};
use serde::Deserialize;

use crate::config::read::parse;
use crate::config::{AccessConfig, TlsConfig};
use crate::files::read_text;

pub use handshakes::handshake_logger;
// Reads the file named by `LEASEHOLD_ROLES`, which assigns roles to certificates.
pub use roles::role_map;
pub use watch::{CertificateFiles, CertificateWatch, EXPIRY_WARNING_SECONDS, RELOADED_WITHIN, Watch};

/// The largest PEM file, enough for dozens of certificates.
const PEM_BYTES_MAX: usize = 256 << 10;

/// The largest API key file, enough for the maximum number of keys.
const KEYS_BYTES_MAX: usize = 4 << 20;

/// A file that can't be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field} {path}: {message}", path = path.display())]
pub struct FileError {
    /// The field of the configuration that names it.
    pub field: &'static str,
    /// The file.
    pub path: PathBuf,
    /// The problem and the expected content.
    pub message: String,
}

/// The process's own credentials, and how it authenticates callers.
#[derive(Clone, Debug, Default)]
pub struct Security {
    /// Its certificate and trusted CAs. `None`: TLS is off.
    pub credentials: Option<Credentials>,
    keys: Option<SharedKeys>,
    anonymous: bool,
    files: ConfiguredPaths,
    startup_contents: Texts,
}

/// The files' contents at startup. The watcher compares with these, so it misses no early change.
#[derive(Clone, Default)]
struct Texts {
    pem: Option<Pem>,
    keys: Option<String>,
}

impl std::fmt::Debug for Texts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Texts").finish_non_exhaustive()
    }
}

#[derive(Clone, Debug, Default)]
struct ConfiguredPaths {
    tls: Option<TlsConfig>,
    keys: Option<PathBuf>,
}

impl Security {
    /// Reads what the configuration names. Blocks on the disk.
    ///
    /// # Errors
    /// [`FileError`]: the first file that can't be used.
    pub fn load(tls: Option<&TlsConfig>, access: &AccessConfig) -> Result<Self, FileError> {
        let (pem, credentials) = tls.map(credentials).transpose()?.unzip();
        let (text, keys) = access.api_keys.as_deref().map(api_keys).transpose()?.unzip();
        let keys = keys.map(|keys| Arc::new(ArcSwap::from_pointee(keys)));
        let files = ConfiguredPaths { tls: tls.cloned(), keys: access.api_keys.clone() };
        Ok(Self {
            credentials,
            keys,
            anonymous: access.anonymous,
            files,
            startup_contents: Texts { pem, keys: text },
        })
    }

    /// The TLS and authentication settings of the client listener. `plaintext` turns TLS off.
    #[must_use]
    pub fn clients(&self, plaintext: bool) -> Authenticator {
        let tls = self.tls_for(ListenerKind::Clients, plaintext);
        // Without TLS or API keys, nobody can authenticate.
        let anonymous = self.anonymous || tls.is_none() && self.keys.is_none();
        Authenticator { tls, keys: self.keys.clone(), anonymous }
    }

    /// The TLS and authentication settings of the admin listener, which accepts no API keys.
    #[must_use]
    pub fn operators(&self, plaintext: bool) -> Authenticator {
        Authenticator { tls: self.tls_for(ListenerKind::Operators, plaintext), ..Authenticator::open() }
    }

    fn tls_for(&self, listener: ListenerKind, plaintext: bool) -> Option<(Credentials, ListenerKind)> {
        let credentials = self.credentials.clone().filter(|_| !plaintext)?;
        credentials.mark_as_server();
        Some((credentials, listener))
    }

    /// Warns if a non-loopback listener has no TLS. `field` is its configuration field.
    pub fn warn_of_plaintext(&self, field: &str, addr: SocketAddr, access: &Authenticator) {
        if addr.ip().is_loopback() || access.tls.is_some() {
            return;
        }
        // The log field `door` names the listener.
        if access.keys.is_some() {
            tracing::warn!(door = field, %addr, "served unencrypted to other machines: API keys can be read in transit");
        } else {
            tracing::warn!(door = field, %addr, "served to other machines without TLS or authentication");
        }
    }
}

fn credentials(tls: &TlsConfig) -> Result<(Pem, Credentials), FileError> {
    let pem = read_pem(tls)?;
    let credentials = Credentials::with_roles(&pem, role_map()?).map_err(|error| tls.file_error(error))?;
    Ok((pem, credentials))
}

/// The process's own certificate, and its files.
struct OwnCertificate(TlsConfig, Credentials);

impl CertificateFiles for OwnCertificate {
    fn read(&self) -> Result<Pem, String> {
        read_pem(&self.0).map_err(|error| error.to_string())
    }

    fn replace(&self, pem: &Pem, now: u64) -> Result<(), String> {
        self.1.replace(pem, now).map_err(|error| self.0.file_error(error).to_string())
    }

    fn name(&self) -> String {
        self.1.name().map(|name| name.to_string()).unwrap_or_default()
    }

    fn not_after(&self) -> (Option<u64>, Option<u64>) {
        (self.1.not_after(), Some(self.1.ca_not_after()))
    }
}

impl TlsConfig {
    fn file_error(&self, error: PemError) -> FileError {
        let (field, path) = self.field_and_path(error.part);
        FileError { field, path: path.to_owned(), message: error.message }
    }

    fn field_and_path(&self, part: Part) -> (&'static str, &Path) {
        match part {
            Part::Ca => ("tls.ca", &self.ca),
            Part::Certificate => ("tls.certificate", &self.certificate),
            Part::Key => ("tls.key", &self.key),
        }
    }
}

fn read_pem(tls: &TlsConfig) -> Result<Pem, FileError> {
    let read = |part| {
        let (field, path) = tls.field_and_path(part);
        read_file(field, path, PEM_BYTES_MAX, "it is empty")
    };
    Ok(Pem { ca: read(Part::Ca)?, certificate: read(Part::Certificate)?, key: read(Part::Key)? })
}

fn read_file(
    field: &'static str,
    path: &Path,
    bytes_max: usize,
    if_empty: &str,
) -> Result<String, FileError> {
    let wrong = |message: String| FileError { field, path: path.to_owned(), message };
    let text = read_text(path, bytes_max).map_err(|error| wrong(error.to_string()))?;
    // A failed or unfinished write leaves an empty file, which must not count as having no key.
    if text.trim().is_empty() { Err(wrong(if_empty.to_owned())) } else { Ok(text) }
}

/// Reads the API key file, and returns its text and the keys.
fn api_keys(path: &Path) -> Result<(String, ApiKeys), FileError> {
    const FIELD: &str = "access.api_keys";
    let text = read_file(FIELD, path, KEYS_BYTES_MAX, "it is empty; to accept no key, write `keys: []`")?;
    let wrong = |message: String| FileError { field: FIELD, path: path.to_owned(), message };
    let records = key_records(&path.display().to_string(), &text).map_err(wrong)?;
    let keys = ApiKeys::new(&records).map_err(|error| wrong(error.to_string()))?;
    Ok((text, keys))
}

/// The records in a file of API keys.
///
/// # Errors
/// What is wrong and where. The message contains no hash.
pub fn key_records(file: &str, text: &str) -> Result<Vec<KeyRecord>, String> {
    let parsed: KeyFile = parse(file, text, "keys: []").map_err(|error| {
        if error.line > 0 {
            format!("line {}: {}: {}", error.line, error.field, error.message)
        } else {
            error.message
        }
    })?;
    Ok(parsed.keys.into_iter().flatten().map(KeyRecord::from).collect())
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct KeyFile {
    /// `None` for a bare `keys:`, which is what deleting the last entry leaves.
    keys: Option<Vec<KeyEntry>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct KeyEntry {
    id: String,
    name: String,
    sha256: String,
    domains: Vec<String>,
}

impl From<KeyEntry> for KeyRecord {
    fn from(entry: KeyEntry) -> Self {
        let KeyEntry { id, name, sha256, domains } = entry;
        Self { id, name, sha256, domains }
    }
}

/// Formats a record as an entry of the API key file.
#[must_use]
pub fn key_entry(record: &KeyRecord) -> String {
    let domains: Vec<_> = record.domains.iter().map(|domain| format!("\"{domain}\"")).collect();
    format!(
        "  - id: \"{}\"\n    name: \"{}\"\n    sha256: \"{}\"\n    domains: [{}]\n",
        record.id,
        record.name,
        record.sha256,
        domains.join(", ")
    )
}

#[cfg(test)]
mod tests;
