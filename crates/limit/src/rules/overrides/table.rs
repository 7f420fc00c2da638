//! Finds the override of a counter: by its key, or else by the longest network that holds its address.
//!
//! Invariant: an override changes a counter's limit, never its key. Each address in a network has its own counter.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ipnet::IpNet;
use leasehold_model::hash::PrehashedMap;
use leasehold_model::{Key, RulesVersion};

use super::Origin;
use crate::rules::pattern::{supernet, value_as_network};
use crate::rules::{Escrow, Restriction};
use crate::{Limit, RuleKeys};

/// The limit and reserve that an override sets.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::rules) struct OverrideLimit {
    pub(in crate::rules) limit: Arc<Limit>,
    pub(in crate::rules) escrow: Option<Escrow>,
}

/// What the override tables of all rules of a domain share.
#[derive(Debug, Default)]
pub(in crate::rules) struct ExactOverrides {
    /// The overrides that name exact values. A counter's key includes its rule.
    pub(super) by_key: PrehashedMap<Key, Arc<OverrideLimit>>,
    /// The limits of all overrides that set a rate, burst or queue.
    with_rate_or_capacity: BTreeSet<Arc<Limit>>,
    /// By the address of their limit.
    restrictions: BTreeMap<usize, Restriction>,
}

/// The overrides of one rule that name networks, grouped by the positions in `per` that hold addresses.
#[derive(Debug, Default)]
pub(in crate::rules) struct ByNetwork(BTreeMap<Vec<usize>, Networks>);

/// The overrides of one rule.
#[derive(Clone, Debug)]
pub(in crate::rules) struct OverrideTable {
    exact: Arc<ExactOverrides>,
    networks: Option<Arc<ByNetwork>>,
}

/// For each network of one rule, the last rule set that added, changed or removed its override. Grouped as [`ByNetwork`].
#[derive(Clone, Debug, Default)]
pub(in crate::rules) struct NetworkChanges(BTreeMap<Vec<usize>, BTreeMap<NetworkKey, RulesVersion>>);

/// The hash of the values that are not addresses, and the first address.
type NetworkKey = (Key, IpNet);

#[derive(Debug, Default)]
struct Networks {
    prefix_lengths: BTreeSet<Reverse<u8>>,
    entries: PrehashedMap<NetworkKey, Vec<Entry>>,
    /// IPv6 clients count by network, so an override of one address applies to the network around it.
    v6: BTreeSet<NetworkKey>,
    v6_from_api: BTreeSet<NetworkKey>,
}

#[derive(Debug)]
struct Entry {
    other_addresses: Vec<IpNet>,
    override_limit: Arc<OverrideLimit>,
    origin: Origin,
}

/// An override that was found by address.
struct Found<'a> {
    override_limit: &'a OverrideLimit,
    /// It was set through the API for an address inside the client's network, after any for that network itself.
    replaces_exact: bool,
    prefix_len: u8,
}

impl ExactOverrides {
    /// Allocates the limit of an override that sets a rate, burst or queue, so that
    /// [`OverrideTable::sets_rate_or_capacity`] recognizes it.
    pub(super) fn intern(&mut self, limit: &Limit) -> Arc<Limit> {
        let interned =
            self.with_rate_or_capacity.get(limit).cloned().unwrap_or_else(|| Arc::new(limit.clone()));
        self.with_rate_or_capacity.insert(Arc::clone(&interned));
        interned
    }

    /// Returns the limit by which [`OverrideTable::restriction`] recognizes it.
    pub(super) fn restrict(&mut self, restriction: &Restriction) -> Arc<Limit> {
        self.restrictions.insert(Arc::as_ptr(&restriction.limit).addr(), restriction.clone());
        Arc::clone(&restriction.limit)
    }

    pub(super) fn restriction(&self, limit: &Arc<Limit>) -> Option<&Restriction> {
        self.restrictions.get(&Arc::as_ptr(limit).addr())
    }
}

