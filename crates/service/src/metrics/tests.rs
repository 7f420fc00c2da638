//! The metrics page.

use leasehold_limit::check::{Outcome, RuleAnswer, Source};
use leasehold_limit::rules::parse;
use leasehold_limit::{KeySecret, TokenRequest};
use leasehold_model::Stamp;

use super::*;

fn book(version: u64, rules: &str) -> RuleBook {
    let text = format!("domain: d\nlimits:\n{rules}");
    let domain = parse("d.yaml", &text, &KeySecret::new([1; 16])).expect("valid rules");
    RuleBook::new(RulesVersion(version), vec![("d.yaml".to_owned(), domain)]).expect("one domain")
}

/// The series of one rule, in the order of the page.
fn series(metrics: &Metrics, rule: &str) -> Vec<String> {
    let label = format!("rule=\"{rule}\"");
    let page = metrics.page(0, 0);
    let mut lines: Vec<_> = page.lines().filter(|line| line.contains(&label)).map(str::to_owned).collect();
    lines.sort();
    lines
}

/// The source `declared` is a rule's configured answer, given without a counter. An `unidentified` request
/// lacks an attribute of the rule's key.
#[test]
fn every_rule_has_its_series_from_the_start() {
    let metrics = Metrics::new(Registry::default(), "Counters held");
    let _meters = metrics.meters(&book(1, "  - { name: a, limit: 1/s, on_unavailable: deny }\n"));
    assert_eq!(
        series(&metrics, "a"),
        [
            r#"leasehold_decisions_total{domain="d",rule="a",decision="allowed",source="deny_cache"} 0"#,
            r#"leasehold_decisions_total{domain="d",rule="a",decision="allowed",source="fallback"} 0"#,
            r#"leasehold_decisions_total{domain="d",rule="a",decision="allowed",source="lease"} 0"#,
            r#"leasehold_decisions_total{domain="d",rule="a",decision="allowed",source="owner"} 0"#,
            r#"leasehold_decisions_total{domain="d",rule="a",decision="over_limit",source="deny_cache"} 0"#,
            r#"leasehold_decisions_total{domain="d",rule="a",decision="over_limit",source="fallback"} 0"#,
            r#"leasehold_decisions_total{domain="d",rule="a",decision="over_limit",source="lease"} 0"#,
            r#"leasehold_decisions_total{domain="d",rule="a",decision="over_limit",source="owner"} 0"#,
            r#"leasehold_decisions_total{domain="d",rule="a",decision="unavailable",source="declared"} 0"#,
            r#"leasehold_decisions_total{domain="d",rule="a",decision="unidentified",source="declared"} 0"#,
            r#"leasehold_degraded_total{domain="d",rule="a",mode="deny"} 0"#,
        ]
    );
    assert_eq!(series(&metrics, meters::REQUEST_SUPPLIED_LIMIT_LABEL).len(), 11);
}

#[test]
fn removing_a_rule_removes_only_its_series() {
    let metrics = Metrics::new(Registry::default(), "Counters held");
    let old = book(1, "  - { name: a, limit: 1/s }\n  - { name: b, limit: 1/s }\n");
    let new = book(2, "  - { name: b, limit: 1/s, shadow: true }\n");
    let (before, after) = (metrics.meters(&old), metrics.meters(&new));
    metrics.forget_rules_missing_from(&old, &new);
    drop((before, after));
    assert_eq!(series(&metrics, "a"), [""; 0]);
    let of_b = series(&metrics, "b");
    assert_eq!(of_b.len(), 11, "{of_b:?}");
    assert!(of_b.iter().any(|line| line.contains("shadow_over_limit")), "{of_b:?}");
}

#[test]
fn decisions_are_counted_by_source_and_fallbacks_also_as_degraded() {
    let metrics = Metrics::new(Registry::default(), "Counters held");
    let book = book(1, "  - { name: a, limit: 1/s }\n");
    let meters = metrics.meters(&book);
    let rule = &book.domains["d"].rules[0];
    for source in [Source::Owner, Source::Lease, Source::Lease, Source::DenyCache, Source::Fallback] {
        let ask = TokenRequest::exactly(if source == Source::DenyCache { 2 } else { 1 });
        let decision = rule.limit.decide(&rule.limit.fresh(), Stamp::ZERO, ask);
        let (rule, limit, outcome) = (Arc::clone(rule), Arc::clone(&rule.limit), Outcome::Decided(decision));
        meters.count(&RuleAnswer { rule, limit, outcome, source });
    }
    let counted: Vec<_> = series(&metrics, "a").into_iter().filter(|line| !line.ends_with(" 0")).collect();
    assert_eq!(
        counted,
        [
            r#"leasehold_decisions_total{domain="d",rule="a",decision="allowed",source="fallback"} 1"#,
            r#"leasehold_decisions_total{domain="d",rule="a",decision="allowed",source="lease"} 2"#,
            r#"leasehold_decisions_total{domain="d",rule="a",decision="allowed",source="owner"} 1"#,
            r#"leasehold_decisions_total{domain="d",rule="a",decision="over_limit",source="deny_cache"} 1"#,
            r#"leasehold_degraded_total{domain="d",rule="a",mode="allow"} 1"#,
        ]
    );
}

