//! Who asks, where a door knows it: what their certificate or key says, and whose limits they may spend.
//!
//! Invariant: it stands in a request's extensions only if the door asked who is there. A door without certificates and keys
//! knows nobody and refuses nobody.

use std::sync::Arc;

use http::Extensions;
use leasehold_identity::{ApiKey, Domains, Name, Role};

use crate::CheckError;
use crate::access::{RESETTERS, Roles};

/// Somebody who was let in.
#[derive(Clone, Debug)]
pub enum Caller {
    /// By certificate.
    Certified(Arc<Name>),
    /// By API key.
    Keyed(Arc<ApiKey>),
    /// Unknown, where the configuration lets such in.
    Anonymous,
}

impl Caller {
    /// What they count as.
    pub(crate) fn roles(&self) -> Roles {
        match self {
            Self::Certified(name) => Roles::of(name.role),
            Self::Keyed(_) | Self::Anonymous => Roles::CLIENT,
        }
    }

    /// Whose limits they may spend.
    #[must_use]
    pub fn domains(&self) -> &Domains {
        match self {
            Self::Certified(name) => &name.domains,
            Self::Keyed(key) => &key.domains,
            Self::Anonymous => &Domains::All,
        }
    }

    /// For a sentence.
    #[must_use]
    pub fn who(&self) -> String {
        match self {
            Self::Certified(name) => name.who(),
            Self::Keyed(key) => format!("API key {}", key.name),
            Self::Anonymous => "an unknown caller".to_owned(),
        }
    }
}

/// Whether whoever sent the request may see whose keys were asked for, rather than hashes.
///
/// # Errors
/// [`CheckError::Forbidden`] names the role that it takes.
pub(crate) fn may_see_values(caller: Option<&Caller>) -> Result<(), CheckError> {
    match caller {
        Some(caller) if !caller.roles().meets(Roles::of(Role::Admin)) => {
            let text = format!("show_values: {} may not see values of keys; it takes admin", caller.who());
            Err(CheckError::Forbidden(text))
        }
        Some(_) | None => Ok(()),
    }
}

/// Whether the caller's role allows resetting counters.
pub(crate) fn may_reset(extensions: &Extensions) -> bool {
    extensions.get::<Caller>().is_none_or(|caller| caller.roles().meets(RESETTERS))
}

/// Whether whoever sent the request may ask about a domain.
///
/// # Errors
/// [`CheckError::Forbidden`] says whose limits they may spend.
pub(crate) fn may_ask(extensions: &Extensions, domain: &str) -> Result<(), CheckError> {
    match extensions.get::<Caller>() {
        Some(caller) if !caller.domains().has(domain) => Err(CheckError::Forbidden(format!(
            "domain: {} may use {}, not {domain:?}",
            caller.who(),
            caller.domains()
        ))),
        Some(_) | None => Ok(()),
    }
}
