//! A node's `keys top` includes traffic that only its sidecar received.

use std::process::Command;

use leasehold_tests::binary::leasehold;

use super::*;

const RULES: &str = "
domain: api
limits:
  - { name: many, per: [user], limit: 100000/s }
";

/// One request in 64 is sampled. Ten samples are enough to rank two keys whose rates differ ninefold.
const REQUESTS_MIN: u64 = 10 * 64;

/// One in ten of these is for the rare key.
const REQUESTS_PER_POLL: usize = 200;

const REPORTED_WITHIN: Duration = Duration::from_secs(60);

fn keys_top(node: &TestNode) -> Value {
    let admin = format!("http://{}", node.admin);
    let result =
        Command::new(leasehold()).args(["keys", "top", "--output", "json", "--admin", &admin]).output();
    let result = result.expect("leasehold can be started");
    assert!(result.status.success(), "{}", String::from_utf8_lossy(&result.stderr));
    serde_json::from_slice(&result.stdout).expect("it is JSON")
}

/// Checks only the hot key until no other is leased, and returns its hash.
async fn leased_key(node: &TestNode, http: &Http) -> Value {
    let deadline = Deadline::after(REPORTED_WITHIN);
    loop {
        for _ in 0..20 {
            assert_eq!(post_check(http, "api", "often").await.status, 200);
        }
        let leases = node.admin_http().get("/v1/leases").await.json();
        let leases = leases["leases"].as_array().expect("a list");
        // The rare key's lease is returned once it is idle.
        if let Some(first) = leases.first()
            && leases.iter().all(|lease| lease["key"] == first["key"])
        {
            return first["key"].clone();
        }
        assert!(!deadline.passed(), "{leases:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_reports_a_sidecars_hottest_key_by_hash() {
    let node = TestNode::start(RULES);
    let edge = TestEdge::start(node.clients);
    let (http, deadline) = (edge.http(), Deadline::after(REPORTED_WITHIN));
    let mut sent = 0;
    let reported = loop {
        for turn in 0..REQUESTS_PER_POLL {
            let user = if turn % 10 == 0 { "seldom" } else { "often" };
            assert_eq!(post_check(&http, "api", user).await.status, 200);
            sent += 1;
        }
        let reported = tokio::task::block_in_place(|| keys_top(&node));
        if reported["keys"][0]["requests"].as_u64() >= Some(REQUESTS_MIN) {
            break reported;
        }
        assert!(!deadline.passed(), "after {sent} requests: {reported}");
    };
    let top = &reported["keys"][0];
    assert_eq!((&top["domain"], &top["rule"], &top["values"]), (&json!("api"), &json!("many"), &Value::Null));
    assert_eq!(leased_key(&node, &http).await, top["key"], "{reported}");
    assert!(top["requests"].as_u64() <= Some(3 * sent), "{sent} were sent: {reported}");
}
