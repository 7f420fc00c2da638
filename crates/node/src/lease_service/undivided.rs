//! Redirects requests for a whole global counter to one of its regional shares.
//!
//! They come from sidecars that predate shares, or have not received the share map yet. Invariant: the share follows from
//! the key alone, so a request that is sent again through another node is the same request.

use std::collections::BTreeMap;

use leasehold_limit::rules::{Rule, RuleBook, Scope};
use leasehold_limit::{CommitMode, Limit, RegionShare};
use leasehold_model::{Key, RulesVersion, TenantId};
use leasehold_placement::ShareMap;
use leasehold_shard::LimitSpec;
use leasehold_wire::lease::{AskedLimit, Asks, What};

/// Limits whose rules one stream remembers. At the bound it starts again.
const KNOWN_MAX: usize = 1 << 10;

/// See the module. One for each stream.
#[derive(Debug, Default)]
pub(super) struct Undivided {
    version: RulesVersion,
    /// Whether the global rules with these numbers all have shares. `None`: there is no such rule.
    has_shares: BTreeMap<(TenantId, Limit), Option<bool>>,
}

impl Undivided {
    /// Rewrites the keys and limits of `asks`. A sidecar that `knows_shares` names them in its resets by itself.
    pub(super) fn redirect(&mut self, asks: &mut Asks, book: &RuleBook, map: &ShareMap, knows_shares: bool) {
        let is_divided: Vec<bool> =
            asks.limits.iter().map(|asked| self.is_divided(asked, book, map)).collect();
        let Asks { limits, asks, .. } = asks;
        let mut share_limits = BTreeMap::new();
        let mut redirect = |key: &mut Key, position: &mut u32| {
            let index =
                usize::try_from(*position).ok().filter(|&index| is_divided.get(index) == Some(&true))?;
            let share = RegionShare::new(map.home(*key), map.regions())?;
            let AskedLimit { spec, scope } = limits[index].clone();
            let spec = LimitSpec { limit: spec.limit.with_region_share(share)?, ..spec };
            let next = u32::try_from(limits.len()).ok()?;
            *position = *share_limits.entry((index, share)).or_insert_with(|| {
                limits.push(AskedLimit { spec, scope });
                next
            });
            *key = map.key(*key, share.region());
            Some(())
        };
        for ask in asks {
            match &mut ask.what {
                What::Lease(lease) => drop(redirect(&mut lease.key, &mut lease.limit)),
                What::Acquire(demands) | What::Preview(demands) => {
                    for demand in demands {
                        redirect(&mut demand.key, &mut demand.limit);
                    }
                }
                What::Reset(keys) if !knows_shares => {
                    *keys = keys.iter().flat_map(|&key| map.keys(key).chain([key])).collect();
                }
                What::Reset(_) | What::Refund(_) | What::Later => {}
            }
        }
    }

    /// A request names its limit's numbers, but not its rule.
    fn is_divided(
        &mut self,
        AskedLimit { spec, scope }: &AskedLimit,
        book: &RuleBook,
        map: &ShareMap,
    ) -> bool {
        let LimitSpec { tenant, limit, .. } = spec;
        if *scope != Scope::Global
            || limit.region_share().is_some()
            || limit.commit_mode() == CommitMode::WriteThrough
            || !limit.divides_among(map.regions())
        {
            return false;
        }
        if self.version != book.version || self.has_shares.len() >= KNOWN_MAX {
            *self = Self { version: book.version, has_shares: BTreeMap::new() };
        }
        let has_shares = || {
            let rules = book.domains.values().flat_map(|domain| &domain.rules);
            let rules = rules.filter(|rule| {
                rule.tenant == *tenant && rule.scope == Scope::Global && has_numbers(rule, limit)
            });
            rules.map(|rule| rule.has_region_shares()).min()
        };
        // Other numbers are those of earlier rules, or came with the request, as Envoy's overrides do.
        self.has_shares
            .entry((*tenant, limit.stored()))
            .or_insert_with(has_shares)
            .unwrap_or(spec.version != book.version)
    }
}

fn has_numbers(rule: &Rule, limit: &Limit) -> bool {
    let overrides = rule.overrides.values().map(|other| (&other.limit, &other.escrow));
    let mut all = [(&rule.limit, &rule.escrow)].into_iter().chain(overrides);
    all.any(|(whole, escrow)| escrow.as_ref().map_or(whole, |escrow| &escrow.owner).counts_like(limit))
}

#[cfg(test)]
mod tests;
