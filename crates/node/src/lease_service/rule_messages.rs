//! Splits the active rules into messages for a sidecar. They are built one at a time, because a node has many sidecars and a
//! rule set can be large. A sidecar gets only the rules and secrets of its allowed domains.

use std::sync::Arc;

use leasehold_decide::Region;
use leasehold_limit::KeySecret;
use leasehold_placement::ShareMap;
use leasehold_wire::lease::{DomainRules, RULES_PER_MESSAGE_BYTES_MAX, RuleSet, StreamResponse};

use super::HomeShards;
use super::allowed_domains::AllowedDomains;
use crate::rules::ActiveRules;

/// A cursor over the messages of one rule set.
#[derive(Debug)]
pub(super) struct RuleMessages {
    active: Arc<ActiveRules>,
    /// Identifies the root secret that the domains' secrets are derived from.
    origin: [u8; 16],
    /// The shard count, and the shards whose home is this node's region.
    home: HomeShards,
    allowed_domains: AllowedDomains,
    /// Sent before the rules.
    share_map: Option<ShareMap>,
    /// The number of domains sent so far.
    sent: usize,
    ended: bool,
}

impl RuleMessages {
    pub(super) fn new(
        active: Arc<ActiveRules>,
        secret: &KeySecret,
        home: HomeShards,
        allowed_domains: AllowedDomains,
    ) -> Self {
        let share_map = active.region.as_ref().and_then(Region::share_map).cloned();
        Self { active, origin: secret.origin(), home, allowed_domains, share_map, sent: 0, ended: false }
    }

    /// Adapts to the stream's feature level. A sidecar that predates regional copies addresses shares, which the node
    /// redirects.
    pub(super) fn at_level(self, level: u32) -> Self {
        if level >= leasehold_wire::lease::COPIES_LEVEL {
            self
        } else {
            Self { share_map: self.share_map.map(ShareMap::divided), ..self }
        }
    }

    pub(super) const fn is_finished(&self) -> bool {
        self.ended
    }

    /// The next message: as many files as fit, one at least.
    pub(super) fn next(&mut self) -> StreamResponse {
        if let Some(map) = self.share_map.take() {
            return StreamResponse::ShareMap(map);
        }
        let home_shards = if self.sent == 0 { self.home.in_region.clone() } else { Vec::new() };
        let (mut domains, mut bytes) = (Vec::new(), 0);
        let allowed = self.active.book.domains.iter().filter(|(name, _)| self.allowed_domains.has(name));
        let mut remaining = allowed.map(|(_, domain)| domain).skip(self.sent).peekable();
        while let Some(domain) = remaining.peek() {
            bytes += domain.source.len();
            if bytes > RULES_PER_MESSAGE_BYTES_MAX && !domains.is_empty() {
                break;
            }
            domains.push(DomainRules { secret: domain.secret.clone(), text: domain.source.to_string() });
            remaining.next();
        }
        self.ended = remaining.peek().is_none();
        self.sent += domains.len();
        StreamResponse::Rules(RuleSet {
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
