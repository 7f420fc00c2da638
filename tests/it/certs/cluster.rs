//! Several nodes and an edge that talk over TLS alone.

use leasehold_tests::TestEdge;
use serde_json::json;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_form_a_cluster_over_tls_and_an_edge_spends_its_domains_alone() {
    let certs = Certs::new();
    let plan = Plan { shards: Some(2), config: certs.section(NODE), ..Plan::of_three(RULES) };
    let mut cluster = TestCluster::prepare(plan).await;
    for place in 0..3 {
        cluster.restart(place);
    }
    for place in 0..3 {
        wait_until_ready(&certs, &cluster, place).await;
    }
    let channel = certs.channel(cluster.clients(1), Shows::Good(EDGE)).await.expect("an edge is let in");
    let answer = LimiterClient::new(channel).check(check("shop")).await.expect("it is decided");
    assert_eq!(answer.get_ref().verdict(), v1::Verdict::Allowed);

    let mut edge = TestEdge::launch_over_tls(&[cluster.clients(0)], &certs.section(EDGE));
    edge.wait_until_ready();
    let ask = |domain: &str| json!({ "domain": domain, "attributes": { "user": "bob" } });
    let reply = edge.http().post("/v1/check", &ask("shop")).await;
    assert_eq!(reply.status, 200, "{}", reply.text());
    let reply = edge.http().post("/v1/check", &ask("web")).await;
    assert_eq!(reply.status, 403, "{}", reply.text());
    assert!(reply.text().contains("may use domain shop"), "{}", reply.text());
}

/// The certificate that clients are shown.
async fn shown(node: &Guarded) -> Vec<u8> {
    let stream = TcpStream::connect(node.cluster.clients(0)).await.expect("it listens");
    let stream = node.certs.credentials(Shows::Nothing).connect(Callee::Server, stream).await;
    let stream = stream.expect("a server of this CA");
    let (_, session) = stream.get_ref();
    session.peer_certificates().and_then(<[_]>::first).expect("a server shows one").to_vec()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewed_certificate_is_shown_without_a_restart() {
    let node = Guarded::start("").await;
    let first = shown(&node).await;
    let path = node.certs.folder().join("leasehold---test-node-n.pem");
    let before = std::fs::read_to_string(&path).expect("it was written");
    let _ = node.certs.section(NODE);
    assert_ne!(before, std::fs::read_to_string(&path).expect("it was written"));
    let deadline = Deadline::after(Duration::from_secs(20));
    while !node.cluster.printed(0).contains("a new certificate is in use") {
        assert!(!deadline.passed(), "{}", node.cluster.printed(0));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(node.check(Shows::Good(EDGE), "shop", None).await, Some(Code::Ok));
    let second = shown(&node).await;
    assert!(first != second, "the log says so, and the old one is shown");
    node.certs.write("leasehold---test-node-n.key", "nothing");
    let deadline = Deadline::after(Duration::from_secs(20));
    while !node.cluster.printed(0).contains("the old one stays in use") {
        assert!(!deadline.passed(), "{}", node.cluster.printed(0));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(node.check(Shows::Good(EDGE), "shop", None).await, Some(Code::Ok));
    assert!(shown(&node).await == second, "the log says that it stays, and another one is shown");
}
