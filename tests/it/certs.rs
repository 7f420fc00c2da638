//! Authentication and authorization with certificates and API keys, on real processes.

mod cluster;
mod leases;
mod secrets;

use std::net::SocketAddr;
use std::time::Duration;

use leasehold_identity::{Callee, Domains, NewKey};
use leasehold_tests::Deadline;
use leasehold_tests::certs::{Certs, ClientCert};
use leasehold_tests::cluster::{Plan, TestCluster};
use leasehold_wire::proto::leasehold::v1;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use v1::admin_client::AdminClient;
use v1::lease_service_client::LeaseServiceClient;
use v1::limiter_client::LimiterClient;

/// `EDGE` and the API key are restricted to this domain.
const RULES: &str = "
domain: shop
limits:
  - { name: per-user, per: [user], limit: 1000/year, algorithm: fixed_window, on_unavailable: deny }
";

const NODE: &str = "leasehold://test/node/n";
const EDGE: &str = "leasehold://test/edge/gateway?domain=shop";
const OTHER_EDGE: &str = "leasehold://test/edge/other?domain=web";
const ADMIN: &str = "leasehold://test/admin/ann";
const OBSERVER: &str = "leasehold://test/observer/prometheus";
const OTHER_CLUSTER_ADMIN: &str = "leasehold://staging/admin/ann";

const READY_WITHIN: Duration = Duration::from_secs(60);
/// Longer than any listener's handshake timeout.
const CLOSED_WITHIN: Duration = Duration::from_secs(60);

/// A one-node cluster, which has all three listeners.
struct TlsNode {
    certs: Certs,
    cluster: TestCluster,
    key: NewKey,
}

impl TlsNode {
    async fn start(config: &str) -> Self {
        let certs = Certs::new();
        let key = NewKey::draw("checkout", &Domains::of(["shop"]).expect("a domain")).expect("a key");
        let entry = leasehold_service::security::key_entry(&key.record);
        let keys = certs.write("keys.yaml", &format!("keys:\n{entry}"));
        let config = format!("{}access: {{ api_keys: '{}' }}\n{config}", certs.section(NODE), keys.display());
        let plan = Plan { founders: 1, shards: Some(1), replicas: 1, config, ..Plan::of_three(RULES) };
        let mut cluster = TestCluster::prepare(plan).await;
        cluster.restart(0);
        wait_until_ready(&certs, &cluster, 0).await;
        Self { certs, cluster, key }
    }

    async fn clients(&self, client_cert: ClientCert) -> Option<Channel> {
        self.certs.channel(self.cluster.clients(0), client_cert).await.ok()
    }

    /// The status code of a check, or `None` if the connection failed.
    async fn check(&self, client_cert: ClientCert, domain: &str, key: Option<&str>) -> Option<Code> {
        let mut request = Request::new(check(domain));
        if let Some(key) = key {
            request.metadata_mut().insert("x-leasehold-key", key.parse().expect("a header"));
        }
        status_code(LimiterClient::new(self.clients(client_cert).await?).check(request).await.map(drop))
    }

    /// The status codes of an admin read and an admin write.
    async fn admin_calls(&self, client_cert: ClientCert) -> Option<(Code, Code)> {
        let channel = self.certs.channel(self.cluster.admin(0), client_cert).await.ok()?;
        let mut client = AdminClient::new(channel);
        let read = status_code(client.status(v1::StatusRequest {}).await.map(drop))?;
        let write = v1::RemoveRulesRequest { domain: "nothing".into(), expected_version: None };
        Some((read, status_code(client.remove_rules(write).await.map(drop))?))
    }

    /// Whether the peer listener keeps the connection open.
    async fn peers(&self, client_cert: ClientCert) -> bool {
        let stream = TcpStream::connect(self.cluster.peers(0)).await.expect("it listens");
        let Ok(mut stream) = self.certs.credentials(client_cert).connect(Callee::Peer, stream).await else {
            return false;
        };
        // In TLS 1.3, a rejection arrives after the client's handshake completes. An accepted connection stays open for
        // at least a second.
        tokio::time::timeout(Duration::from_secs(1), stream.read_u8()).await.is_err()
    }
}

fn check(domain: &str) -> v1::CheckRequest {
    let attributes = vec![v1::Attribute { name: "user".into(), value: "ann".into() }];
    v1::CheckRequest { domain: domain.into(), attributes, ..v1::CheckRequest::default() }
}

/// Returns `None` for a transport error.
fn status_code(answer: Result<(), Status>) -> Option<Code> {
    match answer {
        Ok(()) => Some(Code::Ok),
        Err(status) if std::error::Error::source(&status).is_some() => None,
        Err(status) => Some(status.code()),
    }
}

