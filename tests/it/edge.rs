//! Sidecar processes in front of a node: API parity, leased limits, failure modes and shutdown.

mod deploy;
mod sockets;
mod top_keys;

use std::net::SocketAddr;
use std::time::Duration;

use leasehold_tests::bound::Bound;
use leasehold_tests::load::{Outcome, Source};
use leasehold_tests::{Deadline, Http, Load, Reply, TestEdge, TestNode, Timeline, own_port};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::clients::{Client, PROTOCOLS, check};

/// The timeout for a graceful shutdown.
const STOPPED_WITHIN: Duration = Duration::from_secs(20);

const THREE_PER_YEAR: &str = "
domain: api
limits:
  - { name: three, per: [user], limit: 3/year, algorithm: fixed_window }
";

async fn post_check(http: &Http, domain: &str, user: &str) -> Reply {
    http.post("/v1/check", &check(domain, &[("user", user)])).await
}

/// One field of the first rule that matched.
fn first_rule_field<'a>(reply: &'a Value, field: &str) -> &'a Value {
    &reply["matched"][0][field]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_answers_like_its_node_on_every_api() {
    let node = TestNode::start(THREE_PER_YEAR);
    let edge = TestEdge::start(node.clients);
    for (index, protocol) in PROTOCOLS.into_iter().enumerate() {
        let user = format!("user-{index}");
        let mut clients =
            [Client::connect(protocol, node.clients).await, Client::connect(protocol, edge.clients).await];
        // Node and sidecar charge the same counter, so both deny after three checks in total.
        for (through, admitted) in [(1, true), (0, true), (1, true), (1, false), (0, false)] {
            let answer = clients[through].admits("api", &[("user", &user)]).await;
            assert_eq!(answer, admitted, "{protocol:?}, {through}");
        }
    }
    let node_reply = post_check(&node.http(), "api", "user-0").await;
    let edge_reply = post_check(&edge.http(), "api", "user-0").await;
    assert_eq!((node_reply.status, edge_reply.status.as_u16()), (edge_reply.status, 429));
    for header in ["ratelimit-policy", "retry-after"] {
        assert!(edge_reply.header(header).is_some(), "{header}: {:?}", edge_reply.headers);
    }
    let keys = |reply: &Value| reply.as_object().expect("an object").keys().cloned().collect::<Vec<_>>();
    assert_eq!(keys(&node_reply.json()), keys(&edge_reply.json()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_and_its_node_share_counters_for_authorize() {
    let node = TestNode::start(
        "domain: web\nlimits:\n  - { name: one, per: [api_key], limit: 1/year, algorithm: fixed_window }\n",
    );
    let edge = TestEdge::start(node.clients);
    let authorize = async |http: &Http, key: &str| {
        let headers = [("x-api-key", key)];
        http.send(
            http::Method::GET,
            "/v1/authorize?domain=web&timeout_ms=9000",
            &headers,
            bytes::Bytes::new(),
        )
        .await
        .status
        .as_u16()
    };
    let (node, edge) = (node.http(), edge.http());
    assert_eq!(
        [authorize(&edge, "a").await, authorize(&node, "a").await, authorize(&edge, "a").await],
        [200, 429, 429]
    );
    assert_eq!([authorize(&node, "b").await, authorize(&edge, "b").await], [200, 429]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hot_key_is_decided_by_leases_and_its_limit_is_never_exceeded() {
    let rules = "domain: api\nlimits:\n  - { name: hot, per: [user], limit: 100/s }\n";
    let node = TestNode::start(rules);
    let edges = [TestEdge::start(node.clients), TestEdge::start(node.clients)];
    let (pause, within) = (Duration::ZERO, Duration::from_secs(4));
    let load = Load { workers: 8, pause, within, ..Load::of("api", "user", "hot").sent_once() };
    let recording = load.start(vec![edges[0].clients, edges[1].clients], Timeline::start()).finish().await;
    // The test and the node share a clock, so the bound needs no drift allowance.
    recording.assert_within(Bound::bucket(100, Duration::from_secs(1)));
    assert!(recording.count(Outcome::Denied) > 0, "the load stayed below the limit: {recording}");
    let leased = recording.admitted_by(Source::Lease, 0..u64::MAX);
    assert!(leased * 2 > recording.count(Outcome::Admitted), "{leased} by leases of {recording}");
    let page = edges[0].admin_http().get("/metrics").await.text();
    let counted = page.lines().find(|line| line.contains(r#"rule="hot",decision="allowed",source="lease""#));
    assert!(counted.is_some_and(|line| !line.ends_with(" 0")), "{page}");
}

const FAILURE_MODE_RULES: &str = "
domain: api
limits:
  - { name: open, when: { kind: open }, per: [user], limit: 1000/s }
  - { name: closed, when: { kind: closed }, per: [user], limit: 1000/s, on_unavailable: deny }
  - { name: own, when: { kind: own }, per: [user], limit: 1000/s, on_unavailable: local, local_share: 0.5, edges: 1 }
";

async fn kind(edge: &TestEdge, kind: &str, user: &str) -> Reply {
    edge.http().post("/v1/check", &check("api", &[("kind", kind), ("user", user)])).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failure_modes_apply_until_the_node_returns() {
    let mut node = TestNode::start(FAILURE_MODE_RULES);
    let edge = TestEdge::start(node.clients);
    // The first lease also assigns the sidecar a fallback slot.
    assert_eq!(kind(&edge, "own", "before").await.status, 200);
    node.process.kill();
    let status = async || edge.admin_http().get("/v1/status").await.json();
    let outage_deadline = Deadline::after(Duration::from_secs(20));
    while status().await["degraded"].is_null() {
        assert!(!outage_deadline.passed(), "the edge doesn't notice that its node is gone");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(status().await["ready"], true, "a disconnected sidecar must stay ready");
    let open = kind(&edge, "open", "new").await;
    assert_eq!((open.status.as_u16(), &open.json()["degraded"]), (200, &json!(true)));
    assert_eq!(open.header("leasehold-not-ready"), Some("true"));
    let closed = kind(&edge, "closed", "new").await;
    assert_eq!(closed.status, 503, "{}", closed.text());
    // The fallback share starts empty, and has been refilling since the slot was assigned.
    let own = kind(&edge, "own", "new").await;
    assert_eq!(
        (own.status.as_u16(), first_rule_field(&own.json(), "source")),
        (200, &json!("fallback")),
        "{}",
        own.text()
    );
    assert_eq!(own.json()["degraded"], true);

    let _restarted = TestNode::start_with(node.clients, FAILURE_MODE_RULES, "");
    let recovery_deadline = Deadline::after(Duration::from_secs(30));
    loop {
        let reply = kind(&edge, "closed", "later").await;
        if reply.status == 200 {
            break;
        }
        assert!(!recovery_deadline.passed(), "the sidecar did not reconnect: {}", reply.text());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(status().await["degraded"].is_null());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_is_not_ready_until_it_has_rules() {
    let node_address = own_port();
    let mut edge = TestEdge::begin(node_address);
    let reply = edge.admin_http().get("/readyz").await;
    assert_eq!(reply.status, 503);
    assert!(reply.text().contains("waiting for a node to hand out its rules"), "{}", reply.text());
    assert_eq!(post_check(&edge.http(), "api", "u").await.status, 503, "nothing passes without rules");
    let _node = TestNode::start_with(node_address, THREE_PER_YEAR, "");
    edge.wait_until_ready();
    assert_eq!(post_check(&edge.http(), "api", "u").await.status, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_returns_its_leases_on_sigterm() {
    let node = TestNode::start(
        "domain: api\nlimits:\n  - { name: quota, per: [user], limit: 1000/year, algorithm: fixed_window }\n",
    );
    let mut edge = TestEdge::start(node.clients);
    let mut leased = 0;
    for _ in 0..40 {
        let reply = post_check(&edge.http(), "api", "u").await;
        assert_eq!(reply.status, 200);
        leased += u32::from(*first_rule_field(&reply.json(), "source") == "lease");
    }
    assert!(leased > 0, "no lease was taken, so the return is not tested");
    // A closed terminal or a log rotation must not end it early.
    edge.process.signal(Signal::HUP);
    edge.process.signal(Signal::TERM);
    let ended = edge.process.wait(STOPPED_WITHIN);
    assert!(ended.success(), "{}", edge.process.printed());
    let reply = node.http().post("/v1/peek", &check("api", &[("user", "u")])).await.json();
    assert_eq!(first_rule_field(&reply, "remaining"), 960, "{reply}");
}

#[test]
fn a_sidecar_warns_about_plaintext_non_loopback_upstreams() {
    const WARNING: &str = "talks to a node on another machine unencrypted";
    // 0.0.0.0 counts as non-loopback, but no traffic leaves this machine.
    let (here, elsewhere) = (own_port(), SocketAddr::from(([0, 0, 0, 0], own_port().port())));
    let mut edge = TestEdge::launch(&[here, elsewhere], "");
    edge.process.wait_for_port(edge.admin, STOPPED_WITHIN);
    edge.process.wait_for_text(WARNING, STOPPED_WITHIN);
    let printed = edge.process.printed();
    let warnings: Vec<_> = printed.lines().filter(|line| line.contains(WARNING)).collect();
    assert!(matches!(*warnings, [line] if line.contains(&elsewhere.to_string())), "{printed}");
}
