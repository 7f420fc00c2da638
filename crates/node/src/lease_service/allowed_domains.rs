//! Restricts a sidecar to the domains in its certificate.
//!
//! Invariant: the sidecar gets the rules and secrets of those domains only, and each of its requests must name one of them.
//! A key does not reveal its domain, but computing it needs the domain's secret. Within its domains, the sidecar is trusted
//! to send the right limit parameters.

use std::collections::BTreeSet;
use std::sync::Arc;

use leasehold_front::Caller;
use leasehold_identity::Domains;
use leasehold_limit::KeySecret;
use leasehold_model::TenantId;
use leasehold_wire::lease::RequestBatch;
use tonic::Status;

use crate::rules::ActiveRules;

/// The domains that one sidecar stream may use.
#[derive(Clone, Debug, Default)]
pub(super) struct AllowedDomains {
    /// `None`: every domain is allowed.
    caller: Option<Caller>,
    tenants: BTreeSet<TenantId>,
}

impl AllowedDomains {
    /// `caller` opened the stream. Without authentication it is `None`, and every domain is allowed.
    pub(super) fn of(caller: Option<&Caller>) -> Self {
        let caller = caller.filter(|caller| *caller.domains() != Domains::All).cloned();
        Self { caller, tenants: BTreeSet::new() }
    }

    pub(super) fn has(&self, domain: &str) -> bool {
        self.caller.as_ref().is_none_or(|caller| caller.domains().has(domain))
    }

    /// Derives the allowed tenant ids, by which requests name their domain.
    pub(super) fn derive_tenants(&mut self, secret: &KeySecret) {
        let Some(caller) = &self.caller else { return };
        self.tenants = match caller.domains() {
            Domains::All => BTreeSet::new(),
            Domains::These(these) => these.iter().map(|domain| secret.tenant(domain)).collect(),
        };
    }

    /// Checks that every limit in a message belongs to an allowed domain.
    ///
    /// # Errors
    /// The status that ends the stream. It lists the allowed domains.
    pub(super) fn check(
        &self,
        requests: &RequestBatch,
        active: Option<&Arc<ActiveRules>>,
    ) -> Result<(), Status> {
        let Some(caller) = &self.caller else { return Ok(()) };
        let other = requests.limits.iter().position(|limit| !self.tenants.contains(&limit.spec.tenant));
        let Some(index) = other else { return Ok(()) };
        let tenant = requests.limits[index].spec.tenant;
        let named = active
            .and_then(|active| active.book.domains.values().find(|domain| domain.secret.tenant() == tenant));
        let domain =
            named.map_or_else(|| "another domain".to_owned(), |domain| format!("domain {:?}", domain.name));
        Err(Status::permission_denied(format!(
            "limits[{index}]: {} may spend {}, not {domain}",
            caller.display_name(),
            caller.domains()
        )))
    }
}
