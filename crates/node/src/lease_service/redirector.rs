//! Redirects requests for a global counter to the regional copy or share that the cluster keeps it in.
//!
//! Such requests come from older sidecars, or from those that have not received the [`ShareMap`]
//! yet. Invariant: the region follows from the request alone, so a request that is sent again
//! through another node is the same request. A request that names no region goes to the key's
//! *home*, which the map derives from the key.
//!
//! A rollback is the exception. It names no limit, so it follows the check that this stream has redirected.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use leasehold_limit::late::WhenLate;
use leasehold_limit::rules::{Rule, RuleBook, Scope};
use leasehold_limit::{CommitMode, Consistency, Limit, RegionCopy, RegionShare};
use leasehold_model::{Key, RulesVersion, TenantId};
use leasehold_placement::ShareMap;
use leasehold_shard::LimitSpec;
use leasehold_wire::lease::{RequestBatch, RequestKind, RequestedLimit};

/// The number of limits whose rules one stream caches. A full cache is cleared.
const CACHE_MAX: usize = 1 << 10;
/// The number of redirected keys that one stream remembers. At the bound all are forgotten, and the rollback of a check that is
/// in flight wastes its tokens.
const REDIRECTED_MAX: usize = 16 << 10;

/// Rewrites the requests of one stream, and caches the rules that it looks up.
#[derive(Debug, Default)]
pub(super) struct Redirector {
    version: RulesVersion,
    /// The global rules with each limit. A request carries the limit's parameters, but not its rule.
    rules: BTreeMap<(TenantId, Limit), Vec<Arc<Rule>>>,
    /// The keys that were charged in place of those in checks that may be rolled back.
    redirected: BTreeMap<Key, Key>,
}

impl Redirector {
    /// Rewrites the keys and limits of `asks`. A sidecar that `knows_map` names the right keys in its resets by itself.
    pub(super) fn redirect(
        &mut self,
        asks: &mut RequestBatch,
        book: &RuleBook,
        map: &ShareMap,
        knows_map: bool,
    ) {
        let RequestBatch { limits, asks, .. } = asks;
        let (limits_sent, mut positions) = (limits.len(), BTreeMap::new());
        let may_roll_back = limits.iter().any(|limit| limit.spec.limit.when_late() == WhenLate::RollBack);
        let mut redirect = |this: &mut Self, key: &mut Key, position: &mut u32| {
            let index = usize::try_from(*position).ok().filter(|&index| index < limits_sent)?;
            let RequestedLimit { spec, scope: Scope::Global } = &limits[index] else { return None };
            // In a replicated map each region has a copy of the counter, and otherwise a share.
            let (region, limit) = if map.is_replicated() {
                this.copy(*key, spec, book, map)?
            } else {
                this.share(*key, spec, book, map)?
            };
            let (spec, next) = (LimitSpec { limit, ..*spec }, u32::try_from(limits.len()).ok()?);
            *position = *positions.entry((index, region)).or_insert_with(|| {
                limits.push(RequestedLimit { spec, scope: Scope::Global });
                next
            });
            *key = map.key(*key, region);
            Some(())
        };
        for ask in asks {
            match &mut ask.what {
                RequestKind::Lease(lease) => drop(redirect(self, &mut lease.key, &mut lease.limit)),
                RequestKind::Acquire(demands) | RequestKind::Preview(demands) => {
                    for demand in demands {
                        let sent = demand.key;
                        if redirect(self, &mut demand.key, &mut demand.limit).is_some() && may_roll_back {
                            self.remember(sent, demand.key);
                        }
                    }
                }
                RequestKind::Refund(items) => {
                    for item in items {
                        let charged = self.redirected.get(&item.key).filter(|&&key| map.holds(key));
                        item.key = charged.copied().unwrap_or(item.key);
                    }
                }
                RequestKind::Reset(keys) if !knows_map && map.is_replicated() => {
                    let copies: BTreeSet<_> = keys.iter().map(|&key| map.key(key, map.home(key))).collect();
                    keys.extend(copies);
                }
                RequestKind::Reset(keys) if !knows_map => {
                    *keys = keys.iter().flat_map(|&key| map.keys(key).chain([key])).collect();
                }
                // `Later` is a kind of request from a newer version.
                RequestKind::Reset(_) | RequestKind::Later => {}
            }
        }
    }

