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
use leasehold_wire::lease::{RequestBatch, RequestKind, RequestedLimit};

use super::plan::limit_at;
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

    /// Removes the requests that use a limit of another domain. `None` if the message has no such limit.
    ///
    /// A sidecar sends them in good faith for a while after its certificate has lost a domain, or its nodes their secret.
    pub(super) fn remove_forbidden(
        &self,
        RequestBatch { limits, asks, .. }: &mut RequestBatch,
        active: Option<&Arc<ActiveRules>>,
    ) -> Option<Forbidden> {
        let caller = self.caller.as_ref()?;
        let is_forbidden = |limit: &RequestedLimit| !self.tenants.contains(&limit.spec.tenant);
        let index = limits.iter().position(is_forbidden)?;
        let is_forbidden_at = |index| limit_at(limits, index).is_none_or(is_forbidden);
        let removed = asks.extract_if(.., |ask| match &ask.what {
            RequestKind::Lease(lease) => is_forbidden_at(lease.limit),
            RequestKind::Acquire(demands) | RequestKind::Preview(demands) => {
                demands.iter().any(|demand| is_forbidden_at(demand.limit))
            }
            RequestKind::Refund(_) | RequestKind::Reset(_) | RequestKind::Later => false,
        });
        let tags = removed.map(|ask| ask.tag).collect();
        let named = domain_name(active, limits[index].spec.tenant);
        let domain = named.map_or_else(|| "another domain".to_owned(), |name| format!("domain {name:?}"));
        let (name, allowed) = (caller.display_name(), caller.domains());
        let reason = format!("limits[{index}]: {name} may spend {allowed}, not {domain}");
        Some(Forbidden { tags, reason, domain_exists: named.is_some() })
    }
}

/// The name of a tenant's domain, if it has rules. This hashes every domain.
pub(super) fn domain_name(active: Option<&Arc<ActiveRules>>, tenant: TenantId) -> Option<&Arc<str>> {
    active?.book.domains.values().find(|domain| domain.secret.tenant() == tenant).map(|domain| &domain.name)
}

/// The requests of one message that a sidecar may not make.
pub(super) struct Forbidden {
    pub(super) tags: Vec<u64>,
    /// Names the first forbidden domain, and lists the allowed ones.
    pub(super) reason: String,
    pub(super) domain_exists: bool,
}
