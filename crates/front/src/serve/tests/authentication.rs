//! Authentication by certificate and API key, over real sockets.
//!
//! A certificate's URI is `leasehold://CLUSTER/ROLE/NAME`. The `observer` role may only read.
//! `ListenerKind::Operators` is the admin listener.

use arc_swap::ArcSwap;
use leasehold_identity::issue::{Issued, Validity, ca, issue};
use leasehold_identity::{ApiKeys, Callee, Connector, Credentials, Domains, ListenerKind, NewKey, Pem};
use leasehold_wire::proto::leasehold::v1::admin_client::AdminClient;
use leasehold_wire::proto::leasehold::v1::lease_service_client::LeaseServiceClient;
use tower::ServiceExt as _;

use super::*;

const NODE: &str = "leasehold://test/node/n";
const EDGE: &str = "leasehold://test/edge/gateway?domain=api";
const ADMIN: &str = "leasehold://test/admin/ann";
const OBSERVER: &str = "leasehold://test/observer/prometheus";

const DAY_SECONDS: u64 = 86_400;

#[expect(clippy::disallowed_methods, reason = "certificates are made for the clock that handshakes read")]
fn now() -> u64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs()
}

#[derive(Clone, Copy, Debug)]
enum ClientCertificate {
    Nothing,
    OtherCa(&'static str),
    Expired(&'static str),
    Good(&'static str),
}

/// A server and the CA of its certificate.
struct TlsServer {
    ca: Issued,
    server: Server,
    key: NewKey,
}

fn new_ca() -> Issued {
    ca("test", Validity { now: now(), days: 10 }).unwrap()
}

fn credentials(ca: &Issued, issuer: &Issued, uri: &str, now: u64) -> Credentials {
    let own = issue(issuer, &uri.parse().unwrap(), &[], Validity { now, days: 1 }).unwrap();
    let pem = Pem { ca: ca.certificate.clone(), certificate: own.certificate, key: own.key };
    Credentials::new(&pem).unwrap()
}

impl TlsServer {
    async fn at(kind: ListenerKind) -> Self {
        let ca = new_ca();
        let tls = Some((credentials(&ca, &ca, NODE, now()), kind));
        let key = NewKey::generate("checkout", &Domains::of(["api"]).unwrap()).unwrap();
        let keys = ApiKeys::new(std::slice::from_ref(&key.record)).unwrap();
        let keys = (kind == ListenerKind::Clients).then(|| Arc::new(ArcSwap::from_pointee(keys)));
        let authenticator = Authenticator { tls, keys, anonymous: false };
        let fake = Arc::new(FakeProcess { keeps_key_values: true, ..FakeProcess::allowing() });
        let server = match kind {
            ListenerKind::Clients => {
                Server::authenticating(authenticator, ClientHandler::new(fake, HttpConfig::default())).await
            }
            ListenerKind::Operators | ListenerKind::Peers => {
                Server::authenticating(authenticator, admin_router(fake)).await
            }
        };
        Self { ca, server, key }
    }

    /// `None` if the handshake failed.
    async fn grpc_channel(&self, presented: ClientCertificate) -> Option<Channel> {
        let ca = &self.ca;
        let client_credentials = match presented {
            ClientCertificate::Nothing => {
                let pem = Pem { ca: ca.certificate.clone(), certificate: String::new(), key: String::new() };
                Credentials::new(&pem).unwrap()
            }
            ClientCertificate::OtherCa(uri) => credentials(ca, &new_ca(), uri, now()),
            ClientCertificate::Expired(uri) => credentials(ca, ca, uri, now() - 2 * DAY_SECONDS),
            ClientCertificate::Good(uri) => credentials(ca, ca, uri, now()),
        };
        let endpoint = Channel::from_shared(format!("https://{}", self.server.address)).unwrap();
        endpoint.connect_with_connector(Connector::new(client_credentials, Callee::Server)).await.ok()
    }

    async fn check(
        &self,
        presented: ClientCertificate,
        domain: &str,
        header: Option<(&'static str, &str)>,
    ) -> Option<Code> {
        let mut request =
            tonic::Request::new(v1::CheckRequest { domain: domain.into(), ..grpc_check_request() });
        if let Some((name, value)) = header {
            request.metadata_mut().insert(name, value.parse().unwrap());
        }
        status_code(LimiterClient::new(self.grpc_channel(presented).await?).check(request).await.map(drop))
    }

    /// The status codes of an admin read and an admin write.
    async fn admin_read_and_write(&self, presented: ClientCertificate) -> Option<(Code, Code)> {
        let mut client = AdminClient::new(self.grpc_channel(presented).await?);
        let read_code = status_code(client.status(v1::StatusRequest {}).await.map(drop))?;
        let change = v1::RemoveRulesRequest { domain: "api".into(), expected_version: None };
        Some((read_code, status_code(client.remove_rules(change).await.map(drop))?))
    }

    /// The gRPC and HTTP statuses of a top keys query.
    async fn top_keys(&self, uri: &'static str, show_values: bool) -> (Code, u16) {
        let channel = self.grpc_channel(ClientCertificate::Good(uri)).await.unwrap();
        let request = v1::TopKeysRequest { show_values, ..v1::TopKeysRequest::default() };
        let by_grpc =
            status_code(AdminClient::new(channel.clone()).top_keys(request).await.map(drop)).unwrap();
        let path = format!("/v1/keys/top?show_values={show_values}");
        let request = http::Request::get(path).body(tonic::body::Body::empty()).unwrap();
        (by_grpc, channel.oneshot(request).await.unwrap().status().as_u16())
    }
}

/// The answer's code; none when the connection broke.
fn status_code(answer: Result<(), tonic::Status>) -> Option<Code> {
    match answer {
        Ok(()) => Some(Code::Ok),
        Err(status) if std::error::Error::source(&status).is_some() => None,
        Err(status) => Some(status.code()),
    }
}

const DENIED: Code = Code::PermissionDenied;

#[tokio::test]
async fn every_listener_rejects_a_foreign_or_expired_certificate() {
    let (clients, admin) =
        (TlsServer::at(ListenerKind::Clients).await, TlsServer::at(ListenerKind::Operators).await);
    for presented in [ClientCertificate::OtherCa(EDGE), ClientCertificate::Expired(EDGE)] {
        assert_eq!(clients.check(presented, "api", None).await, None, "{presented:?}");
    }
    for presented in
        [ClientCertificate::Nothing, ClientCertificate::OtherCa(ADMIN), ClientCertificate::Expired(ADMIN)]
    {
        assert_eq!(admin.admin_read_and_write(presented).await, None, "{presented:?}");
    }
    assert_eq!(clients.check(ClientCertificate::Nothing, "api", None).await, Some(Code::Unauthenticated));
}

#[tokio::test]
async fn each_role_has_exactly_its_permissions() {
    let (clients, admin) =
        (TlsServer::at(ListenerKind::Clients).await, TlsServer::at(ListenerKind::Operators).await);
    assert_eq!(admin.admin_read_and_write(ClientCertificate::Good(EDGE)).await, Some((DENIED, DENIED)));
    assert_eq!(admin.admin_read_and_write(ClientCertificate::Good(OBSERVER)).await, Some((Code::Ok, DENIED)));
    assert_eq!(admin.admin_read_and_write(ClientCertificate::Good(NODE)).await, Some((Code::Ok, DENIED)));
    let (read_code, change) = admin.admin_read_and_write(ClientCertificate::Good(ADMIN)).await.unwrap();
    assert!(read_code == Code::Ok && ![DENIED, Code::Unauthenticated].contains(&change), "{change:?}");
    for (uri, expected) in [(EDGE, Code::Ok), (ADMIN, Code::Ok), (OBSERVER, DENIED), (NODE, DENIED)] {
        assert_eq!(clients.check(ClientCertificate::Good(uri), "api", None).await, Some(expected), "{uri}");
    }
    for uri in [ADMIN, OBSERVER, NODE] {
        let channel = clients.grpc_channel(ClientCertificate::Good(uri)).await.unwrap();
        let refused = LeaseServiceClient::new(channel).lease(tokio_stream::iter([])).await;
        assert_eq!(refused.map(drop).map_err(|status| status.code()), Err(DENIED), "{uri}");
    }
}

#[tokio::test]
async fn only_an_admin_sees_the_values_of_top_keys() {
    let admin = TlsServer::at(ListenerKind::Operators).await;
    let allowed = (Code::Ok, 200);
    for uri in [ADMIN, OBSERVER, NODE] {
        assert_eq!(admin.top_keys(uri, false).await, allowed, "hashes, {uri}");
    }
    assert_eq!(admin.top_keys(ADMIN, true).await, allowed);
    for uri in [OBSERVER, NODE] {
        assert_eq!(admin.top_keys(uri, true).await, (DENIED, 403), "values, {uri}");
    }
}

#[tokio::test]
async fn edges_and_keys_are_held_to_their_domains() {
    let clients = TlsServer::at(ListenerKind::Clients).await;
    assert_eq!(clients.check(ClientCertificate::Good(EDGE), "web", None).await, Some(DENIED));
    let (right, wrong) = (clients.key.key.clone(), format!("{}x", clients.key.key));
    let bearer = format!("Bearer {right}");
    let nothing = ClientCertificate::Nothing;
    for header in [("x-leasehold-key", &*right), ("authorization", &*bearer)] {
        assert_eq!(clients.check(nothing, "api", Some(header)).await, Some(Code::Ok), "{}", header.0);
        assert_eq!(clients.check(nothing, "web", Some(header)).await, Some(DENIED), "{}", header.0);
    }
    let unknown = Some(("x-leasehold-key", &*wrong));
    assert_eq!(clients.check(nothing, "api", unknown).await, Some(Code::Unauthenticated));
    let mut limiter = LimiterClient::new(clients.grpc_channel(ClientCertificate::Good(EDGE)).await.unwrap());
    let other = v1::CheckRequest { domain: "web".into(), ..grpc_check_request() };
    let refused = limiter.check(other).await.unwrap_err();
    assert_eq!(refused.message(), "domain: edge gateway may use domain api, not \"web\"");
}

#[tokio::test]
async fn a_probe_needs_no_certificate() {
    let clients = TlsServer::at(ListenerKind::Clients).await;
    let channel = clients.grpc_channel(ClientCertificate::Nothing).await.unwrap();
    let request = tonic_health::pb::HealthCheckRequest { service: String::new() };
    let answer = tonic_health::pb::health_client::HealthClient::new(channel).check(request).await.unwrap();
    assert_eq!(answer.get_ref().status, 1);
}

#[tokio::test]
async fn a_plaintext_listener_accepts_keys_and_names_missing_credentials() {
    let key = NewKey::generate("checkout", &Domains::of(["api"]).unwrap()).unwrap();
    let keys = ApiKeys::new(std::slice::from_ref(&key.record)).unwrap();
    let authenticator =
        Authenticator { tls: None, keys: Some(Arc::new(ArcSwap::from_pointee(keys))), anonymous: false };
    let handler = ClientHandler::new(Arc::new(FakeProcess::allowing()), HttpConfig::default());
    let server = Server::authenticating(authenticator, handler).await;
    let ask = |header: &str| http_check_request(&format!("connection: close\r\n{header}"));
    let answer = server.send_and_read_to_end(&ask("")).await;
    assert_eq!(http_status(&answer), "401");
    assert!(answer.contains("www-authenticate: Bearer") && answer.contains("x-leasehold-key"), "{answer}");
    let answer = server.send_and_read_to_end(&ask("x-leasehold-key: lhk_0\r\n")).await;
    assert!(http_status(&answer) == "401" && !answer.contains("lhk_0"), "{answer}");
    assert_eq!(
        http_status(&server.send_and_read_to_end(&ask(&format!("x-leasehold-key: {}\r\n", key.key))).await),
        "200"
    );
    assert_eq!(http_status(&server.send_and_read_to_end(&get_request("/readyz")).await), "200");
    assert_eq!(http_status(&server.send_and_read_to_end(&get_request("/nothing")).await), "401");
}

#[tokio::test]
async fn a_connection_does_not_outlive_its_certificate() {
    let tls = TlsServer::at(ListenerKind::Clients).await;
    // The certificate expires in five seconds.
    let soon = now() - DAY_SECONDS + 5;
    let client_credentials = credentials(&tls.ca, &tls.ca, EDGE, soon);
    let stream = TcpStream::connect(tls.server.address).await.unwrap();
    let mut stream = client_credentials.connect(Callee::Server, stream).await.unwrap();
    let closed = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut Vec::new())).await;
    assert!(closed.is_ok(), "it is still open");
}

#[tokio::test]
async fn forward_auth_does_not_take_an_end_users_bearer_token_for_an_api_key() {
    let key = NewKey::generate("checkout", &Domains::of(["api"]).unwrap()).unwrap();
    for (anonymous, bearer, expected) in
        [(true, "end-user", "200"), (false, "end-user", "401"), (false, &key.key, "200")]
    {
        let keys = ApiKeys::new(std::slice::from_ref(&key.record)).unwrap();
        let authenticator =
            Authenticator { tls: None, keys: Some(Arc::new(ArcSwap::from_pointee(keys))), anonymous };
        let server = Server::authenticating(
            authenticator,
            ClientHandler::new(Arc::new(FakeProcess::allowing()), HttpConfig::default()),
        )
        .await;
        let request = get_request("/v1/authorize?domain=api")
            .replace("host:", &format!("authorization: Bearer {bearer}\r\nhost:"));
        assert_eq!(http_status(&server.send_and_read_to_end(&request).await), expected);
    }
}