async fn wait_until_ready(certs: &Certs, cluster: &TestCluster, index: usize) {
    let deadline = Deadline::after(READY_WITHIN);
    while !is_ready(certs, cluster.clients(index)).await {
        assert!(!deadline.passed(), "n{index} isn't ready:\n{}", cluster.printed(index));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Probes need no certificate.
async fn is_ready(certs: &Certs, server: SocketAddr) -> bool {
    let Ok(channel) = certs.channel(server, ClientCert::Absent).await else { return false };
    let health_request = tonic_health::pb::HealthCheckRequest { service: String::new() };
    let answer = tonic_health::pb::health_client::HealthClient::new(channel).check(health_request).await;
    answer.is_ok_and(|answer| answer.get_ref().status == 1)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_listener_rejects_missing_untrusted_foreign_and_expired_certificates() {
    let node = TlsNode::start("").await;
    for client_cert in [
        ClientCert::Absent,
        ClientCert::OtherCa(ADMIN),
        ClientCert::Expired(ADMIN),
        ClientCert::Valid(OTHER_CLUSTER_ADMIN),
    ] {
        assert_eq!(node.admin_calls(client_cert).await, None, "operators, {client_cert:?}");
    }
    for client_cert in [ClientCert::Absent, ClientCert::OtherCa(NODE), ClientCert::Expired(NODE)] {
        assert!(!node.peers(client_cert).await, "peers, {client_cert:?}");
    }
    for client_cert in [ClientCert::OtherCa(EDGE), ClientCert::Expired(EDGE)] {
        assert_eq!(node.check(client_cert, "shop", None).await, None, "clients, {client_cert:?}");
    }
    assert_eq!(node.check(ClientCert::Absent, "shop", None).await, Some(Code::Unauthenticated));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_listener_accepts_only_its_roles() {
    let node = TlsNode::start("").await;
    for other in [EDGE, ADMIN, OBSERVER] {
        assert!(!node.peers(ClientCert::Valid(other)).await, "peers, {other}");
    }
    assert!(node.peers(ClientCert::Valid(NODE)).await);
    let denied = Code::PermissionDenied;
    assert_eq!(node.admin_calls(ClientCert::Valid(EDGE)).await, Some((denied, denied)));
    assert_eq!(node.admin_calls(ClientCert::Valid(NODE)).await, Some((Code::Ok, denied)));
    assert_eq!(node.admin_calls(ClientCert::Valid(OBSERVER)).await, Some((Code::Ok, denied)));
    let (read, write) = node.admin_calls(ClientCert::Valid(ADMIN)).await.expect("an admin can connect");
    assert!(read == Code::Ok && ![denied, Code::Unauthenticated].contains(&write), "{write:?}");
    assert_eq!(node.check(ClientCert::Valid(OBSERVER), "shop", None).await, Some(denied));
    assert_eq!(node.check(ClientCert::Valid(NODE), "shop", None).await, Some(denied));
    assert_eq!(node.check(ClientCert::Valid(EDGE), "shop", None).await, Some(Code::Ok));
    assert_eq!(node.check(ClientCert::Valid(ADMIN), "shop", None).await, Some(Code::Ok));
    for other in [ADMIN, OBSERVER, NODE] {
        let channel = node.clients(ClientCert::Valid(other)).await.expect("the handshake is done");
        let refused = LeaseServiceClient::new(channel).lease(tokio_stream::iter([])).await;
        assert_eq!(refused.map(drop).map_err(|status| status.code()), Err(denied), "leases, {other}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn edges_and_keys_are_held_to_their_domains() {
    let node = TlsNode::start("").await;
    let denied = Some(Code::PermissionDenied);
    assert_eq!(node.check(ClientCert::Valid(EDGE), "web", None).await, denied);
    assert_eq!(node.check(ClientCert::Valid(OTHER_EDGE), "shop", None).await, denied);
    let (right, wrong) = (&*node.key.key, format!("{}x", node.key.key));
    assert_eq!(node.check(ClientCert::Absent, "shop", Some(right)).await, Some(Code::Ok));
    assert_eq!(node.check(ClientCert::Absent, "web", Some(right)).await, denied);
    assert_eq!(node.check(ClientCert::Absent, "shop", Some(&wrong)).await, Some(Code::Unauthenticated));
    let mut limiter =
        LimiterClient::new(node.clients(ClientCert::Valid(EDGE)).await.expect("a sidecar can connect"));
    let refused = limiter.check(check("web")).await.expect_err("not its domain");
    assert_eq!(refused.message(), "domain: edge gateway may use domain shop, not \"web\"");
}

/// Connects, sends nothing, and waits for the server to close the connection.
async fn wait_until_closed(listener: &str, server: SocketAddr) {
    let mut stream = TcpStream::connect(server).await.expect("it listens");
    let result = tokio::time::timeout(CLOSED_WITHIN, stream.read_u8()).await;
    assert!(
        result.unwrap_or_else(|_| panic!("{listener} did not time out the handshake")).is_err(),
        "{listener} sent data before the handshake"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_listener_has_a_handshake_timeout() {
    let node = TlsNode::start("").await;
    tokio::join!(
        wait_until_closed("clients", node.cluster.clients(0)),
        wait_until_closed("operators", node.cluster.admin(0)),
        wait_until_closed("peers", node.cluster.peers(0)),
    );
}
