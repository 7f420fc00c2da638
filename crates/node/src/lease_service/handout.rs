//! The rules in force as messages for an edge, one at a time: a node has many edges, and sets may be large. An edge that is
//! bound to domains gets theirs alone, with secrets that name no others' counters.

use std::sync::Arc;

use leasehold_decide::Region;
use leasehold_limit::KeySecret;
use leasehold_placement::ShareMap;
use leasehold_wire::lease::{DomainRules, LeaseResponse, RULES_PER_MESSAGE_BYTES_MAX, RuleSet};

use super::Home;
use super::bound::Bound;
use crate::rules::Active;

/// What is left to be told of a rule set.
#[derive(Debug)]
pub(super) struct Handout {
    active: Arc<Active>,
    /// Of the secret that the domains' follow from.
    origin: [u8; 16],
    home: Home,
    bound: Bound,
    /// Sent before the rules.
    share_map: Option<ShareMap>,
    /// Rule files told.
    told: usize,
    ended: bool,
}

impl Handout {
    pub(super) fn new(active: Arc<Active>, secret: &KeySecret, home: Home, bound: Bound) -> Self {
        let share_map = active.region.as_ref().and_then(Region::share_map).cloned();
        Self { active, origin: secret.origin(), home, bound, share_map, told: 0, ended: false }
    }

    /// For a stream of this feature level. A sidecar that predates copies names shares, which the node redirects.
    pub(super) fn at_level(self, level: u32) -> Self {
        if level >= leasehold_wire::lease::COPIES_LEVEL {
            self
        } else {
            Self { share_map: self.share_map.map(ShareMap::divided), ..self }
        }
    }

    /// Whether everything is told.
    pub(super) const fn is_over(&self) -> bool {
        self.ended
    }

    /// The next message: as many files as fit, one at least.
    pub(super) fn next(&mut self) -> LeaseResponse {
        if let Some(map) = self.share_map.take() {
            return LeaseResponse::ShareMap(map);
        }
        let home_shards = if self.told == 0 { self.home.here.clone() } else { Vec::new() };
        let (mut domains, mut bytes) = (Vec::new(), 0);
        let theirs = self.active.book.domains.iter().filter(|(name, _)| self.bound.has(name));
        let mut left = theirs.map(|(_, domain)| domain).skip(self.told).peekable();
        while let Some(domain) = left.peek() {
            bytes += domain.source.len();
            if bytes > RULES_PER_MESSAGE_BYTES_MAX && !domains.is_empty() {
                break;
            }
            domains.push(DomainRules { secret: domain.secret.clone(), text: domain.source.to_string() });
            left.next();
        }
        self.ended = left.peek().is_none();
        self.told += domains.len();
        LeaseResponse::Rules(RuleSet {
            version: self.active.book.version,
            since: self.active.book.since,
            origin: self.origin,
            domains,
            more: !self.ended,
            shards: self.home.shards,
            home_shards,
        })
    }
}

#[cfg(test)]
mod tests;