    fn remember(&mut self, sent: Key, charged: Key) {
        if self.redirected.len() >= REDIRECTED_MAX {
            self.redirected.clear();
        }
        self.redirected.insert(sent, charged);
    }

    /// The region and limit of the copy to charge. `None`: the request names it already.
    /// Under `Eventual` consistency, unlike `Strict`, a region decides only by the usage that has reached it.
    fn copy(&mut self, key: Key, spec: &LimitSpec, book: &RuleBook, map: &ShareMap) -> Option<(u8, Limit)> {
        let limit = &spec.limit;
        let consistency = match limit.region_copy() {
            // `holds`: the key was derived from this map.
            Some(_) if map.holds(key) => return None,
            Some(copy) => copy.consistency(),
            // Strict is safe for any rule. Unknown parameters belong to earlier rules, or came with the request.
            None => self
                .rules(spec, book)
                .iter()
                .filter_map(|rule| rule.consistency(limit))
                .max_by_key(|&one| (one == Consistency::Strict, one == Consistency::Eventual))
                .unwrap_or(if spec.version == book.version {
                    Consistency::Eventual
                } else {
                    Consistency::Strict
                }),
        };
        let share = limit.region_share().filter(|share| share.regions() == map.regions());
        let region = share.map_or_else(|| map.home(key), RegionShare::region);
        Some((region, limit.clone().with_region_copy(RegionCopy::new(region, map.regions(), consistency)?)))
    }

    /// The region and limit of the share to charge. `None`: the request names it already, or the limit is not divided.
    fn share(&mut self, key: Key, spec: &LimitSpec, book: &RuleBook, map: &ShareMap) -> Option<(u8, Limit)> {
        let limit = &spec.limit;
        let always_commits_first = limit.commit_mode() == CommitMode::WriteThrough;
        if limit.region_share().is_some() || limit.region_copy().is_some() || always_commits_first {
            return None;
        }
        let share = limit.clone().with_region_share(RegionShare::new(map.home(key), map.regions())?)?;
        let has_shares = self.rules(spec, book).iter().map(|rule| rule.has_region_shares()).min();
        has_shares.unwrap_or(spec.version != book.version).then(|| (map.home(key), share))
    }

    fn rules(&mut self, LimitSpec { tenant, limit, .. }: &LimitSpec, book: &RuleBook) -> &[Arc<Rule>] {
        if self.version != book.version || self.rules.len() >= CACHE_MAX {
            (self.version, self.rules) = (book.version, BTreeMap::new());
        }
        let without_request_options = limit.stored();
        self.rules.entry((*tenant, without_request_options)).or_insert_with(|| {
            let rules = book.domains.values().flat_map(|domain| &domain.rules);
            rules
                .filter(|rule| {
                    rule.tenant == *tenant && rule.scope == Scope::Global && has_parameters(rule, limit)
                })
                .cloned()
                .collect()
        })
    }
}

fn has_parameters(rule: &Rule, limit: &Limit) -> bool {
    let overrides = rule.overrides.values().map(|other| (&other.limit, &other.escrow));
    let mut all = [(&rule.limit, &rule.escrow)].into_iter().chain(overrides);
    let is_like = |own: &Limit| match limit.region_share() {
        Some(share) => own.clone().with_region_share(share).is_some_and(|own| own.has_same_parameters(limit)),
        None => own.has_same_parameters(limit),
    };
    // `escrow.owner` is the limit that the owner enforces beside the reserve.
    all.any(|(whole, escrow)| is_like(escrow.as_ref().map_or(whole, |escrow| &escrow.owner)))
}

#[cfg(test)]
mod tests;
