//! Who is at the other end of a connection: certificates and the roles in them, API keys, and both ends of TLS.
//!
//! Invariant: a role comes from a certificate of the operator's own CA, or there is none; TLS is 1.3; nothing secret has a
//! `Debug` that shows it. No file is read here and nothing is decided: texts come in, names go out. This is the only crate
//! that knows rustls, rcgen and X.509.

mod connector;
mod credentials;
mod failure;
mod handshake;
mod host_tls;
pub mod issue;
mod keys;
mod name;
mod roles;
mod verify;

pub use connector::Connector;
pub use credentials::{Credentials, Part, Pem, PemError};
pub use failure::{FailureCause, HandshakeFailure};
pub use handshake::{
    Accepted, Callee, ClientStream, Door, HandshakeError, ServerStream, Shown, server_valid_for,
};
pub use host_tls::{HostAcceptor, HostConnector};
pub use keys::{ApiKey, ApiKeys, KeyRecord, KeysError, NewKey};
pub use name::{DOMAINS_MAX, Domains, NAME_BYTES_MAX, Name, NameError, Role, is_name};
pub use roles::{RoleMap, RoleMapError};

#[cfg(test)]
mod tests;
