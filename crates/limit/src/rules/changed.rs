//! Which counters a change of the rules can affect. The leases of all others stay valid.
//!
//! Invariant: a counter that is not reported has the same rule and limit in both sets. The converse does not hold.

use std::collections::BTreeSet;

use leasehold_model::{Key, TenantId};

use super::overrides::OverrideTable;
use super::{Domain, RuleBook, StoredOverride, StoredOverrides};

/// The difference between two rule sets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangedCounters {
    /// The domains in which any counter may have changed.
    pub tenants: BTreeSet<TenantId>,
    /// The changed counters of the other domains.
    pub keys: BTreeSet<Key>,
}

impl RuleBook {
    /// The counters whose rule or limit may differ from those in `previous`.
    #[must_use]
    pub fn changed_counters(&self, previous: &Self) -> ChangedCounters {
        let mut changed = ChangedCounters::default();
        for (one, other) in [(self, previous), (previous, self)] {
            for (name, domain) in &one.domains {
                match other.domains.get(name).filter(|other| other.secret == domain.secret) {
                    Some(other) if other.source == domain.source => {}
                    Some(other) if differ_in_exact_overrides_only(domain, other) => {
                        let table = override_table(domain).into_iter();
                        changed.keys.extend(
                            table.flat_map(|table| table.exact_keys_that_differ_in(override_table(other))),
                        );
                    }
                    Some(_) | None => drop(changed.tenants.insert(domain.secret.tenant())),
                }
            }
        }
        changed
    }
}

/// Any rule's table has the exact overrides of the whole domain.
pub(super) fn override_table(domain: &Domain) -> Option<&OverrideTable> {
    domain.rules.iter().find_map(|rule| rule.options.overrides.as_ref())
}

fn differ_in_exact_overrides_only(one: &Domain, other: &Domain) -> bool {
    let of_networks = |domain: &Domain| -> Vec<StoredOverride> {
        let stored = StoredOverrides::of(&domain.source);
        stored.iter().filter(|stored| stored.reaches_other_counters(domain)).cloned().collect()
    };
    one.written_source() == other.written_source() && of_networks(one) == of_networks(other)
}

#[cfg(test)]
mod tests {
    use leasehold_model::RulesVersion;

    use super::*;
    use crate::KeySecret;
    use crate::check::Attribute;
    use crate::rules::parse;

    const SECRET: KeySecret = KeySecret::new([0; 16]);

    /// Two domains. The first has this limit and these stored overrides.
    fn book(limit: &str, overrides: &[&str]) -> RuleBook {
        let rules = |domain, limit| {
            format!(
                "{{ domain: {domain}, normalize: {{ ip: ip }},
                limits: [{{ name: u, per: [user], limit: {limit} }}, {{ name: i, per: [ip], limit: 1/s }}] }}"
            )
        };
        let lines: String = overrides.iter().flat_map(|line| ["# ", line, "\n"]).collect();
        let texts =
            [format!("{}\n#leasehold:overrides:1\n{lines}", rules("api", limit)), rules("web", "1/s")];
        let domains = texts.map(|text| (String::new(), parse("", &text, &SECRET).unwrap()));
        RuleBook::new(RulesVersion(1), domains.into()).unwrap()
    }

    fn only(name: &str, values: &[&str]) -> ChangedCounters {
        let key = |value: &&str| {
            let matches =
                book("1/s", &[]).matching("api", &[Attribute { name, value: value.as_bytes() }]).unwrap();
            matches[0].key.unwrap()
        };
        ChangedCounters { keys: values.iter().map(key).collect(), ..ChangedCounters::default() }
    }

    #[test]
    fn a_stored_override_changes_only_its_counter() {
        let before = book("1/s", &["u 5/s - - user=a", "u 5/s - - user=b", "u 5/s - - user=c"]);
        let after = book("1/s", &["u 5/s - - user=a", "u blocked - - user=b", "u 5/s - - user=d"]);
        assert_eq!(after.changed_counters(&before), only("user", &["b", "c", "d"]));
        assert_eq!(after.changed_counters(&after), ChangedCounters::default());
        let address = book("1/s", &["i blocked - - ip=10.0.0.1"]);
        assert_eq!(address.changed_counters(&book("1/s", &[])), only("ip", &["10.0.0.1"]));
        let network = "i 5/s - - ip=10.0.0.0/8";
        let beside_network = book("1/s", &[network, "u 5/s - - user=a"]);
        assert_eq!(beside_network.changed_counters(&book("1/s", &[network])), only("user", &["a"]));
    }

    #[test]
    fn a_rule_or_network_changes_its_whole_domain_and_no_other() {
        let before = book("1/s", &[]);
        let mut removed = before.clone();
        removed.domains.remove("api");
        // The last is not normalized, so it also applies to `::ffff:10.0.0.1`.
        let networks = ["i 5/s - - ip=10.0.0.0/8", "i 5/s - - ip=2001:db8::7", "u 5/s - - user=10.0.0.1"]
            .map(|line| book("1/s", &[line]));
        let whole = ChangedCounters { tenants: [SECRET.tenant("api")].into(), ..ChangedCounters::default() };
        for after in [book("2/s", &[]), removed].iter().chain(&networks) {
            assert_eq!(
                [after.changed_counters(&before), before.changed_counters(after)],
                [whole.clone(), whole.clone()]
            );
        }
    }
}
