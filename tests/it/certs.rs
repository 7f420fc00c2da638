//! Who gets in: real processes with certificates and keys, and everybody who must not.

mod cluster;
mod leases;
mod secrets;

use std::net::SocketAddr;
use std::time::Duration;

use leasehold_identity::{Callee, Domains, NewKey};
use leasehold_tests::Deadline;
use leasehold_tests::certs::{Certs, Shows};
use leasehold_tests::cluster::{Plan, TestCluster};
use leasehold_wire::proto::leasehold::v1;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use v1::admin_client::AdminClient;
use v1::lease_service_client::LeaseServiceClient;
use v1::limiter_client::LimiterClient;

/// Of two domains, so that being bound to one shows.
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
const ELSEWHERE: &str = "leasehold://staging/admin/ann";

const READY_WITHIN: Duration = Duration::from_secs(60);
/// Longer than any listener's handshake timeout.
const CLOSED_WITHIN: Duration = Duration::from_secs(60);

/// A one-node cluster, which has all three listeners.
struct Guarded {
    certs: Certs,
    cluster: TestCluster,
    key: NewKey,
}

impl Guarded {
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

    async fn clients(&self, shows: Shows) -> Option<Channel> {
        self.certs.channel(self.cluster.clients(0), shows).await.ok()
    }

    /// What a check is answered with; none when the connection came to nothing.
    async fn check(&self, shows: Shows, domain: &str, key: Option<&str>) -> Option<Code> {
        let mut request = Request::new(check(domain));
        if let Some(key) = key {
            request.metadata_mut().insert("x-leasehold-key", key.parse().expect("a header"));
        }
        reported(LimiterClient::new(self.clients(shows).await?).check(request).await.map(drop))
    }

    /// What an operator's look is answered with, and a change.
    async fn operate(&self, shows: Shows) -> Option<(Code, Code)> {
        let channel = self.certs.channel(self.cluster.admin(0), shows).await.ok()?;
        let mut client = AdminClient::new(channel);
        let look = reported(client.status(v1::StatusRequest {}).await.map(drop))?;
        let change = v1::RemoveRulesRequest { domain: "nothing".into(), expected_version: None };
        Some((look, reported(client.remove_rules(change).await.map(drop))?))
    }

    /// Whether the peer listener keeps the connection open.
    async fn peers(&self, shows: Shows) -> bool {
        let stream = TcpStream::connect(self.cluster.peers(0)).await.expect("it listens");
        let Ok(mut stream) = self.certs.credentials(shows).connect(Callee::Peer, stream).await else {
            return false;
        };
        // TLS 1.3 tells a client after its own handshake. Whoever is let in is waited for, a second at least.
        tokio::time::timeout(Duration::from_secs(1), stream.read_u8()).await.is_err()
    }
}

fn check(domain: &str) -> v1::CheckRequest {
    let attributes = vec![v1::Attribute { name: "user".into(), value: "ann".into() }];
    v1::CheckRequest { domain: domain.into(), attributes, ..v1::CheckRequest::default() }
}

/// The answer's code; none when the connection broke.
fn reported(answer: Result<(), Status>) -> Option<Code> {
    match answer {
        Ok(()) => Some(Code::Ok),
        Err(status) if std::error::Error::source(&status).is_some() => None,
        Err(status) => Some(status.code()),
    }
}

