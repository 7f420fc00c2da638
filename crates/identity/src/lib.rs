//! Authentication: TLS, the roles in certificates, and API keys.
//!
//! Invariant: a role comes only from a certificate of the operator's CA, only TLS 1.3 is used, and no `Debug` prints a
//! secret. This crate reads no files and makes no authorization decisions. It is the only user of rustls, rcgen and
//! X.509.

mod connector;
mod credentials;
mod failure;
mod handshake;
mod host_tls;
pub mod issue;
mod keys;
mod name;
mod renamed;
mod roles;
mod verify;

pub use connector::Connector;
// `Part` names one of the PEM files: the CA, the certificate or the key.
pub use credentials::{Credentials, EXPIRY_WARNING_SECONDS, Part, Pem, PemError};
pub use failure::{FailureCause, HandshakeFailure};
// `Callee` is the kind of server that a client expects.
pub use handshake::{
    Accepted, Callee, ClientStream, HandshakeError, ListenerKind, PeerCertificate, ServerStream,
    server_valid_for,
};
// Former names.
pub use handshake::{ListenerKind as Door, PeerCertificate as Shown};
// TLS that verifies host names instead of roles, as envoyproxy/ratelimit does.
pub use host_tls::{HostAcceptor, HostConnector, client_valid_for};
pub use keys::{ApiKey, ApiKeys, KeyRecord, KeysError, NewKey};
// A `Name` is the identity in a certificate.
pub use name::{DOMAINS_MAX, Domains, NAME_BYTES_MAX, Name, NameError, Role, is_name};
pub use roles::{RoleMap, RoleMapError};

#[cfg(test)]
mod tests;
