//! A cluster and a sidecar over mTLS, and certificate renewal.

use leasehold_tests::{TestEdge, own_port};
use serde_json::json;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_forms_over_mtls_and_a_sidecar_serves_only_its_domains() {
    let certs = Certs::new();
    let plan = Plan { shards: Some(2), config: certs.section(NODE), ..Plan::of_three(RULES) };
    let mut cluster = TestCluster::prepare(plan).await;
    for index in 0..3 {
        cluster.restart(index);
    }
    for index in 0..3 {
        wait_until_ready(&certs, &cluster, index).await;
    }
    let channel =
        certs.channel(cluster.clients(1), ClientCert::Valid(EDGE)).await.expect("a sidecar can connect");
    let answer = LimiterClient::new(channel).check(check("shop")).await.expect("it is decided");
    assert_eq!(answer.get_ref().verdict(), v1::Verdict::Allowed);

    // The certificates last for a day, which every node reports to the others.
    let channel =
        certs.channel(cluster.admin(0), ClientCert::Valid(ADMIN)).await.expect("an admin can connect");
    let (mut admin, deadline) = (AdminClient::new(channel), Deadline::after(READY_WITHIN));
    let warns =
        |member: &&v1::Member| member.warnings.iter().any(|text| text.starts_with("certs: its certificate"));
    loop {
        let reply = admin.cluster(v1::ClusterRequest::default()).await;
        if reply.as_ref().is_ok_and(|reply| reply.get_ref().members.iter().filter(warns).count() == 3) {
            break;
        }
        assert!(!deadline.passed(), "{reply:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    let mut edge = TestEdge::launch_over_tls(&[cluster.clients(0)], &certs.section(EDGE));
    edge.wait_until_ready();
    let request = |domain: &str| json!({ "domain": domain, "attributes": { "user": "bob" } });
    let reply = edge.http().post("/v1/check", &request("shop")).await;
    assert_eq!(reply.status, 200, "{}", reply.text());
    let reply = edge.http().post("/v1/check", &request("web")).await;
    assert_eq!(reply.status, 403, "{}", reply.text());
    assert!(reply.text().contains("may use domain shop"), "{}", reply.text());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_domain_that_a_sidecars_new_certificate_allows_is_limited_from_its_first_check() {
    let node = TlsNode::start("").await;
    let old = node.certs.section(OTHER_EDGE);
    let mut edge = TestEdge::launch_over_tls(&[node.cluster.clients(0)], &old);
    edge.wait_until_ready();
    // The quoted paths of the certificate and its key follow that of the CA.
    for (new, old) in node.certs.section(EDGE).split('\'').zip(old.split('\'')).skip(3).step_by(2) {
        std::fs::rename(new, old).expect("both exist");
    }
    let (deadline, request) =
        (Deadline::after(READY_WITHIN), json!({ "domain": "shop", "attributes": { "user": "bob" } }));
    loop {
        let reply = edge.http().post("/v1/check", &request).await;
        if ![403, 503].contains(&reply.status.as_u16()) {
            break assert_eq!(reply.json()["matched"][0]["rule"], "per-user", "{}", reply.text());
        }
        assert!(!deadline.passed(), "{}", reply.text());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rule_cache_decides_only_the_domains_that_its_certificate_allowed() {
    let (node, folder) = (TlsNode::start("").await, tempfile::tempdir().expect("a folder"));
    let cache = folder.path().join("rules.cache");
    let config = |uri: &str| format!("{}rules: {{ cache: {cache:?} }}", node.certs.section(uri));
    let first = TestEdge::launch_over_tls(&[node.cluster.clients(0)], &config(OTHER_EDGE));
    Deadline::after(READY_WITHIN).poll(|| std::fs::read(&cache).ok()).expect("a cache");
    drop(first);

    // `web` has no rules, and the cache lacks those of `shop`.
    for (domains, statuses) in
        [("web", [200, 403]), ("web&domain=shop", [200, 503]), ("*", [200, 503]), ("shop", [403, 503])]
    {
        let uri = format!("leasehold://test/edge/other?domain={domains}");
        let mut edge = TestEdge::launch_over_tls(&[own_port()], &config(&uri));
        edge.wait_until_ready();
        for (domain, status) in ["web", "shop"].into_iter().zip(statuses) {
            let request = json!({ "domain": domain, "attributes": { "user": "bob" } });
            let reply = edge.http().post("/v1/check", &request).await;
            assert_eq!(reply.status.as_u16(), status, "{domain} under {uri}: {}", reply.text());
        }
    }
}

async fn server_certificate(node: &TlsNode) -> Vec<u8> {
    let stream = TcpStream::connect(node.cluster.clients(0)).await.expect("it listens");
    let stream = node.certs.credentials(ClientCert::Absent).connect(Callee::Server, stream).await;
    let stream = stream.expect("a server of this CA");
    let (_, session) = stream.get_ref();
    session.peer_certificates().and_then(<[_]>::first).expect("the server presents a certificate").to_vec()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewed_certificate_is_served_without_a_restart() {
    let node = TlsNode::start("").await;
    let first = server_certificate(&node).await;
    let path = node.certs.folder().join("leasehold---test-node-n.pem");
    let before = std::fs::read_to_string(&path).expect("it was written");
    let _ = node.certs.section(NODE);
    assert_ne!(before, std::fs::read_to_string(&path).expect("it was written"));
    let deadline = Deadline::after(Duration::from_secs(20));
    while !node.cluster.printed(0).contains("a new certificate is in use") {
        assert!(!deadline.passed(), "{}", node.cluster.printed(0));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(node.check(ClientCert::Valid(EDGE), "shop", None).await, Some(Code::Ok));
    let second = server_certificate(&node).await;
    assert!(first != second, "the reload was logged, but the old certificate is still served");
    node.certs.write("leasehold---test-node-n.key", "nothing");
    let deadline = Deadline::after(Duration::from_secs(20));
    while !node.cluster.printed(0).contains("the old one stays in use") {
        assert!(!deadline.passed(), "{}", node.cluster.printed(0));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(node.check(ClientCert::Valid(EDGE), "shop", None).await, Some(Code::Ok));
    assert!(server_certificate(&node).await == second, "a failed reload changed the certificate");
}
