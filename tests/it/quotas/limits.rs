//! Which limit applies to a customer, and how the APIs and commands show it.

use std::process::{Command, Output};

use leasehold_tests::{TestNode, binary};
use leasehold_wire::proto::envoy::extensions::common::ratelimit::v3::RateLimitDescriptor;
use leasehold_wire::proto::envoy::extensions::common::ratelimit::v3::rate_limit_descriptor::Entry;
use leasehold_wire::proto::envoy::service::ratelimit::v3::RateLimitRequest;
use leasehold_wire::proto::envoy::service::ratelimit::v3::rate_limit_response::rate_limit::Unit;
use leasehold_wire::proto::envoy::service::ratelimit::v3::rate_limit_service_client::RateLimitServiceClient;
use serde_json::{Value, json};

use super::request;

const RULES: &str = "
domain: api
normalize: { user: lowercase }
limits:
  - { name: tokens, per: [user], limit: 100/month, algorithm: fixed_window, caller_limit: true }
  - { name: slots, per: [user], concurrency: 3, caller_limit: true }
overrides:
  - { limit: tokens, values: [exact, UPPER, 10.0.0.0/8], set: { limit: 100/month } }
  - { limit: tokens, values: [both], set: { limit: 100/month, billing_day: 5 } }
  - { limit: tokens, values: [day, stored, 192.0.2.0/24], set: { billing_day: 5 } }
  - { limit: tokens, values: [first], set: { billing_day: 1 } }
  - { limit: slots, values: [10.0.0.0/8], set: { concurrency: 3 } }
  - { limit: slots, values: [banned], set: blocked }
";

fn command(node: &TestNode, args: &[&str]) -> Command {
    let mut command = Command::new(binary::leasehold());
    command.args(args).args(["--output", "json", "--server", &format!("http://{}", node.clients)]);
    command
}

fn explain(node: &TestNode, user: &str, limit: &str) -> Output {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("request.json");
    std::fs::write(&file, request(user, 50).to_string()).unwrap();
    let mut command = command(node, &["rules", "explain", "--limit", limit]);
    command.arg("--rules").arg(node.rules_path()).arg("--request").arg(file).output().unwrap()
}

fn parse(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

#[tokio::test]
async fn an_override_that_repeats_the_default_takes_precedence_over_the_caller() {
    let node = TestNode::start(RULES);
    let stored = json!({ "domain": "api", "rule": "tokens", "attributes": { "user": "stored" }, "limit": "100/month" });
    assert_eq!(node.admin_http().post("/v1/overrides/set", &stored).await.status, 200);
    for (user, tokens, slots) in [
        ("other", "900/month", "8 in flight"),
        ("exact", "100/month", "8 in flight"),
        ("upper", "100/month", "8 in flight"),
        ("10.1.2.3", "100/month", "3 in flight"),
        ("both", "100/month from day 5", "8 in flight"),
        ("stored", "100/month from day 5", "8 in flight"),
        ("day", "900/month from day 5", "8 in flight"),
        ("192.0.2.1", "900/month from day 5", "8 in flight"),
        ("first", "900/month", "8 in flight"),
    ] {
        let mut body = request(user, 0);
        body["limits"] = json!({ "tokens": "900/month", "slots": 8 });
        let reply = node.http().post("/v1/usage", &body).await.json();
        assert_eq!(reply["usage"][0]["limit"], tokens, "{user}");
        assert_eq!(reply["usage"][1]["limit"], slots, "{user}");
    }
}

#[tokio::test]
async fn a_concurrency_rule_is_not_shown_as_a_rate() {
    let node = TestNode::start(RULES);
    for (user, expected) in [("user=a", "3 in flight"), ("user=banned", "blocked")] {
        let answer = parse(&command(&node, &["check", "api", user]).output().unwrap());
        assert_eq!(answer["matched"][1]["limit"], expected);
    }
    let entries = vec![Entry { key: "user".into(), value: "a".into() }];
    let descriptors = vec![RateLimitDescriptor { entries, ..RateLimitDescriptor::default() }];
    let request = RateLimitRequest { domain: "api".into(), descriptors, hits_addend: 0 };
    let mut envoy = RateLimitServiceClient::connect(format!("http://{}", node.clients)).await.unwrap();
    let response = envoy.should_rate_limit(request).await.unwrap().into_inner();
    let limit = response.statuses[0].current_limit.as_ref().unwrap();
    assert_eq!((limit.requests_per_unit, limit.unit(), limit.unit_multiplier), (3, Unit::Unknown, None));
}

#[tokio::test]
async fn explain_applies_a_callers_limit_as_the_server_does() {
    let node = TestNode::start(RULES);
    for (user, expected) in [("a", "900/month"), ("10.1.2.3", "100/month")] {
        let report = parse(&explain(&node, user, "tokens=900/month"));
        assert_eq!(report["rules"][0]["limit"], expected);
        assert_eq!(report["server"]["matched"][0]["limit"], expected);
        assert_eq!(report["rules"][1]["fresh_counter"]["allowed"], true, "any cost takes one slot");
    }
    assert_eq!(parse(&explain(&node, "a", "tokens=unlimited"))["rules"][0]["applies"], false);
    for (limit, field) in [("token=5/day", "limits.token:"), ("slots=5/day", "limits.slots:")] {
        let output = explain(&node, "a", limit);
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(field),
            "{output:?}"
        );
    }
}