impl ByNetwork {
    /// The override of a counter, given the `exact` one of its key. An IPv6 network of at least `client_prefix_min` bits is
    /// taken for one client.
    pub(super) fn find<'a>(
        &'a self,
        keys: &RuleKeys,
        values: &[Option<&[u8]>],
        exact: Option<&'a OverrideLimit>,
        client_prefix_min: u8,
    ) -> Option<&'a OverrideLimit> {
        let found = self
            .0
            .iter()
            .find_map(|(positions, networks)| networks.find(keys, values, positions, client_prefix_min));
        found
            .filter(|found| exact.is_none() || found.replaces_exact)
            .map(|found| found.override_limit)
            .or(exact)
    }

    /// Adds an override of normalized `values`, if any of them is an address.
    pub(super) fn insert(
        &mut self,
        keys: &RuleKeys,
        values: &[Option<&[u8]>],
        override_limit: &Arc<OverrideLimit>,
        origin: Origin,
    ) {
        let addresses = values
            .iter()
            .enumerate()
            .filter_map(|(at, value)| Some((at, value_as_network((*value)?)?.trunc())));
        let (positions, addresses): (Vec<_>, Vec<_>) = addresses.unzip();
        let Some((first, other_addresses)) = addresses.split_first() else { return };
        let network_key = (other_values(keys, values, &positions), *first);
        let networks = self.0.entry(positions).or_default();
        networks.prefix_lengths.insert(Reverse(first.prefix_len()));
        let entries = networks.entries.entry(network_key).or_default();
        entries.insert(
            if origin == Origin::File { entries.len() } else { 0 },
            Entry {
                other_addresses: other_addresses.to_vec(),
                override_limit: Arc::clone(override_limit),
                origin,
            },
        );
        if first.addr().is_ipv6() {
            networks.v6.insert(network_key);
            networks.v6_from_api.extend((origin != Origin::File).then_some(network_key));
        }
    }
}

impl OverrideTable {
    pub(in crate::rules) fn new(exact: &Arc<ExactOverrides>, networks: ByNetwork) -> Self {
        Self { exact: Arc::clone(exact), networks: (!networks.0.is_empty()).then(|| Arc::new(networks)) }
    }

    /// Equal for the tables that are interchangeable.
    pub(in crate::rules) fn identity(&self) -> impl Ord + use<> {
        (Arc::as_ptr(&self.exact), self.networks.as_ref().map(Arc::as_ptr))
    }

    /// Whether `limit` belongs to an override that sets a rate, burst or queue. It compares pointers, since a rule's
    /// limit may be equal.
    pub(in crate::rules) fn sets_rate_or_capacity(&self, limit: &Arc<Limit>) -> bool {
        self.exact.with_rate_or_capacity.get(limit).is_some_and(|interned| Arc::ptr_eq(interned, limit))
            || self.restriction(limit).is_some()
    }

    pub(in crate::rules) fn restriction(&self, limit: &Arc<Limit>) -> Option<&Restriction> {
        self.exact.restriction(limit)
    }

    pub(in crate::rules) fn exact_limit(&self, key: Key) -> Option<&Limit> {
        Some(&self.exact.by_key.get(&key)?.limit)
    }

    pub(in crate::rules) const fn has_networks(&self) -> bool {
        self.networks.is_some()
    }

    /// The counters of the whole domain that have an exact override here, and another or none in `other`.
    #[expect(clippy::disallowed_methods, reason = "the keys go into a set")]
    pub(in crate::rules) fn exact_keys_that_differ_in(
        &self,
        other: Option<&Self>,
    ) -> impl Iterator<Item = Key> {
        let in_other = move |key| other.and_then(|other| other.exact.by_key.get(key));
        self.exact
            .by_key
            .iter()
            .filter(move |&(key, limit)| in_other(key) != Some(limit))
            .map(|(key, _)| *key)
    }

    pub(in crate::rules) fn find(
        &self,
        keys: &RuleKeys,
        key: Key,
        values: &[Option<&[u8]>],
    ) -> Option<&OverrideLimit> {
        let exact = self.exact.by_key.get(&key).map(Arc::as_ref);
        self.networks.as_ref().map_or(exact, |networks| networks.find(keys, values, exact, 0))
    }

    fn networks_at(&self, positions: &[usize]) -> Option<&Networks> {
        self.networks.as_ref()?.0.get(positions)
    }
}

impl NetworkChanges {
    /// Records the networks whose limits differ between two tables of the rule.
    #[expect(clippy::disallowed_methods, reason = "the networks go into an ordered map")]
    pub(in crate::rules) fn record(
        &mut self,
        old: Option<&OverrideTable>,
        new: Option<&OverrideTable>,
        version: RulesVersion,
    ) {
        let is_same = |one: &Entry, other: &Entry| {
            one.other_addresses == other.other_addresses
                && one.override_limit.limit.has_same_parameters(&other.override_limit.limit)
        };
        for (one, other) in [(old, new), (new, old)] {
            let Some(groups) = one.and_then(|table| table.networks.as_deref()) else { continue };
            for (positions, networks) in &groups.0 {
                let in_other = other.and_then(|table| table.networks_at(positions));
                let changed = networks.entries.iter().filter(|&(key, entries)| {
                    let others = in_other.and_then(|networks| networks.entries.get(key));
                    !others.is_some_and(|others| {
                        entries.len() == others.len()
                            && entries.iter().zip(others).all(|(a, b)| is_same(a, b))
                    })
                });
                self.0.entry(positions.clone()).or_default().extend(changed.map(|(key, _)| (*key, version)));
            }
        }
    }

