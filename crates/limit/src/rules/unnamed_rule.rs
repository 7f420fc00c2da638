//! The rule behind limits that no native rule file declares: Envoy's overrides and envoyproxy/ratelimit descriptors.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Domain, EDGES_DEFAULT, Lease, Rule, RuleOptions, Scope};
use crate::{Limit, RuleKeys};

impl Domain {
    /// A nameless rule without conditions, with `lease: never`, that fails as the domain declares.
    #[must_use]
    pub fn bare_rule(&self, keys: RuleKeys, limit: Arc<Limit>) -> Rule {
        Rule {
            name: Arc::from(""),
            domain: Arc::clone(&self.name),
            tenant: self.secret.tenant(),
            when: Vec::new(),
            per: Vec::new(),
            limit,
            overrides: BTreeMap::new(),
            keys,
            lease: Lease::Never,
            max_overshoot_ppm: 0,
            local_share_ppm: 0,
            edges: EDGES_DEFAULT,
            escrow: None,
            scope: Scope::Global,
            on_unavailable: self.on_unavailable(),
            shadow: false,
            options: RuleOptions::default(),
        }
    }
}
