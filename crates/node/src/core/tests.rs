//! The metrics, readiness and traces that a node's decisions produce.

use leasehold_decide::{CheckError, CheckOptions, Hits, Usage};
use leasehold_limit::check::{Attribute, Descriptor, Verdict};
use leasehold_limit::{Algorithm, KeySecret, Limit, Window};
use leasehold_shard::Bounds;

use super::*;
use crate::authority::LocalAuthority;
use crate::metrics::Totals;
use crate::rules::{FileRules, Source};
use crate::testing::CapturedLog;

const DEMANDS_MAX: usize = 256;

/// A node with room for this many counters.
fn standalone_core(keys: u32, rules: &str) -> Core<LocalAuthority> {
    core_within(Bounds { keys_per_tenant_max: keys, ..Bounds::default() }, rules)
}

fn core_within(bounds: Bounds, rules: &str) -> Core<LocalAuthority> {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("rules.yaml");
    std::fs::write(&path, rules).expect("written");
    let metrics = Arc::new(Metrics::new());
    let secret = KeySecret::new([7; 16]);
    let rules = FileRules::load(Source::File(path), secret, Arc::clone(&metrics), None).expect("valid rules");
    Core::new(
        RuleStore::Files(Arc::new(rules)),
        LocalAuthority::new(bounds),
        metrics,
        TopKeys::new(true),
        bounds,
    )
}

fn request<'a>(attributes: &[(&'a str, &'a str)], cost: u64) -> Request<'a> {
    let attributes = attributes.iter().map(|(name, value)| Attribute { name, value: value.as_bytes() });
    let descriptor = Descriptor { attributes: attributes.collect(), cost, limit_override: None };
    Request { domain: "d", descriptors: vec![descriptor], request_id: None }
}

async fn check(core: &Core<LocalAuthority>, request: &Request<'_>) -> Verdict {
    core.check(request, None).await.expect("decided").verdict
}

fn assert_metric(core: &Core<LocalAuthority>, line: &str) {
    let (stored_keys, evicted_keys) = (0, 0);
    let page = core.metrics.page(stored_keys, evicted_keys);
    assert!(page.contains(line), "{line} is not in {page}");
}

const ONE_PER_USER_A_DAY: &str = "{domain: d, limits: [{name: a, per: [user], limit: 1/day}]}";

#[tokio::test]
async fn checks_are_counted_and_peeks_are_not() {
    let core = standalone_core(10, ONE_PER_USER_A_DAY);
    for (cost, verdict) in [(0, Verdict::Allowed), (1, Verdict::Allowed), (1, Verdict::OverLimit)] {
        assert_eq!(check(&core, &request(&[("user", "u")], cost)).await, verdict);
    }
    assert_eq!(core.metrics.totals(), Totals { allowed: 1, over_limit: 1, unavailable: 0 });
    assert_eq!(core.authority.key_counts().keys, 1);
}

#[tokio::test]
async fn a_post_paid_request_is_counted_once_whatever_its_cost() {
    let core = standalone_core(10, "{domain: d, limits: [{name: a, limit: 10/day, post_paid: true}]}");
    let plain = CheckOptions::default();
    for (cost, options, allowed, over_limit) in [
        (0, plain, 1, 0),
        (0, plain.peeking(true), 1, 0),
        (1, plain.with_hits(&[Hits::OfRequest]), 2, 0),
        (1, plain.with_hits(&[Hits::Negative]), 2, 0),
        (0, plain.with_hits(&[Hits::Negative]), 2, 0),
        (5, plain.with_hits(&[Hits::OfDescriptor]), 2, 0),
        (9, plain.recording(Usage::Report, None), 2, 0),
        (0, plain, 2, 1),
    ] {
        core.check_with(&request(&[("user", "u")], cost), options).await.unwrap();
        assert_eq!(core.metrics.totals(), Totals { allowed, over_limit, unavailable: 0 }, "{options:?}");
    }
}