    pub(in crate::rules) fn versions(&self) -> impl Iterator<Item = RulesVersion> {
        self.0.values().flat_map(BTreeMap::values).copied()
    }

    /// The last change that may have given the counter of `values` another limit. `table` is the rule's present one.
    pub(in crate::rules) fn last_of(
        &self,
        table: Option<&OverrideTable>,
        keys: &RuleKeys,
        values: &[Option<&[u8]>],
    ) -> Option<RulesVersion> {
        let last_in_group = |(positions, versions): (&Vec<usize>, &BTreeMap<NetworkKey, RulesVersion>)| {
            let client = value_as_network((*values.get(positions[0])?)?)?.trunc();
            let others = other_values(keys, values, positions);
            // The override that applies has hidden those of wider networks since its own last change.
            let found =
                table.and_then(|table| table.networks_at(positions)?.find(keys, values, positions, 0));
            let around = (found.map_or(0, |found| found.prefix_len)..=client.prefix_len())
                .filter_map(|length| versions.get(&(others, supernet(client, length)?)));
            let inside = versions
                .range((others, client)..)
                .take_while(|((key, listed), _)| *key == others && client.contains(listed));
            around.chain(inside.map(|(_, version)| version)).max().copied()
        };
        self.0.iter().filter_map(last_in_group).max()
    }
}

impl Networks {
    fn find(
        &self,
        keys: &RuleKeys,
        values: &[Option<&[u8]>],
        positions: &[usize],
        client_prefix_min: u8,
    ) -> Option<Found<'_>> {
        let address = |at: usize| value_as_network((*values.get(at)?)?);
        let (client, others) = (address(positions[0])?.trunc(), other_values(keys, values, positions));
        let is_client = client.prefix_len() >= client_prefix_min;
        let is_inside = |(key, listed): &NetworkKey| is_client && *key == others && client.contains(listed);
        let [inside, inside_from_api] = [&self.v6, &self.v6_from_api]
            .map(|set| set.range((others, client)..).copied().take_while(is_inside));
        let around =
            self.prefix_lengths.iter().filter_map(|length| Some((others, supernet(client, length.0)?)));
        let is_in_client = |listed: &IpNet, sent: &IpNet| {
            sent.addr().is_ipv6() && sent.prefix_len() >= client_prefix_min && sent.contains(listed)
        };
        // By how many bits an entry's other networks are wider than those sent. `None` if one does not apply.
        let extra_bits = |entry: &Entry| -> Option<u32> {
            let bits = entry.other_addresses.iter().zip(&positions[1..]).map(|(listed, at)| {
                let sent = address(*at).filter(|sent| listed.contains(sent) || is_in_client(listed, sent))?;
                Some(u32::from(sent.prefix_len().saturating_sub(listed.prefix_len())))
            });
            bits.sum()
        };
        let has_narrower = |entry: &Entry| {
            let mut others = entry.other_addresses.iter().zip(&positions[1..]);
            others
                .any(|(listed, at)| address(*at).is_some_and(|sent| listed.prefix_len() > sent.prefix_len()))
        };
        // In the file, a client's own network wins over an address inside it.
        let rank =
            |entry: &Entry| Some((extra_bits(entry)?, entry.origin == Origin::File && has_narrower(entry)));
        let first_of = |key: NetworkKey| {
            let entries = self.entries.get(&key)?.iter().filter_map(|entry| Some((rank(entry)?, entry)));
            Some((key.1, entries.min_by_key(|(rank, _)| *rank)?.1))
        };
        let newest = inside_from_api.filter_map(first_of).min_by_key(|(_, entry)| Reverse(entry.origin));
        let (listed, entry) = newest.or_else(|| inside.chain(around).find_map(first_of))?;
        let replaces_exact = entry.origin != Origin::File
            && (listed.prefix_len() > client.prefix_len() || has_narrower(entry));
        Some(Found { override_limit: &entry.override_limit, replaces_exact, prefix_len: listed.prefix_len() })
    }
}

fn other_values(keys: &RuleKeys, values: &[Option<&[u8]>], addresses: &[usize]) -> Key {
    keys.key(values.iter().enumerate().filter(|(at, _)| !addresses.contains(at)).map(|(_, value)| *value))
}
