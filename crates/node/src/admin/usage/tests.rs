//! The usage reports of a standalone node.

use std::sync::Arc;

use leasehold_decide::{Authority, Proposal, TopKeys};
use leasehold_front::{Admin, Decider};
use leasehold_lease::{EdgeId, FallbackSlotRequest, LIFETIME_DEFAULT, LeaseRequest, MilliRate};
use leasehold_limit::KeySecret;
use leasehold_limit::check::{Attribute, Descriptor, Request};
use leasehold_model::Stamp;
use leasehold_shard::{Batch, Bounds, Command, LeaseCommand, LimitSpec};

use super::*;
use crate::authority::LocalAuthority;
use crate::metrics::Metrics;
use crate::rules::{FileRules, RuleStore, Source};

const RULES: &str = "{domain: d, limits: [{name: users, per: [user], limit: 1000/day}]}";

/// The state behind a node's client and admin APIs, without listeners.
fn standalone_core(keep_attribute_values: bool) -> Core<LocalAuthority> {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("rules.yaml");
    std::fs::write(&path, RULES).expect("written");
    let (metrics, secret) = (Arc::new(Metrics::new()), KeySecret::new([7; 16]));
    let rules = FileRules::load(Source::File(path), secret, Arc::clone(&metrics), None).expect("valid rules");
    let rule_store = RuleStore::Files(Arc::new(rules));
    let authority = LocalAuthority::new(Bounds::default());
    Core::new(rule_store, authority, metrics, TopKeys::new(keep_attribute_values), Bounds::default())
}

/// Leases 40 tokens of a user's counter.
async fn lease_tokens(core: &Core<LocalAuthority>) {
    let active = core.rules.active().expect("loaded");
    let rule = &active.book.domains["d"].rules[0];
    let key = leasehold_limit::rule_key(&core.rules.secret(), "d", "users", [Some(&b"ann"[..])].into_iter());
    let limit = LimitSpec {
        tenant: rule.tenant,
        version: active.book.version,
        since: Stamp::ZERO,
        limit: rule.limit.as_ref().clone(),
    };
    let (edge, rate) = (EdgeId(0xff), MilliRate(1_000));
    let ask = LeaseRequest {
        edge,
        key,
        need: 0,
        want: 40,
        rate,
        lifetime: LIFETIME_DEFAULT,
        usage: Vec::new(),
        slot: FallbackSlotRequest::ANY,
    };
    let commands = vec![Command::Lease(LeaseCommand { id: None, limit: 0, ask })];
    let batch = Batch { limits: vec![limit], commands, ..Batch::default() };
    core.authority.propose(Proposal { batch, terms: Vec::new() }, None).await.expect("it is here");
}

async fn check_many(core: &Core<LocalAuthority>, user: &str, times: usize) {
    let attributes = vec![Attribute { name: "user", value: user.as_bytes() }];
    let descriptors = vec![Descriptor { attributes, cost: 1, limit_override: None }];
    let request = Request { domain: "d", descriptors, request_id: None };
    for _ in 0..times {
        core.check(&request, None).await.expect("decided");
    }
}

/// Asks for the ten hottest keys of all nodes.
fn query(show_values: bool) -> TopKeysQuery<'static> {
    TopKeysQuery { domain: Some("d"), most: 10, show_values, this_node: false }
}

#[tokio::test]
async fn a_standalone_node_reports_its_leases_by_domain_and_in_metrics() {
    let core = standalone_core(false);
    assert_eq!(core.leases_status(None, 10).await, Ok(LeasesStatus::default()));
    lease_tokens(&core).await;
    let status = core.leases_status(Some("d"), 10).await.expect("it is here");
    let [lease] = &*status.leases else { panic!("{status:?}") };
    assert_eq!((lease.domain.as_deref(), lease.edge, lease.outstanding()), (Some("d"), 0xff, 40));
    assert_eq!((status.totals.leases, status.totals.out, status.totals.grants), (1, 40, 1));
    let other = core.leases_status(Some("other"), 10).await.expect("it is here");
    assert_eq!((other.leases.len(), other.totals.out), (0, 40));
    let page = core.metrics();
    for line in [
        "leasehold_leases 1",
        "leasehold_lease_out_units 40",
        r#"leasehold_lease_granted_units_total{shard="0"} 40"#,
    ] {
        assert!(page.lines().any(|found| found == line), "{line} is not on\n{page}");
    }
    assert!(!page.contains(&lease.key.to_string()[..8]), "a key is on the page");
}

#[tokio::test]
async fn the_hottest_keys_are_listed_without_their_values() {
    let core = standalone_core(false);
    check_many(&core, "ann", 6_000).await;
    check_many(&core, "bob", 1_000).await;
    let status = core.hottest_keys(query(false)).await.expect("hashes are listed");
    let ann = leasehold_limit::rule_key(&core.rules.secret(), "d", "users", [Some(&b"ann"[..])].into_iter());
    let first = status.keys.first().expect("some were sampled");
    // Both keys are tracked, so the bound on the requests of an unlisted key is 0.
    assert_eq!((first.key, &*first.rule, first.values.len(), first.unlisted_max), (ann, "users", 0, 0));
    assert!((1_000..1_700).contains(&first.error), "the sampling margin is {}", first.error);
    assert!((3_000..9_000).contains(&first.requests), "{}", first.requests);
    assert!(first.refused > 0 && first.refused < first.requests, "{}", first.refused);
    let refused = core.hottest_keys(query(true)).await.expect_err("values are not kept");
    assert!(refused.to_string().contains("admin.show_key_values"), "{refused}");
}

#[tokio::test]
async fn key_values_are_shown_only_if_kept_and_requested() {
    let core = standalone_core(true);
    check_many(&core, "ann", 1_000).await;
    let values = async |show| core.hottest_keys(query(show)).await.expect("kept").keys[0].values.clone();
    assert_eq!(values(true).await, [("user".to_owned(), "ann".to_owned())]);
    assert_eq!(values(false).await, []);
}
