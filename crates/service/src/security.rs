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
use leasehold_front::{Entrance, SharedKeys};
use leasehold_identity::{ApiKeys, Credentials, Door, KeyRecord, Part, Pem};
use serde::Deserialize;

use crate::config::read::parse;
use crate::config::{AccessConfig, TlsConfig};
use crate::files::read_text;

pub use handshakes::handshake_logger;
pub use roles::role_map;
pub use watch::{RELOADED_WITHIN, Watch};

/// Bytes of a PEM file: some dozens of certificates.
const PEM_BYTES_MAX: usize = 256 << 10;

/// Bytes of the file with API keys: as many as are taken.
const KEYS_BYTES_MAX: usize = 4 << 20;

/// A file that can't be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field} {path}: {message}", path = path.display())]
pub struct FileError {
    /// The field of the configuration that names it.
    pub field: &'static str,
    /// The file.
    pub path: PathBuf,
    /// What is wrong and what it must hold.
    pub message: String,
}

/// What the process shows, and asks of others.
#[derive(Clone, Debug, Default)]
pub struct Security {
    /// Its certificate and whom it trusts; none: nothing is encrypted.
    pub credentials: Option<Credentials>,
    keys: Option<SharedKeys>,
    anonymous: bool,
    files: Files,
    first: Texts,
}

/// What the files held at start: whatever differs from it is a change, however soon it came.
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

/// Where it comes from.
#[derive(Clone, Debug, Default)]
struct Files {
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
        let files = Files { tls: tls.cloned(), keys: access.api_keys.clone() };
        Ok(Self { credentials, keys, anonymous: access.anonymous, files, first: Texts { pem, keys: text } })
    }

    /// What the clients' door asks of whoever comes; `plaintext`: whether it is to be served unencrypted.
    #[must_use]
    pub fn clients(&self, plaintext: bool) -> Entrance {
        let tls = self.at(Door::Clients, plaintext);
        // Who has nothing to be asked for is let in.
        let anonymous = self.anonymous || tls.is_none() && self.keys.is_none();
        Entrance { tls, keys: self.keys.clone(), anonymous }
    }

    /// What the operators' door asks of whoever comes. Keys don't open it.
    #[must_use]
    pub fn operators(&self, plaintext: bool) -> Entrance {
        Entrance { tls: self.at(Door::Operators, plaintext), ..Entrance::open() }
    }

    fn at(&self, door: Door, plaintext: bool) -> Option<(Credentials, Door)> {
        self.credentials.clone().filter(|_| !plaintext).map(|credentials| (credentials, door))
    }

    /// Says at start that a door is open to other machines: once more than the configuration did.
    pub fn warn_of_plaintext(&self, door: &str, addr: SocketAddr, entrance: &Entrance) {
        if addr.ip().is_loopback() || entrance.tls.is_some() {
            return;
        }
        if entrance.keys.is_some() {
            tracing::warn!(door, %addr, "served unencrypted to other machines: API keys can be read on the way");
        } else {
            tracing::warn!(door, %addr, "served to other machines without TLS or authentication");
        }
    }
}

fn credentials(tls: &TlsConfig) -> Result<(Pem, Credentials), FileError> {
    let pem = read_pem(tls)?;
    let credentials = Credentials::with_roles(&pem, role_map()?).map_err(|error| {
        let (field, path) = tls.part(error.part);
        FileError { field, path: path.to_owned(), message: error.message }
    })?;
    Ok((pem, credentials))
}

impl TlsConfig {
    fn part(&self, part: Part) -> (&'static str, &Path) {
        match part {
            Part::Ca => ("tls.ca", &self.ca),
            Part::Certificate => ("tls.certificate", &self.certificate),
            Part::Key => ("tls.key", &self.key),
        }
    }
}

fn read_pem(tls: &TlsConfig) -> Result<Pem, FileError> {
    let read = |part| {
        let (field, path) = tls.part(part);
        read_file(field, path, PEM_BYTES_MAX)
    };
    Ok(Pem { ca: read(Part::Ca)?, certificate: read(Part::Certificate)?, key: read(Part::Key)? })
}

fn read_file(field: &'static str, path: &Path, bytes_max: usize) -> Result<String, FileError> {
    let wrong = |message: String| FileError { field, path: path.to_owned(), message };
    let text = read_text(path, bytes_max).map_err(|error| wrong(error.to_string()))?;
    // Without a word an empty file of a key would count as none.
    if text.trim().is_empty() { Err(wrong("it is empty".to_owned())) } else { Ok(text) }
}

/// Reads the file with API keys: its text, and what is in it.
fn api_keys(path: &Path) -> Result<(String, ApiKeys), FileError> {
    const FIELD: &str = "access.api_keys";
    let text = read_file(FIELD, path, KEYS_BYTES_MAX)?;
    let wrong = |message: String| FileError { field: FIELD, path: path.to_owned(), message };
    let records = key_records(&path.display().to_string(), &text).map_err(wrong)?;
    let keys = ApiKeys::new(&records).map_err(|error| wrong(error.to_string()))?;
    Ok((text, keys))
}

/// The records in a file of API keys.
///
/// # Errors
/// What is wrong and where. It repeats no hash.
pub fn key_records(file: &str, text: &str) -> Result<Vec<KeyRecord>, String> {
    let parsed: KeyFile = parse(file, text, "keys: []").map_err(|error| {
        if error.line > 0 {
            format!("line {}: {}: {}", error.line, error.field, error.message)
        } else {
            error.message
        }
    })?;
    Ok(parsed.keys.into_iter().map(KeyRecord::from).collect())
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct KeyFile {
    keys: Vec<KeyEntry>,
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

/// A record as a file has it.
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
