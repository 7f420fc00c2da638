//! Validating deserializers for a sidecar's fields. Each error message has its fix after a semicolon.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use leasehold_client::stream::Address;
use leasehold_lease::{LIFETIME_MAX, LIFETIME_MIN};
use leasehold_service::config::fields::{millis, parse_listen};
use serde::de::{Deserialize, Deserializer, Error};
use serde::ser::{Serialize, Serializer};

use super::Mode;

/// Bounds the connection attempts while no node is reachable.
const UPSTREAMS_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 128;
/// The same limit as on nodes.
const REGION_BYTES_MAX: usize = 64;
/// The system's limit, less room for the temporary name under which the socket is created.
const SOCKET_PATH_BYTES_MAX: usize = 90;
const TIMEOUT_MS_MAX: u64 = 60_000;
/// Bounds `horizon_ms`, the period of demand that a lease is sized for, and `idle_ms`, after which unused
/// tokens are returned.
const HORIZON_MS_MAX: u64 = 60_000;

/// Validated one by one, so that an error points at the address's own line.
struct Upstream(Address);

impl<'de> Deserialize<'de> for Upstream {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        // The scheme of a bare address is chosen once `tls` has been read.
        parse_upstream(&text, false).map(Self).map_err(D::Error::custom)
    }
}

/// A node's address. A bare `HOST:PORT` uses TLS if the sidecar has certificates.
///
/// # Errors
/// What is wrong and what to write instead.
pub fn parse_upstream(text: &str, has_certificates: bool) -> Result<Address, String> {
    let scheme = if has_certificates { "https" } else { "http" };
    text.parse().or_else(|_| format!("{scheme}://{text}").parse()).map_err(|_| {
        format!("{text:?} is not a node's address; write HOST:PORT, https://HOST:PORT, http://HOST:PORT or unix:/PATH")
    })
}

pub(super) fn upstreams<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Address>, D::Error> {
    let upstreams = Vec::<Upstream>::deserialize(deserializer)?;
    match upstreams.len() {
        0 => Err(D::Error::custom("no node to lease from; write for example [http://127.0.0.1:7600]")),
        count if count > UPSTREAMS_MAX => {
            Err(D::Error::custom(format!("{count} nodes; name at most {UPSTREAMS_MAX} of the cluster")))
        }
        _ => Ok(upstreams.into_iter().map(|Upstream(address)| address).collect()),
    }
}

pub(super) fn name<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let name = String::deserialize(deserializer)?;
    check_name(&name).map_err(D::Error::custom)?;
    Ok(name)
}

pub(super) fn check_name(name: &str) -> Result<(), String> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.chars().any(char::is_control) {
        return Err(format!("{name:?} is not a name; use 1 to {NAME_BYTES_MAX} bytes of text"));
    }
    Ok(())
}

pub(super) fn region<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    let region = Option::<String>::deserialize(deserializer)?;
    region.as_deref().map_or(Ok(()), check_region).map_err(D::Error::custom)?;
    Ok(region)
}

pub(super) fn check_region(region: &str) -> Result<(), String> {
    if region.is_empty() || region.len() > REGION_BYTES_MAX || region.chars().any(char::is_control) {
        return Err(format!(
            "{region:?} is not a region; write cluster.region of the nodes near this sidecar, or null for any node"
        ));
    }
    Ok(())
}

pub(super) fn socket_addr<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<SocketAddr>, D::Error> {
    let Some(text) = Option::<String>::deserialize(deserializer)? else { return Ok(None) };
    parse_listen(&text).map(Some).map_err(|_| {
        D::Error::custom(format!(
            "{text:?} is not an address with a port; write for example 127.0.0.1:7680, or null for no port"
        ))
    })
}

pub(super) fn socket_path<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<PathBuf>, D::Error> {
    let Some(text) = Option::<String>::deserialize(deserializer)? else { return Ok(None) };
    let path = PathBuf::from(text);
    check_socket_path(&path).map_err(D::Error::custom)?;
    Ok(Some(path))
}

pub(super) fn check_socket_path(path: &Path) -> Result<(), String> {
    if path.is_absolute() && path.as_os_str().len() <= SOCKET_PATH_BYTES_MAX {
        return Ok(());
    }
    Err(format!(
        "{} is not a socket path; write an absolute path, such as /run/leasehold/edge.sock, of at most \
         {SOCKET_PATH_BYTES_MAX} bytes",
        path.display()
    ))
}

impl<'de> Deserialize<'de> for Mode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let digits = text.trim_start_matches("0o");
        let mode = u32::from_str_radix(digits, 8).ok().filter(|mode| *mode <= 0o777 && digits.len() >= 3);
        mode.map(Self).ok_or_else(|| {
            D::Error::custom(format!(
                "{text:?} is not a file mode; write octal digits in quotes, such as \"0660\""
            ))
        })
    }
}

impl Serialize for Mode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{:04o}", self.0))
    }
}

pub(super) fn patience_ms<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    millis(deserializer, 1, TIMEOUT_MS_MAX)
}

pub(super) fn horizon_ms<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    millis(deserializer, 1, HORIZON_MS_MAX)
}

pub(super) fn lifetime_ms<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    millis(deserializer, LIFETIME_MIN.millis_ceil(), LIFETIME_MAX.millis_ceil())
}
