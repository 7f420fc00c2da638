//! A sidecar that starts during an outage is ready, and answers as its cached or local rules declare.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use leasehold_client::KnownRules;
use leasehold_tests::cluster::{Plan, TestCluster};
use leasehold_tests::{Deadline, Http, Reply, TestEdge, TestNode, own_port};

use crate::clients::{Client, Protocol, check};

const RULES: &str = "
domain: api
limits:
  - { name: closed, when: { user: closed }, limit: 2/day, on_unavailable: deny }
  - { name: open, when: { user: open }, limit: 2/day }
  - { name: best, when: { user: best }, limit: 2/day, on_unavailable: best_effort }
";
const WITHIN: Duration = Duration::from_secs(30);

async fn post(http: &Http, user: &str) -> Reply {
    http.post("/v1/check", &check("api", &[("user", user)])).await
}

async fn starts_without_a_node(node: SocketAddr, config: &str) -> TestEdge {
    let mut edge = TestEdge::launch(&[node], config);
    edge.wait_until_ready();
    assert_declared_answers(&edge).await;
    edge
}

async fn assert_declared_answers(edge: &TestEdge) {
    for (user, statuses) in [("closed", [503; 3]), ("open", [200; 3]), ("best", [200, 200, 429])] {
        for status in statuses {
            let reply = post(&edge.http(), user).await;
            assert_eq!(
                (reply.status.as_u16(), reply.header("x-leasehold-degraded")),
                (status, Some("true")),
                "{user}"
            );
        }
    }
    let metrics = edge.admin_http().get("/metrics").await.text();
    assert!(metrics.contains(r#"rule="best",mode="best_effort"} 3"#), "{metrics}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_applies_the_failure_mode_before_its_listener_gives_up() {
    let node = TestNode::start(RULES);
    let mut edge = TestEdge::launch(
        &[node.clients],
        "intake: { request_timeout_ms: 2000 }\nwallet: { patience_ms: 9000 }",
    );
    edge.wait_until_ready();
    node.process.pause();
    let reply = post(&edge.http(), "open").await;
    assert_eq!((reply.status.as_u16(), reply.header("x-leasehold-degraded")), (200, Some("true")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_starts_from_files_then_follows_a_node_then_restarts_from_its_cache() {
    let folder = tempfile::tempdir().unwrap();
    let (file, cache) = (folder.path().join("api.yaml"), folder.path().join("rules.cache"));
    let config = format!(
        "rules: {{ cache: {cache:?}, files: [{:?}] }}\nwallet: {{ patience_ms: 9000 }}",
        folder.path()
    );
    let damaged = b"leasehold rule cache 1\ndamaged beyond repair";
    fs::write(&file, RULES).unwrap();
    fs::write(&cache, damaged).unwrap();
    let address = own_port();
    let mut edge = starts_without_a_node(address, &config).await;

    let mut node = TestNode::start_with(address, RULES, "");
    Deadline::after(WITHIN)
        .poll(|| (fs::read(&cache).unwrap() != damaged).then_some(()))
        .expect("a new cache");
    assert_eq!(fs::metadata(&cache).unwrap().permissions().mode() & 0o077, 0);
    for (http, status) in [(node.http(), 200), (edge.http(), 200), (edge.http(), 429)] {
        assert_eq!(post(&http, "closed").await.status, status);
    }

    node.process.kill();
    edge.process.kill();
    fs::write(&file, RULES.replace("deny", "allow")).unwrap();
    starts_without_a_node(address, &config).await;

    let silent = TcpListener::bind(own_port()).unwrap();
    let mut waiting =
        TestEdge::launch(&[silent.local_addr().unwrap()], &format!("rules: {{ cache: {cache:?} }}"));
    waiting.process.wait_for_port(waiting.clients, WITHIN);
    assert_eq!(post(&waiting.http(), "open").await.status, 200, "before it gives up on the node");

    fs::write(&file, "domain: api\nlimits: [{ name: a, limit: often }]").unwrap();
    let mut edge = TestEdge::launch(&[address], &config);
    assert_eq!(edge.process.wait(WITHIN).code(), Some(2));
    assert!(edge.process.printed().contains("rules.files"), "{}", edge.process.printed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ready_node_replaces_a_cache_of_a_higher_version_as_after_a_restore() {
    let (node, folder) = (TestNode::start(RULES), tempfile::tempdir().unwrap());
    let cache = folder.path().join("rules.cache");
    let config = format!("rules: {{ cache: {cache:?} }}");
    let first = TestEdge::launch(&[node.clients], &config);
    let current = Deadline::after(WITHIN).poll(|| fs::read(&cache).ok()).expect("a cache");
    drop(first);
    // A protobuf field that is repeated at the end replaces the first.
    let (format, version_99) = (b"leasehold rule cache 1\n", [8, 99]);
    let payload = [&current[format.len() + 8..], &version_99].concat();
    let higher = [format, &leasehold_shard::checksum(&payload).to_le_bytes()[..], &payload].concat();
    assert_eq!(KnownRules::from_bytes(&higher).unwrap().book.version.0, 99);
    fs::write(&cache, higher).unwrap();

    let _restarted = TestEdge::launch(&[node.clients], &config);

    Deadline::after(WITHIN)
        .poll(|| (fs::read(&cache).unwrap() == current).then_some(()))
        .expect("the node's rules");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_gets_the_declared_answers_while_the_sidecar_waits_for_a_silent_node() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("api.yaml"), RULES).unwrap();
    let silent = TcpListener::bind(own_port()).unwrap();
    let config = format!("rules: {{ files: [{:?}] }}", folder.path());
    let mut edge = TestEdge::launch(&[silent.local_addr().unwrap()], &config);
    edge.process.wait_for_port(edge.clients, WITHIN);
    let mut envoy = Client::connect(Protocol::Rls, edge.clients).await;
    for (user, admitted) in
        [("closed", false), ("open", true), ("best", true), ("best", true), ("best", false)]
    {
        assert_eq!(envoy.admits("api", &[("user", user)]).await, admitted, "{user}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_gives_the_declared_answers_at_a_node_that_restarts_without_a_quorum() {
    let mut cluster = TestCluster::start(Plan::of_three(RULES)).await;
    let edge = TestEdge::start(cluster.clients(0));
    (0..3).for_each(|node| cluster.kill(node));
    cluster.restart(0);
    cluster.wait_until_unready(0, "", WITHIN).await;
    let deadline = Deadline::after(WITHIN);
    while !edge.admin_http().get("/metrics").await.text().contains("leasehold_upstream_connected 1") {
        assert!(!deadline.passed(), "the sidecar did not reconnect");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    assert_declared_answers(&edge).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_is_degraded_while_its_node_has_no_quorum() {
    let mut cluster = TestCluster::start(Plan::of_three(RULES)).await;
    let (edge, deadline) = (TestEdge::start(cluster.clients(0)), Deadline::after(WITHIN));
    (1..3).for_each(|node| cluster.kill(node));

    let overview = async || edge.admin_http().get("/v1/overview").await.json();
    while !overview().await["degraded"].as_str().is_some_and(|why| why.contains("no owner answers")) {
        assert!(!deadline.passed(), "{}", overview().await);
        post(&edge.http(), "closed").await;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    assert_ne!(overview().await["name"], "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reservations_stay_valid_around_a_start_from_files() {
    let (folder, rules) =
        (tempfile::tempdir().unwrap(), "domain: api\nlimits: [{ name: a, limit: 9/day, post_paid: true }]");
    fs::write(folder.path().join("api.yaml"), rules).unwrap();
    let node = TestNode::start(rules);
    let mut edge = TestEdge::launch(&[own_port()], &format!("rules: {{ files: [{:?}] }}", folder.path()));
    edge.wait_until_ready();
    for (reserving, settling, status) in [(node.http(), edge.http(), 503), (edge.http(), node.http(), 200)] {
        let reserved = reserving.post("/v1/reserve", &check("api", &[("user", "a")])).await.json();
        let settlement = serde_json::json!({ "reservation": reserved["reservation"], "cost": 2 });
        let reply = settling.post("/v1/settle", &settlement).await;
        assert_eq!(reply.status, status, "{}", reply.text());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_whose_files_lack_the_domain_does_not_call_a_reservation_closed() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("other.yaml"), "domain: other\nlimits: [{ name: a, limit: 9/day }]")
        .unwrap();
    let node = TestNode::start("domain: api\nlimits: [{ name: a, concurrency: 9 }]");
    let mut edge = TestEdge::launch(&[own_port()], &format!("rules: {{ files: [{:?}] }}", folder.path()));
    edge.wait_until_ready();
    let reserved = node.http().post("/v1/reserve", &check("api", &[("user", "a")])).await.json();
    for route in ["/v1/renew", "/v1/settle"] {
        let reply =
            edge.http().post(route, &serde_json::json!({ "reservation": reserved["reservation"] })).await;
        assert_eq!(reply.status, 503, "{}", reply.text());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_as_a_grpc_status_names_the_reservation_that_may_be_charged() {
    use leasehold_wire::proto::leasehold::v1;

    let folder = tempfile::tempdir().unwrap();
    let rules = "domain: api\nlimits: [{ name: a, concurrency: 9, on_unavailable: deny }]";
    fs::write(folder.path().join("api.yaml"), rules).unwrap();
    let mut edge = TestEdge::launch(&[own_port()], &format!("rules: {{ files: [{:?}] }}", folder.path()));
    edge.wait_until_ready();
    let mut client =
        v1::quotas_client::QuotasClient::connect(format!("http://{}", edge.clients)).await.unwrap();
    let attributes = vec![v1::Attribute { name: "user".into(), value: "a".into() }];
    let message =
        v1::QuotaRequest { domain: "api".into(), attributes, request_id: "1".into(), ..Default::default() };
    let id = client.reserve(message.clone()).await.unwrap().into_inner().reservation;
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("leasehold-status-errors", "true".parse().unwrap());
    let status = client.reserve(request).await.unwrap_err();
    assert_eq!(status.metadata().get("leasehold-reservation").unwrap(), &id);
}