#[test]
fn the_page_has_build_process_and_key_metrics() {
    let metrics = Metrics::new(Registry::default(), "Counters held");
    metrics.rules_version(RulesVersion(3));
    metrics.reload_accepted();
    metrics.duration.observe(Nanos(300));
    let (keys, evicted) = (12, 34);
    let page = metrics.page(keys, evicted);
    let version = env!("CARGO_PKG_VERSION");
    for line in [
        &format!("leasehold_build_info{{version=\"{version}\"}} 1"),
        "leasehold_rules_version 3",
        r#"leasehold_rules_reloads_total{result="accepted"} 1"#,
        r#"leasehold_rules_reloads_total{result="refused"} 0"#,
        "leasehold_keys 12",
        "leasehold_evictions_total 34",
        r#"leasehold_decision_duration_seconds_bucket{le="2.56e-7"} 0"#,
        r#"leasehold_decision_duration_seconds_bucket{le="5.12e-7"} 1"#,
        r#"leasehold_decision_duration_seconds_bucket{le="+Inf"} 1"#,
        "leasehold_decision_duration_seconds_count 1",
    ] {
        assert!(page.lines().any(|found| found == line), "{line} is not on\n{page}");
    }
    if cfg!(target_os = "linux") {
        assert!(!page.contains("process_resident_memory_bytes 0\n"), "{page}");
    }
}

#[test]
fn a_domain_spelled_wrongly_is_counted() {
    let metrics = Metrics::new(Registry::default(), "Counters held");
    for domain_known in [false, false, true] {
        metrics.unmatched(domain_known);
    }
    let page = metrics.page(0, 0);
    for line in [
        r#"leasehold_unmatched_requests_total{reason="no_such_domain"} 2"#,
        r#"leasehold_unmatched_requests_total{reason="no_matching_rule"} 1"#,
    ] {
        assert!(page.contains(line), "{line} in\n{page}");
    }
}

#[test]
fn each_rule_tallies_allowed_and_denied_requests() {
    let metrics = Metrics::new(Registry::default(), "Counters held");
    let rules =
        "  - { name: a, limit: 1/s }\n  - { name: b, limit: 1/s, on_unavailable: deny, shadow: true }\n";
    let book = book(1, rules);
    let meters = metrics.meters(&book);
    for rule in &book.domains["d"].rules {
        let decided =
            |units| rule.limit.decide(&rule.limit.fresh(), Stamp::ZERO, TokenRequest::exactly(units));
        let [passes, refuses] = [1, 2].map(|units| Outcome::Decided(decided(units)));
        for outcome in [passes, passes, refuses, Outcome::Unidentified, Outcome::Unavailable] {
            let (rule, limit) = (Arc::clone(rule), Arc::clone(&rule.limit));
            meters.count(&RuleAnswer { rule, limit, outcome, source: Source::Owner });
        }
    }
    let actual = meters.tallies(&book);
    let tally = |rule: &str, shadow, allowed, denied| RuleTally {
        domain: "d".to_owned(),
        rule: rule.to_owned(),
        shadow,
        allowed,
        denied,
        degraded: 1,
    };
    // With the counter unavailable, one rule fails open and the other fails closed.
    assert_eq!(actual, [tally("a", false, 3, 2), tally("b", true, 2, 3)]);
}

#[test]
fn a_tally_outlasts_a_change_of_its_rules_mode() {
    let metrics = Metrics::new(Registry::default(), "Counters held");
    let old = book(1, "  - { name: a, limit: 1/s, on_unavailable: deny }\n");
    let rule = Arc::clone(&old.domains["d"].rules[0]);
    let (limit, outcome) = (Arc::clone(&rule.limit), Outcome::Unavailable);
    metrics.meters(&old).count(&RuleAnswer { rule, limit, outcome, source: Source::Owner });
    let new = book(2, "  - { name: a, limit: 1/s, shadow: true }\n");

    let meters = metrics.meters(&new);
    metrics.forget_rules_missing_from(&old, &new);

    let RuleTally { allowed, denied, degraded, .. } = meters.tallies(&new)[0];
    assert_eq!((allowed, denied, degraded), (0, 1, 1));
}

#[test]
fn the_limits_of_requests_have_their_domains_failure_mode() {
    for (mode, decision) in [("allow", "allowed"), ("best_effort", "allowed"), ("deny", "unavailable")] {
        let metrics = Metrics::new(Registry::default(), "Counters held");

        let _meters =
            metrics.meters(&book(1, &format!("  - {{ name: a, limit: 1/s }}\non_unavailable: {mode}\n")));

        let series = series(&metrics, REQUEST_SUPPLIED_LIMIT_LABEL).concat();
        assert!(series.contains(&format!("mode=\"{mode}\"")), "{series}");
        assert!(series.contains(&format!("decision=\"{decision}\",source=\"declared\"")), "{series}");
    }
}