async fn wait_until_ready(certs: &Certs, cluster: &TestCluster, place: usize) {
    let deadline = Deadline::after(READY_WITHIN);
    while !is_ready(certs, cluster.clients(place)).await {
        assert!(!deadline.passed(), "n{place} isn't ready:\n{}", cluster.printed(place));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Probes need no certificate.
async fn is_ready(certs: &Certs, server: SocketAddr) -> bool {
    let Ok(channel) = certs.channel(server, Shows::Nothing).await else { return false };
    let asked = tonic_health::pb::HealthCheckRequest { service: String::new() };
    let answer = tonic_health::pb::health_client::HealthClient::new(channel).check(asked).await;
    answer.is_ok_and(|answer| answer.get_ref().status == 1)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_door_opens_to_whoever_shows_nothing_another_cas_another_clusters_or_an_expired_certificate() {
    let node = Guarded::start("").await;
    for shows in [Shows::Nothing, Shows::OtherCa(ADMIN), Shows::Expired(ADMIN), Shows::Good(ELSEWHERE)] {
        assert_eq!(node.operate(shows).await, None, "operators, {shows:?}");
    }
    for shows in [Shows::Nothing, Shows::OtherCa(NODE), Shows::Expired(NODE)] {
        assert!(!node.peers(shows).await, "peers, {shows:?}");
    }
    for shows in [Shows::OtherCa(EDGE), Shows::Expired(EDGE)] {
        assert_eq!(node.check(shows, "shop", None).await, None, "clients, {shows:?}");
    }
    assert_eq!(node.check(Shows::Nothing, "shop", None).await, Some(Code::Unauthenticated));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_door_takes_its_own_roles_and_no_others() {
    let node = Guarded::start("").await;
    for other in [EDGE, ADMIN, OBSERVER] {
        assert!(!node.peers(Shows::Good(other)).await, "peers, {other}");
    }
    assert!(node.peers(Shows::Good(NODE)).await);
    let denied = Code::PermissionDenied;
    assert_eq!(node.operate(Shows::Good(EDGE)).await, Some((denied, denied)));
    assert_eq!(node.operate(Shows::Good(NODE)).await, Some((Code::Ok, denied)));
    assert_eq!(node.operate(Shows::Good(OBSERVER)).await, Some((Code::Ok, denied)));
    let (look, change) = node.operate(Shows::Good(ADMIN)).await.expect("an admin is let in");
    assert!(look == Code::Ok && ![denied, Code::Unauthenticated].contains(&change), "{change:?}");
    assert_eq!(node.check(Shows::Good(OBSERVER), "shop", None).await, Some(denied));
    assert_eq!(node.check(Shows::Good(NODE), "shop", None).await, Some(denied));
    assert_eq!(node.check(Shows::Good(EDGE), "shop", None).await, Some(Code::Ok));
    assert_eq!(node.check(Shows::Good(ADMIN), "shop", None).await, Some(Code::Ok));
    for other in [ADMIN, OBSERVER, NODE] {
        let channel = node.clients(Shows::Good(other)).await.expect("the handshake is done");
        let refused = LeaseServiceClient::new(channel).lease(tokio_stream::iter([])).await;
        assert_eq!(refused.map(drop).map_err(|status| status.code()), Err(denied), "leases, {other}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn edges_and_keys_are_held_to_their_domains() {
    let node = Guarded::start("").await;
    let denied = Some(Code::PermissionDenied);
    assert_eq!(node.check(Shows::Good(EDGE), "web", None).await, denied);
    assert_eq!(node.check(Shows::Good(OTHER_EDGE), "shop", None).await, denied);
    let (right, wrong) = (&*node.key.key, format!("{}x", node.key.key));
    assert_eq!(node.check(Shows::Nothing, "shop", Some(right)).await, Some(Code::Ok));
    assert_eq!(node.check(Shows::Nothing, "web", Some(right)).await, denied);
    assert_eq!(node.check(Shows::Nothing, "shop", Some(&wrong)).await, Some(Code::Unauthenticated));
    let mut limiter = LimiterClient::new(node.clients(Shows::Good(EDGE)).await.expect("an edge is let in"));
    let refused = limiter.check(check("web")).await.expect_err("not its domain");
    assert_eq!(refused.message(), "domain: edge gateway may use domain shop, not \"web\"");
}

/// Says nothing until the other side has had enough.
async fn wait_until_closed(listener: &str, server: SocketAddr) {
    let mut stream = TcpStream::connect(server).await.expect("it listens");
    let heard = tokio::time::timeout(CLOSED_WITHIN, stream.read_u8()).await;
    assert!(heard.unwrap_or_else(|_| panic!("{listener} wait on and on")).is_err(), "{listener} spoke first");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_door_waits_for_ever_for_a_handshake() {
    let node = Guarded::start("").await;
    tokio::join!(
        wait_until_closed("clients", node.cluster.clients(0)),
        wait_until_closed("operators", node.cluster.admin(0)),
        wait_until_closed("peers", node.cluster.peers(0)),
    );
}
