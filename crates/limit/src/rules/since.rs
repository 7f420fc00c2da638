//! When each limit last changed. A counter is converted to a new limit as of that time, which a later change of other
//! rules or overrides must not move. A block, or another number of tokens in the same windows, moves it only if the counter may
//! have had yet another limit. A later time can carry its usage into a window that has renewed since.
//!
//! Only a process that saw the change knows it. Any other takes the time of its first rule set.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use leasehold_model::hash::PrehashedMap;
use leasehold_model::{Key, RulesVersion, Stamp};

use super::changed::override_table;
use super::limit_fields::{is_blocked, is_unlimited};
use super::overrides::NetworkChanges;
use super::pattern::value_as_network;
use super::{Domain, Matched, Rule, RuleBook};
use crate::check::Attribute;
use crate::{Algorithm, Limit};

/// Beyond this many changed overrides of a domain, all its limits count as changed. A rule forgets the earlier changes of
/// its networks beyond as many.
const CHANGED_OVERRIDES_MAX: usize = 32 << 10;

/// When a domain's limits last changed.
#[derive(Debug, Default)]
pub(super) struct ChangeTimes {
    /// Of the overrides that have not changed.
    first: Stamp,
    by_rule: BTreeMap<Arc<str>, RuleTimes>,
    /// Of the counters whose overrides were added, changed or removed, each with the version of that rule set.
    by_counter: PrehashedMap<Key, (Stamp, RulesVersion)>,
    /// For each rule, the last rule set that may have moved tokens from its owners to its fallback reserve.
    reserve_versions: BTreeMap<Arc<str>, RulesVersion>,
    /// Only of the rules with a `local_share`.
    network_changes: BTreeMap<Arc<str>, NetworkChanges>,
}

#[derive(Clone, Copy, Debug)]
struct RuleTimes {
    /// Of its own limit, or of the last removal of a network, whose counters have returned to that limit.
    own: Stamp,
    /// Of the overrides of its networks.
    networks: Stamp,
}

impl RuleBook {
    /// Keeps the times at which the limits that equal those of `previous` took effect. Set [`Self::since`] first.
    pub fn follow(&mut self, previous: &Self) {
        for (name, domain) in &mut self.domains {
            let Some(old) = previous.domains.get(name).filter(|old| old.secret == domain.secret) else {
                // It may be a copy from an earlier set.
                domain.options.change_times = None;
                continue;
            };
            domain.options.change_times = match &old.options.change_times {
                Some(times) if old.source == domain.source => Some(Arc::clone(times)),
                Some(_) | None => Some(Arc::new(ChangeTimes::between(
                    (old, previous.since, previous.version),
                    (domain, self.since, self.version),
                ))),
            };
        }
    }

    /// The version since which the owner has kept back all of the fallback reserve for these attributes, at the latest.
    #[must_use]
    pub fn reserve_version(&self, rule: &Rule, attributes: &[Attribute<'_>]) -> RulesVersion {
        let known = || {
            let times = self.domains.get(&rule.domain)?.options.change_times.as_ref()?;
            let of_rule = *times.reserve_versions.get(&rule.name)?;
            let values = rule.counted_values(attributes);
            let values: Vec<_> = values.iter().map(Option::as_deref).collect();
            let key = rule.keys.key(values.iter().copied());
            let of_override = times.by_counter.get(&key).map(|&(_, version)| version);
            let changes = times.network_changes.get(&rule.name);
            let of_network = changes
                .and_then(|changes| changes.last_of(rule.options.overrides.as_ref(), &rule.keys, &values));
            Some(of_rule).max(of_override).max(of_network)
        };
        known().unwrap_or(self.version)
    }

    /// All that [`Self::reserve_version`] can return.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "the versions go into a set")]
    pub fn reserve_versions(&self) -> BTreeSet<RulesVersion> {
        let mut versions = BTreeSet::from([self.version]);
        for times in self.domains.values().filter_map(|domain| domain.options.change_times.as_ref()) {
            versions.extend(times.reserve_versions.values());
            versions.extend(times.by_counter.values().map(|(_, version)| version));
            versions.extend(times.network_changes.values().flat_map(NetworkChanges::versions));
        }
        versions
    }

    /// When the limit of a match took effect.
    #[must_use]
    pub fn since_of(&self, domain: &str, Matched { rule, key, limit, .. }: &Matched) -> Stamp {
        let known =
            || self.domains.get(domain)?.options.change_times.as_ref()?.of_counter(rule, (*key)?, limit);
        known().unwrap_or(self.since)
    }
}

impl ChangeTimes {
    /// When `limit` took effect for a counter of `rule`.
    fn of_counter(&self, rule: &Rule, key: Key, limit: &Limit) -> Option<Stamp> {
        let of_rule = *self.by_rule.get(&rule.name)?;
        let of_override = self.by_counter.get(&key).map_or(self.first, |&(since, _)| since);
        let of_limit = if of_rule.networks > of_rule.own && *limit != *rule.limit {
            of_rule.networks
        } else {
            of_rule.own
        };
        Some(if exact_limit(rule, key).is_some() { of_override } else { of_limit.max(of_override) })
    }

