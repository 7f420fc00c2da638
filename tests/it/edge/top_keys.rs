//! The keys that a sidecar is asked for, as an operator of its node sees them: the node itself is asked for none.

use std::process::Command;

use leasehold_tests::binary::leasehold;

use super::*;

const RULES: &str = "
domain: api
limits:
  - { name: many, per: [user], limit: 100000/s }
";

/// Once this many requests were drawn of one in 64, the order of two keys that are nine times as far apart is no luck.
const REQUESTS_MIN: u64 = 10 * 64;

/// Requests through the sidecar between two looks; one in ten is for the key that is asked for seldom.
const BETWEEN_LOOKS: usize = 200;

const REPORTED_WITHIN: Duration = Duration::from_secs(60);

/// What `leasehold keys top` says of a node.
fn keys_top(node: &TestNode) -> Value {
    let admin = format!("http://{}", node.admin);
    let said =
        Command::new(leasehold()).args(["keys", "top", "--output", "json", "--admin", &admin]).output();
    let said = said.expect("leasehold can be started");
    assert!(said.status.success(), "{}", String::from_utf8_lossy(&said.stderr));
    serde_json::from_slice(&said.stdout).expect("it is JSON")
}

/// The counter that the edge holds units of while it is asked for one key alone, as the node names it.
async fn leased_key(node: &TestNode, http: &Http) -> Value {
    let within = Deadline::after(REPORTED_WITHIN);
    loop {
        for _ in 0..20 {
            assert_eq!(asked(http, "api", "often").await.status, 200);
        }
        let leases = node.admin_http().get("/v1/leases").await.json();
        let leases = leases["leases"].as_array().expect("a list");
        // What is held of the other key goes back when that isn't asked for.
        if let Some(first) = leases.first()
            && leases.iter().all(|lease| lease["key"] == first["key"])
        {
            return first["key"].clone();
        }
        assert!(!within.passed(), "{leases:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_an_edge_is_asked_for_most_often_is_known_to_its_node_by_hashes() {
    let node = TestNode::start(RULES);
    let edge = TestEdge::start(node.clients);
    let (http, within) = (edge.http(), Deadline::after(REPORTED_WITHIN));
    let mut sent = 0;
    let reported = loop {
        for turn in 0..BETWEEN_LOOKS {
            let user = if turn % 10 == 0 { "seldom" } else { "often" };
            assert_eq!(asked(&http, "api", user).await.status, 200);
            sent += 1;
        }
        let reported = tokio::task::block_in_place(|| keys_top(&node));
        if reported["keys"][0]["requests"].as_u64() >= Some(REQUESTS_MIN) {
            break reported;
        }
        assert!(!within.passed(), "after {sent} requests: {reported}");
    };
    let most = &reported["keys"][0];
    assert_eq!(
        (&most["domain"], &most["rule"], &most["values"]),
        (&json!("api"), &json!("many"), &Value::Null)
    );
    assert_eq!(leased_key(&node, &http).await, most["key"], "{reported}");
    assert!(most["requests"].as_u64() <= Some(3 * sent), "{sent} were sent: {reported}");
}
