//! The authenticated caller of a request, and the authorization checks that depend on the request's content.
//!
//! Invariant: a request has a [`Caller`] extension only if its listener authenticates. Without one, every check here
//! passes.

use std::sync::Arc;

use http::Extensions;
use leasehold_identity::{ApiKey, Domains, Name, Role};

use crate::CheckError;
use crate::access::{RESETTING_ROLES, Roles};

/// The identity of an accepted caller.
#[derive(Clone, Debug)]
pub enum Caller {
    /// Authenticated by a client certificate.
    Certified(Arc<Name>),
    /// Authenticated by an API key.
    Keyed(Arc<ApiKey>),
    /// Without credentials, on a listener that allows this.
    Anonymous,
}

impl Caller {
    pub(crate) fn roles(&self) -> Roles {
        match self {
            Self::Certified(name) => Roles::of(name.role),
            Self::Keyed(_) | Self::Anonymous => Roles::CLIENT,
        }
    }

    /// The domains that the caller may use.
    #[must_use]
    pub fn domains(&self) -> &Domains {
        match self {
            Self::Certified(name) => &name.domains,
            Self::Keyed(key) => &key.domains,
            Self::Anonymous => &Domains::All,
        }
    }

    /// The caller's name for error messages and the audit log.
    #[must_use]
    pub fn display_name(&self) -> String {
        match self {
            Self::Certified(name) => name.display_name(),
            Self::Keyed(key) => format!("API key {}", key.name),
            Self::Anonymous => "an unknown caller".to_owned(),
        }
    }
}

/// Checks that the caller may see the attribute values behind hashed counter keys.
///
/// # Errors
/// [`CheckError::Forbidden`] names the required role.
pub(crate) fn may_see_values(caller: Option<&Caller>) -> Result<(), CheckError> {
    match caller {
        Some(caller) if !caller.roles().intersects(Roles::of(Role::Admin)) => {
            let text =
                format!("show_values: {} may not see values of keys; it takes admin", caller.display_name());
            Err(CheckError::Forbidden(text))
        }
        Some(_) | None => Ok(()),
    }
}

/// Whether the caller's role allows resetting counters.
pub(crate) fn may_reset(extensions: &Extensions) -> bool {
    extensions.get::<Caller>().is_none_or(|caller| caller.roles().intersects(RESETTING_ROLES))
}

/// Checks that the caller may use a domain.
///
/// # Errors
/// [`CheckError::Forbidden`] lists the caller's domains.
pub(crate) fn may_use_domain(extensions: &Extensions, domain: &str) -> Result<(), CheckError> {
    match extensions.get::<Caller>() {
        Some(caller) if !caller.domains().has(domain) => Err(CheckError::Forbidden(format!(
            "domain: {} may use {}, not {domain:?}",
            caller.display_name(),
            caller.domains()
        ))),
        Some(_) | None => Ok(()),
    }
}
