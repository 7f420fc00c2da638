//! Splitting a rule set into messages.

use leasehold_limit::rules::{RuleBook, parse};
use leasehold_model::{RulesVersion, ShardId};
use leasehold_wire::Message as _;
use leasehold_wire::proto::leasehold::v1 as proto;

use super::*;
use crate::metrics::Metrics;

/// The messages for a rule set with one domain of about each size, in bytes.
fn rule_messages(sizes: &[usize], allowed_domains: AllowedDomains) -> RuleMessages {
    let secret = KeySecret::new([7; 16]);
    let domain = |(at, size): (usize, &usize)| {
        let text = format!("domain: d{at}\nlimits: [{{name: a, limit: 5/s}}]\n# {}\n", "x".repeat(*size));
        (format!("d{at}.yaml"), parse("d", &text, &secret).expect("valid"))
    };
    let domains = sizes.iter().enumerate().map(domain).collect();
    let book = RuleBook::new(RulesVersion(3), domains).expect("valid");
    let meters = Metrics::new().meters(&book);
    let home = HomeShards { shards: 4, in_region: vec![ShardId(2)] };
    RuleMessages::new(
        Arc::new(ActiveRules { book: Arc::new(book), meters, region: None }),
        &secret,
        home,
        allowed_domains,
    )
}

/// Asserts the number of files in each message, and that only the last is marked as final.
fn check(sizes: &[usize], expected: &[usize]) {
    let mut rule_messages = rule_messages(sizes, AllowedDomains::default());
    let mut sets = Vec::new();
    while !rule_messages.is_finished() {
        let StreamResponse::Rules(set) = rule_messages.next() else { panic!("no rules") };
        sets.push(set);
    }
    let files: Vec<_> = sets.iter().map(|set| set.domains.len()).collect();
    assert_eq!(files, expected);
    let (last, others) = sets.split_last().expect("one at least");
    assert!(!last.more && others.iter().all(|set| set.more));
    let secret_fingerprint = sets[0].origin;
    assert!(sets.iter().all(|set| set.version == RulesVersion(3) && set.origin == secret_fingerprint));
    assert_eq!(sets[0].home_shards, [ShardId(2)]);
}

#[test]
fn a_small_set_is_one_message_and_so_is_an_empty_one() {
    check(&[10, 10, 10], &[3]);
    check(&[], &[0]);
}

#[test]
fn a_restricted_sidecar_gets_only_its_own_rules_and_secrets() {
    let name = "leasehold://prod/edge/e?domain=d1&domain=d3&domain=other".parse().expect("a name");
    let caller = leasehold_front::Caller::Certified(Arc::new(name));
    let mut rule_messages = rule_messages(&[10; 4], AllowedDomains::of(Some(&caller)));
    let StreamResponse::Rules(set) = rule_messages.next() else { panic!("no rules") };
    assert!(rule_messages.is_finished() && !set.more);
    let named: Vec<_> = set.domains.iter().map(|one| one.text.lines().next().expect("a line")).collect();
    assert_eq!(named, ["domain: d1", "domain: d3"]);
    let secret = KeySecret::new([7; 16]);
    assert!(set.domains.iter().map(|one| &one.secret).eq(&["d1", "d3"].map(|domain| secret.domain(domain))));
    let encoded = proto::RuleSet::from(set).encode_to_vec();
    for other in [secret.domain("d0").to_bytes(), secret.domain("d2").to_bytes(), [7; 16]] {
        assert!(!encoded.windows(16).any(|bytes| bytes == other));
    }
}

#[test]
fn a_large_set_is_cut_between_its_files() {
    let half = RULES_PER_MESSAGE_BYTES_MAX / 2 - 1_000;
    check(&[half, half, half], &[2, 1]);
    check(&[half * 2, half * 2], &[1, 1]);
    check(&[half * 3, 10], &[1, 1]);
}