#[tokio::test]
async fn a_request_at_the_bound_on_ids_is_counted_as_rejected() {
    let core = core_within(Bounds { replies_per_tenant_max: 1, ..Bounds::default() }, ONE_PER_USER_A_DAY);
    for (user, is_decided) in [("a", true), ("b", false)] {
        let request =
            Request { request_id: Some(core.request_id("d", user)), ..request(&[("user", user)], 1) };
        assert_eq!(core.check(&request, None).await.is_ok(), is_decided);
    }
    assert_metric(&core, "leasehold_rejected_requests_total 1");
}

#[tokio::test]
async fn a_failure_mode_answer_is_counted_as_degraded() {
    for on_unavailable in ["allow", "deny", "local"] {
        let rules = format!(
            "{{domain: d, limits: [{{name: a, per: [user], limit: 10/day, on_unavailable: {on_unavailable}}}]}}"
        );
        // The second user's counter exceeds the key bound, so the failure mode decides.
        let core = standalone_core(1, &rules);
        for user in ["first", "second"] {
            check(&core, &request(&[("user", user)], 1)).await;
        }
        assert_metric(
            &core,
            &format!(r#"leasehold_degraded_total{{domain="d",rule="a",mode="{on_unavailable}"}} 1"#),
        );
    }
}

#[tokio::test]
async fn shadow_denials_are_counted() {
    let core = standalone_core(10, "{domain: d, limits: [{name: a, limit: 1/day, shadow: true}]}");
    for _ in 0..3 {
        assert_eq!(check(&core, &request(&[], 1)).await, Verdict::Allowed);
    }
    assert_metric(
        &core,
        r#"leasehold_decisions_total{domain="d",rule="a",decision="shadow_over_limit",source="owner"} 2"#,
    );
}

#[tokio::test]
async fn a_rule_named_override_is_counted_apart_from_overrides() {
    let core = standalone_core(10, "{domain: d, limits: [{name: override, limit: 10/day}]}");
    let limit = Limit::new(Algorithm::FixedWindow(Window::Epoch), 2, Nanos::from_secs(86_400));
    // The request carries its own limit, as Envoy may send one. Metrics label that `(override)`.
    let mut overridden = request(&[], 1);
    overridden.descriptors[0].limit_override = Some(limit.expect("valid"));
    check(&core, &overridden).await;
    for (rule, count) in [("override", 0), ("(override)", 1)] {
        assert_metric(
            &core,
            &format!(
                r#"leasehold_decisions_total{{domain="d",rule="{rule}",decision="allowed",source="owner"}} {count}"#
            ),
        );
    }
}

#[tokio::test]
async fn a_node_without_rules_reports_the_reason() {
    let (metrics, secret) = (Arc::new(Metrics::new()), KeySecret::new([7; 16]));
    let rules =
        Arc::new(RulesInForce::without_rules("nowhere".to_owned(), secret, Arc::clone(&metrics), None));
    let readiness_gate = Arc::new(ReadinessGate::closed("waiting for the seed nodes"));
    let top_keys = Arc::new(TopKeys::new(false));
    let host = EngineHost { rules, metrics, readiness_gate, top_keys, key_bound_alarm: Arc::default() };
    let authority = Arc::new(LocalAuthority::new(Bounds::default()));
    let answered = Engine::new(host, authority, DEMANDS_MAX).check(&request(&[], 1), None).await;
    let Err(CheckError::Overloaded { reason, .. }) = answered else { panic!("{answered:?}") };
    assert_eq!(reason, "waiting for the seed nodes");
}

#[tokio::test]
async fn a_request_leaves_a_trace_without_its_attributes_values() {
    let log = CapturedLog::capture();
    let core = standalone_core(10, ONE_PER_USER_A_DAY);
    check(&core, &request(&[("user", "secret")], 1)).await;
    let text = log.text();
    for part in ["TRACE", "decided", "domain=\"d\"", "verdict=Allowed", "matched=1"] {
        assert!(text.contains(part), "{part} in {text}");
    }
    assert!(!text.contains("secret"), "{text}");
}
