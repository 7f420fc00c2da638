//! Reassembling rule sets, and which of two becomes active.

use leasehold_limit::DomainSecret;
use leasehold_model::{ShardId, Stamp};
use leasehold_wire::lease::DomainRules;

use super::*;

const SECRET_FINGERPRINT: [u8; 16] = [1; 16];
const ONE: &str = "{domain: one, limits: [{name: a, limit: 5/s}]}";
const TWO: &str = "{domain: two, limits: [{name: a, limit: 5/s}]}";

fn rules(text: &str) -> DomainRules {
    DomainRules { secret: DomainSecret::new([1; 16]), text: text.to_owned() }
}

/// A complete set: no `more` parts follow. Only shard 3 has the sending node's region as its home.
fn rule_set(version: u64, domains: &[&str]) -> RuleSet {
    RuleSet {
        version: RulesVersion(version),
        since: Stamp(version),
        origin: SECRET_FINGERPRINT,
        domains: domains.iter().map(|text| rules(text)).collect(),
        more: false,
        shards: 16,
        home_shards: vec![ShardId(3)],
    }
}

fn active_version(rules: &watch::Sender<Option<Arc<KnownRules>>>) -> u64 {
    rules.borrow().as_ref().map_or(0, |known| known.book.version.0)
}

fn try_activate(rules: &watch::Sender<Option<Arc<KnownRules>>>, set: &RuleSet) -> bool {
    activate_if_newer(rules, KnownRules::read(set, "eu", None).unwrap())
}

#[test]
fn a_set_in_parts_is_whole_when_its_last_part_is_there() {
    let mut assembler = RuleSetAssembler::default();
    let first = RuleSet { more: true, ..rule_set(4, &[ONE]) };
    assert_eq!(assembler.add(first), Ok(None));
    let whole = assembler.add(rule_set(4, &[TWO])).unwrap().unwrap();
    assert_eq!(whole.domains, [rules(ONE), rules(TWO)]);
    let known = KnownRules::read(&whole, "eu", None).unwrap();
    assert_eq!(known.book.domains.len(), 2);
    assert_eq!((known.book.version, known.book.since), (RulesVersion(4), Stamp(4)));
    assert_eq!(known.region, Region::new("eu", 16, [ShardId(3)]));
}

#[test]
fn a_domain_is_parsed_again_only_if_its_text_or_secret_has_changed() {
    let known = KnownRules::read(&rule_set(4, &[ONE]), "eu", None).unwrap();
    let first_rule = |known: &KnownRules| Arc::clone(&known.book.domains["one"].rules[0]);
    let is_shared = |set| {
        Arc::ptr_eq(&first_rule(&known), &first_rule(&KnownRules::read(&set, "eu", Some(&known)).unwrap()))
    };
    let mut with_other_secret = rule_set(5, &[ONE]);
    with_other_secret.domains[0].secret = DomainSecret::new([9; 16]);
    let sets = [rule_set(5, &[ONE, TWO]), rule_set(5, &[&format!("{ONE} ")]), with_other_secret];
    assert_eq!(sets.map(is_shared), [true, false, false]);
}

#[test]
fn parts_of_different_versions_are_rejected() {
    let mut assembler = RuleSetAssembler::default();
    assembler.add(RuleSet { more: true, ..rule_set(4, &[ONE]) }).unwrap();
    let mixed = AssemblyError::Mixed { first: RulesVersion(4), next: RulesVersion(5) };
    assert_eq!(assembler.add(rule_set(5, &[TWO])), Err(mixed));
}

#[test]
fn a_set_beyond_the_bound_is_not_taken() {
    let mut assembler = RuleSetAssembler::default();
    let many = vec![ONE; DOMAINS_MAX];
    assembler.add(RuleSet { more: true, ..rule_set(4, &many) }).unwrap();
    assert_eq!(assembler.add(rule_set(4, &[TWO])), Err(AssemblyError::TooMany));
}

#[test]
fn older_rules_never_replace_newer_ones_of_the_same_cluster() {
    let rules = watch::Sender::new(None);
    assert!(try_activate(&rules, &rule_set(4, &[ONE])));
    assert!(!try_activate(&rules, &rule_set(3, &[ONE, TWO])));
    assert!(!try_activate(&rules, &rule_set(4, &[ONE])));
    assert!(try_activate(&rules, &rule_set(5, &[ONE])));
    assert_eq!(active_version(&rules), 5);
    let with_other_key_secret = RuleSet { origin: [2; 16], ..rule_set(1, &[TWO]) };
    assert!(try_activate(&rules, &with_other_key_secret), "its counters have other names");
    assert_eq!(active_version(&rules), 1);
}

#[test]
fn rules_of_a_node_in_another_region_replace_those_that_are_known() {
    let rules = watch::Sender::new(None);
    assert!(try_activate(&rules, &rule_set(4, &[ONE])));
    assert!(activate_if_newer(&rules, KnownRules::read(&rule_set(4, &[ONE]), "us", None).unwrap()));
}

#[test]
fn a_cache_keeps_the_identity_where_earlier_versions_skip_it() {
    use leasehold_wire::Message as _;
    use leasehold_wire::proto::leasehold::v1;

    let set = rule_set(4, &[ONE]);
    let name: Name = "leasehold://test/edge/e?domain=one&domain=two".parse().unwrap();
    let mapped = Name { name: "spiffe://mesh/ns/shop".to_owned(), ..name.clone() };
    let domains = |identity: Option<Arc<Name>>| identity.map(|name| name.domains.clone());
    for identity in [None, Some(Arc::new(name)), Some(Arc::new(mapped))] {
        let bytes = KnownRules::read(&set, "eu", None).unwrap().sent_to(identity.clone()).to_bytes().unwrap();
        assert_eq!(domains(KnownRules::from_bytes(&bytes).unwrap().identity), domains(identity));

        let mut payload = &bytes["leasehold rule cache 1\n".len() + 8..];
        assert_eq!(String::decode_length_delimited(&mut payload).unwrap(), "eu");
        assert_eq!(v1::RuleSet::decode(payload).unwrap(), v1::RuleSet::from(set.clone()));
    }
}

#[test]
fn a_set_that_fails_to_parse_is_rejected() {
    let errors = KnownRules::read(
        &rule_set(4, &[ONE, "{domain: three, limits: [{name: a, unknown_field: 5}]}"]),
        "eu",
        None,
    );
    assert!(!errors.unwrap_err().is_empty());
    let twice = KnownRules::read(&rule_set(4, &[ONE, ONE]), "eu", None);
    assert!(!twice.unwrap_err().is_empty());
}
