//! Which limit applies to a customer, and how the APIs and commands show it.

use std::process::{Command, Output};

use leasehold_tests::{TestNode, binary};
use leasehold_wire::proto::envoy::extensions::common::ratelimit::v3::RateLimitDescriptor;
use leasehold_wire::proto::envoy::extensions::common::ratelimit::v3::rate_limit_descriptor::Entry;
use leasehold_wire::proto::envoy::service::ratelimit::v3::RateLimitRequest;
use leasehold_wire::proto::envoy::service::ratelimit::v3::rate_limit_response::rate_limit::Unit;
use leasehold_wire::proto::envoy::service::ratelimit::v3::rate_limit_service_client::RateLimitServiceClient;
use serde_json::Value;

use super::request;

const RULES: &str = "
domain: api
limits:
  - { name: tokens, per: [user], limit: 100/hour, caller_limit: true }
  - { name: slots, per: [user], concurrency: 3, caller_limit: true }
overrides:
  - { limit: tokens, values: [10.0.0.0/8], set: { limit: 100/hour } }
  - { limit: slots, values: [banned], set: blocked }
";

/// What an admin command writes to standard error, as an `Err` if it fails.
fn admin_stderr(node: &TestNode, args: &[&str]) -> Result<String, String> {
    let admin = format!("http://{}", node.admin);
    let output =
        Command::new(binary::leasehold()).args(args).args(["--admin", &admin]).output().expect("it runs");
    let printed = String::from_utf8_lossy(&output.stderr).into_owned();
    if output.status.success() { Ok(printed) } else { Err(printed) }
}

fn command(node: &TestNode, args: &[&str]) -> Command {
    let mut command = Command::new(binary::leasehold());
    command.args(args).args(["--output", "json", "--server", &format!("http://{}", node.clients)]);
    command
}

fn explain(node: &TestNode, user: &str, limit: &str) -> Output {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("request.json");
    std::fs::write(&file, request(user, 50).to_string()).expect("the folder is writable");
    let mut command = command(node, &["rules", "explain", "--limit", limit]);
    command
        .arg("--rules")
        .arg(node.rules_path())
        .arg("--request")
        .arg(file)
        .output()
        .expect("the binary runs")
}

fn parse(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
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
    let mut shown = async || {
        let mut response = envoy.should_rate_limit(request.clone()).await.unwrap().into_inner();
        response.statuses.remove(0).current_limit.unwrap()
    };
    assert_eq!(shown().await.name, "tokens", "a check takes no slot");
    for _ in 0..3 {
        assert_eq!(node.http().post("/v1/reserve", &super::request("a", 1)).await.status, 200);
    }
    let limit = shown().await;
    assert_eq!((limit.requests_per_unit, limit.unit(), limit.unit_multiplier), (3, Unit::Unknown, None));
}

#[tokio::test]
async fn explain_applies_a_callers_limit_as_the_server_does() {
    let node = TestNode::start(RULES);
    for (user, expected) in [("a", "900/hour"), ("10.1.2.3", "100/hour")] {
        let report = parse(&explain(&node, user, "tokens=900/hour"));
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

#[tokio::test]
async fn apply_warns_of_stored_overrides_that_the_new_rules_switch_off() {
    let node = TestNode::start(RULES);
    let run = |args: &[&str]| admin_stderr(&node, args).unwrap();
    run(&["overrides", "set", "api", "tokens", "user=a", "--limit", "blocked"]);
    let file = tempfile::NamedTempFile::new().unwrap();
    for (per, is_off) in [("[user]", false), ("[account]", true)] {
        std::fs::write(&file, RULES.replace("[user]", per)).unwrap();
        let printed = run(&["rules", "apply", file.path().to_str().unwrap()]);
        assert_eq!(printed.contains("1 stored override without effect"), is_off, "{printed}");
    }
}

#[tokio::test]
async fn apply_warns_if_a_rule_gets_other_keys() {
    let rules = |per| format!("{{ domain: api, limits: [{{ name: pair, per: {per}, limit: 5/day }}] }}");
    let (node, file) = (TestNode::start(&rules("[src, dst]")), tempfile::NamedTempFile::new().unwrap());
    for (per, warns) in [("[dst, src]", true), ("[to, src]", false), ("[to]", true), ("[to, src]", true)] {
        std::fs::write(&file, rules(per)).unwrap();
        let printed = admin_stderr(&node, &["rules", "apply", file.path().to_str().unwrap()]).unwrap();
        assert_eq!(printed.contains("api/pair: per has other attributes"), warns, "{per}: {printed}");
    }
}

#[tokio::test]
async fn apply_does_not_warn_of_a_changed_scope_without_regions() {
    let rules = |scope| format!("{{ domain: api, limits: [{{ name: r, scope: {scope}, limit: 5/day }}] }}");
    let (node, file) = (TestNode::start(&rules("global")), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&file, rules("region")).unwrap();
    let printed = admin_stderr(&node, &["rules", "apply", file.path().to_str().unwrap()]).unwrap();
    assert!(!printed.contains("scope has changed"), "{printed}");
}

#[tokio::test]
async fn an_override_names_one_customer_and_warns_if_it_frees_their_usage() {
    let node = TestNode::start(RULES);
    let set = |args: &str| {
        admin_stderr(&node, &Vec::from_iter(format!("overrides set api tokens {args}").split(' ')))
    };
    assert!(set("user=a user=b --limit blocked").unwrap_err().contains("user is given twice"));
    set("user=10.0.0.1/443 --limit blocked").unwrap();
    for (limit, warns) in
        [("1/s --ttl 1h", true), ("1/s", false), ("5/hour --ttl 1h", false), ("blocked --ttl 1h", false)]
    {
        let printed = set(&format!("user=a --limit {limit}")).unwrap();
        assert_eq!(printed.contains("usage of 100/hour expires"), warns, "{limit}: {printed}");
    }
}

#[tokio::test]
async fn a_command_that_finds_nothing_for_an_ipv6_address_names_its_network() {
    let node = TestNode::start("{ domain: api, limits: [{ name: login, per: [ip], limit: 5/day }] }");
    for (name, ip, suggests) in [
        ("usage", "ip=2001:db8:7::1", true),
        ("reset", "ip=2001:db8:7::1", true),
        ("reset", "ip=10.0.0.1", false),
    ] {
        let output = command(&node, &[name, "api", ip]).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success() && printed.contains("try ip=2001:db8:7::/64") == suggests,
            "{output:?}"
        );
    }
}