    /// The time of a counter under `rule`. `None` if it is blocked, and may have been charged under a plan beneath the block.
    fn time_to_keep(&self, rule: &Rule, key: Key) -> Option<Stamp> {
        let time = self.of_counter(rule, key, &rule.limit)?;
        let is_blocked =
            rule.options.overrides.as_ref().and_then(|table| table.exact_limit(key)).is_some_and(is_blocked);
        (!is_blocked || time == self.by_rule.get(&rule.name)?.own).then_some(time)
    }

    /// Each domain comes with the time and version of its rule set.
    fn between(
        (old, old_since, old_version): (&Domain, Stamp, RulesVersion),
        (new, since, version): (&Domain, Stamp, RulesVersion),
    ) -> Self {
        let known = old.options.change_times.as_deref();
        let first = known.map_or(old_since, |known| known.first);
        // A rule set that this process has missed may have had other windows.
        let is_next = version.0.checked_sub(old_version.0) == Some(1);
        let old_rules: BTreeMap<_, _> = old.rules.iter().map(|rule| (&rule.name, rule)).collect();
        let of_rule = |rule: &Arc<Rule>| {
            let before = known.and_then(|known| known.by_rule.get(&rule.name).copied());
            let before = before.unwrap_or(RuleTimes { own: old_since, networks: old_since });
            let times = match old_rules.get(&rule.name).filter(|old| keeps_own_limit(old, rule, is_next)) {
                Some(old) if network_limits(old).eq(network_limits(rule)) => before,
                Some(_) => RuleTimes { networks: since, ..before },
                None => RuleTimes { own: since, networks: since },
            };
            (Arc::clone(&rule.name), times)
        };
        let mut by_counter = known.map(|known| known.by_counter.clone()).unwrap_or_default();
        let [old_table, table] = [old, new].map(override_table);
        for (one, other) in [(old_table, table), (table, old_table)] {
            let changed = one.into_iter().flat_map(|one| one.exact_keys_that_differ_in(other));
            by_counter.extend(changed.take(CHANGED_OVERRIDES_MAX + 1).map(|key| (key, (since, version))));
        }
        let kept_rules = new.rules.iter().filter_map(|rule| Some((old_rules.get(&rule.name)?, rule)));
        for (old, rule) in kept_rules.filter(|_| is_next) {
            for &key in old.overrides.keys().chain(rule.overrides.keys()) {
                if let Some((time, _)) =
                    by_counter.get_mut(&key).filter(|(_, changed_in)| *changed_in == version)
                    && keeps_time(old, rule, key)
                    && let Some(earlier) = known.map_or(Some(old_since), |known| known.time_to_keep(old, key))
                {
                    *time = earlier;
                }
            }
        }
        let reserve_version = |rule: &Arc<Rule>| {
            // A rule that is added may still have the counters of an earlier one of its name.
            let has_grown = old_rules.get(&rule.name).is_none_or(|old| may_reserve_more(old, rule));
            let before =
                known.and_then(|known| known.reserve_versions.get(&rule.name)).unwrap_or(&old_version);
            (Arc::clone(&rule.name), if has_grown { version } else { *before })
        };
        let network_changes = |rule: &Arc<Rule>| {
            let earlier = known.and_then(|known| known.network_changes.get(&rule.name));
            let earlier = earlier.filter(|earlier| earlier.versions().count() <= CHANGED_OVERRIDES_MAX);
            let mut changes = earlier.cloned().unwrap_or_default();
            let before = old_rules.get(&rule.name).and_then(|old| old.options.overrides.as_ref());
            changes.record(before, rule.options.overrides.as_ref(), version);
            (Arc::clone(&rule.name), changes)
        };
        let (first, by_counter) = if by_counter.len() <= CHANGED_OVERRIDES_MAX {
            (first, by_counter)
        } else {
            (since, PrehashedMap::default())
        };
        Self {
            first,
            by_rule: new.rules.iter().map(of_rule).collect(),
            by_counter,
            reserve_versions: new.rules.iter().map(reserve_version).collect(),
            network_changes: new
                .rules
                .iter()
                .filter(|rule| rule.local_share_ppm > 0)
                .map(network_changes)
                .collect(),
        }
    }
}

/// Fewer `edges` can give a reserve to a limit that was too small for one. The owner may have admitted all of a lowered limit.
fn may_reserve_more(old: &Rule, new: &Rule) -> bool {
    new.local_share_ppm > old.local_share_ppm
        || new.edges < old.edges
        || (old.escrow.is_none() && new.escrow.is_some())
        || new.limit.cap() < old.limit.cap()
}

/// Whether the counters that are now under the rule's own limit had the same one or the same windows before, leaving out
/// the overrides of exact values. `is_next`: no rule set lies between the two.
fn keeps_own_limit(old: &Rule, new: &Rule, is_next: bool) -> bool {
    let is_same = old.limit.has_same_parameters(&new.limit);
    ((is_same && old.escrow == new.escrow) || (is_next && has_same_windows(&old.limit, &new.limit)))
        && network_limits(old).all(|(key, _)| new.overrides.contains_key(key))
        && network_limits(new).all(|(key, limit)| {
            *limit != new.limit || (is_same && old.overrides.get(key).is_some_and(|old| old.limit == *limit))
        })
}

/// Whether a counter whose exact override has changed may still be converted as of the earlier time.
fn keeps_time(old: &Rule, new: &Rule, key: Key) -> bool {
    let has_other_limits = |rule: &Rule| {
        rule.caller_limit() || rule.options.overrides.as_ref().is_some_and(|table| table.has_networks())
    };
    let [before, after] = [old, new].map(|rule| exact_limit(rule, key).unwrap_or(&rule.limit));
    !has_other_limits(old)
        && !has_other_limits(new)
        && (has_same_windows(before, after)
            || (before.has_same_parameters(after) && [old, new].iter().all(|rule| rule.local_share_ppm == 0)))
}

/// Whether both count in the same windows, so that the time of a change between them has no effect.
fn has_same_windows(old: &Limit, new: &Limit) -> bool {
    matches!(old.algorithm(), Algorithm::FixedWindow(_) | Algorithm::SlidingCounter)
        && old.has_same_windows(new)
}

/// The limit of the counter's exact override, unless that needs no counter.
fn exact_limit(rule: &Rule, key: Key) -> Option<&Limit> {
    rule.options
        .overrides
        .as_ref()?
        .exact_limit(key)
        .filter(|limit| !is_blocked(limit) && !is_unlimited(limit))
}

/// The overrides of networks, which have no counter of their own, and those of IPv6 addresses, which may have none.
fn network_limits(rule: &Rule) -> impl Iterator<Item = (&Key, &Arc<Limit>)> {
    let is_network =
        |value: &[u8]| value.contains(&b'/') || (value.contains(&b':') && value_as_network(value).is_some());
    let has_networks = rule.options.overrides.as_ref().is_some_and(|table| table.has_networks());
    let overrides = rule.overrides.iter().take_while(move |_| has_networks);
    overrides
        .filter(move |(_, one)| one.values.iter().any(|value| is_network(value)))
        .map(|(key, one)| (key, &one.limit))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::KeySecret;
    use crate::rules::parse;

    /// The rules after sets with these limits and overridden values, at the times and versions 1, 2 and so on.
    fn book_after(sets: &[(&str, &str)]) -> RuleBook {
        book_after_overrides(sets.iter().map(|&(limit, values)| (limit, values, "9/s")))
    }

    /// The same, with the limit of each set's override.
    fn book_after_overrides<'a>(sets: impl Iterator<Item = (&'a str, &'a str, &'a str)>) -> RuleBook {
        let mut book = RuleBook::default();
        for (time, (limit, values, overridden)) in (1..).zip(sets) {
            let text = format!(
                "{{ domain: api, limits: [{{ name: r, per: [ip], limit: {limit} }}],
                overrides: [{{ limit: r, values: [other, {values}], set: {{ limit: {overridden} }} }}] }}"
            );
            let domains = vec![(String::new(), parse("", &text, &KeySecret::new([0; 16])).unwrap())];
            let mut next =
                RuleBook { since: Stamp(time), ..RuleBook::new(RulesVersion(time), domains).unwrap() };
            next.follow(&book);
            book = next;
        }
        book
    }

    /// When the limit of the address took effect.
    fn since(sets: &[(&str, &str)], address: &str) -> u64 {
        since_in(&book_after(sets), address)
    }

    fn since_in(book: &RuleBook, address: &str) -> u64 {
        let matched = book.matching("api", &[Attribute { name: "ip", value: address.as_bytes() }]).unwrap();
        book.since_of("api", &matched[0]).0
    }

    fn reserve_version(sets: &[(&str, &str)], address: &str) -> u64 {
        let book = book_after(sets);
        let attributes = [Attribute { name: "ip", value: address.as_bytes() }];
        let version = book.reserve_version(&book.domains["api"].rules[0], &attributes);
        assert!(book.reserve_versions().contains(&version));
        version.0
    }

    #[test]
    fn a_reserve_is_new_after_its_limit_is_lowered_or_its_override_changes() {
        let [low, high] = ["9000/s, on_unavailable: local", "18000/s, on_unavailable: local"];
        let sets = [(low, "a"), (low, "b"), (high, "b")];
        assert_eq!(["a", "b", "c"].map(|value| reserve_version(&sets, value)), [2, 2, 1]);
        assert_eq!(reserve_version(&[(high, "a"), (low, "a")], "c"), 2);
        let sets = [(low, "a"), (low, "10.0.0.0/8"), (low, "10.0.0.0/8, b")];
        assert_eq!(["10.0.0.1", "11.0.0.1", "c"].map(|value| reserve_version(&sets, value)), [2, 1, 1]);
    }

    #[test]
    fn only_a_change_of_its_rule_or_override_moves_the_time_of_a_counter() {
        let sets =
            [("1/s", "10.0.0.1"), ("2/s", "10.0.0.1"), ("2/s", "10.0.0.2"), ("2/s", "10.0.0.2, 10.0.0.3")];
        let times = ["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"].map(|address| since(&sets, address));
        assert_eq!(times, [3, 3, 4, 2]);
    }

    #[test]
    fn another_number_of_tokens_in_the_same_windows_moves_no_time() {
        for algorithm in ["fixed_window", "sliding_counter"] {
            let rule = |limit| format!("{limit}, algorithm: {algorithm}");
            let [monthly, daily, raised] = ["9/month", "9/day", "12/day"].map(rule);
            for (later, expected) in [
                (&[(&*raised, "b", "9/day")][..], 2),
                (&[(&daily, "a", "15/day")], 2),
                (&[(&daily, "a", "15/day"), (&raised, "a", "20/day"), (&daily, "b", "9/day")], 2),
                (&[(&daily, "a", "15/hour"), (&daily, "a", "20/hour")], 3),
                (&[(&daily, "a", "15/hour"), (&daily, "b", "15/hour")], 4),
                (&[(&daily, "a", "15/day"), (&monthly, "a", "15/day")], 2),
                (&[(&daily, "a", "15/day"), (&monthly, "a", "15/day"), (&monthly, "b", "9/day")], 5),
                (&[(&monthly, "a", "15/month")], 3),
                (&[(&daily, "a", "blocked"), (&monthly, "a", "blocked"), (&monthly, "a", "15/month")], 4),
            ] {
                let first = [(&*monthly, "b", "9/day"), (&daily, "b", "9/day")];
                let book = book_after_overrides(first.iter().chain(later).copied());
                assert_eq!(since_in(&book, "a"), expected, "{later:?}");
            }
        }
    }

    #[test]
    fn the_time_moves_if_the_counter_may_have_had_other_windows() {
        let [daily, raised] = ["9/day, algorithm: fixed_window", "12/day, algorithm: fixed_window"];
        let after = |sets: &[(&str, &str, &str)]| book_after_overrides(sets.iter().copied());
        let network = "10.0.0.0/8";
        let book =
            after(&[(daily, network, "9/month"), (daily, network, "12/day"), (raised, network, "12/day")]);
        assert_eq!(since_in(&book, "10.0.0.1"), 3);
        let book = after(&[(daily, "a", "9/month"), (daily, "a", "blocked"), (daily, "b", "blocked")]);
        assert_eq!(since_in(&book, "a"), 3);

        for third in [(raised, "b", "9/day"), (daily, "a", "12/day")] {
            let mut book = after(&[(daily, "b", "9/day"), (daily, "a", "9/month"), third]);
            book.follow(&after(&[(daily, "b", "9/day")]));
            assert_eq!(since_in(&book, "a"), 3, "{third:?}");
        }
    }

    #[test]
    fn a_block_or_an_exemption_that_ends_moves_no_time() {
        for keyword in ["blocked", "unlimited"] {
            let sets = [("1/s", "b"), ("2/s", "b"), ("2/s", "a"), ("2/s", "b")];
            let book = book_after_overrides(sets.into_iter().map(|(limit, values)| (limit, values, keyword)));
            assert_eq!(since_in(&book, "a"), 2, "{keyword}");
        }
    }

    #[test]
    fn too_many_changed_overrides_move_all_times_but_empty_no_reserve() {
        let many = (0..=CHANGED_OVERRIDES_MAX).map(|n| format!("u{n}")).collect::<Vec<_>>().join(", ");
        let limit = "9000/s, on_unavailable: local";
        let sets = [(limit, "a"), (limit, &*many)];
        assert_eq!(reserve_version(&sets, "b"), 1);
        assert_eq!(["u0", "b"].map(|value| since(&sets, value)), [2, 2]);
    }

    #[test]
    fn neither_a_hidden_limit_nor_a_lockout_moves_it() {
        let sets = [("1/s", "a"), ("2/s", "a"), ("2/s, block_for: 1h", "a")];
        assert_eq!(["a", "b"].map(|value| since(&sets[..2], value)), [1, 2]);
        assert_eq!(since(&sets, "b"), 2);
    }

    #[test]
    fn a_new_network_moves_only_overridden_counters_and_a_removed_one_its_whole_rule() {
        for (network, inside) in [("10.0.0.0/8", "10.0.0.1"), ("'2001:db8::7'", "2001:db8::/64")] {
            let sets = [("1/s", "a"), ("1/s", network), ("1/s", &format!("{network}, a")), ("1/s", "a")];
            assert_eq!([inside, "2001:db9::/64"].map(|value| since(&sets[..3], value)), [2, 1]);
            assert_eq!(since(&sets, inside), 4);
        }
        // Its counters look like those without an override.
        assert_eq!(since(&[("9/s", "a"), ("9/s", "10.0.0.0/8")], "10.0.0.1"), 2);
    }
}
