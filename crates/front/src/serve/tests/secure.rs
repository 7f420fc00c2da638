//! Doors that ask who is there: certificates and keys, over real sockets.

use arc_swap::ArcSwap;
use leasehold_identity::issue::{Issued, Term, ca, issue};
use leasehold_identity::{ApiKeys, Callee, Connector, Credentials, Domains, Door as Doorway, NewKey, Pem};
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

/// What a client shows.
#[derive(Clone, Copy, Debug)]
enum Shows {
    Nothing,
    OtherCa(&'static str),
    Expired(&'static str),
    Good(&'static str),
}

/// A server of one door, and the CA of its certificate.
struct Guarded {
    ca: Issued,
    server: Server,
    key: NewKey,
}

fn new_ca() -> Issued {
    ca("test", Term { now: now(), days: 10 }).unwrap()
}

fn credentials(ca: &Issued, issuer: &Issued, uri: &str, now: u64) -> Credentials {
    let own = issue(issuer, &uri.parse().unwrap(), &[], Term { now, days: 1 }).unwrap();
    let pem = Pem { ca: ca.certificate.clone(), certificate: own.certificate, key: own.key };
    Credentials::new(&pem).unwrap()
}

impl Guarded {
    async fn at(door: Doorway) -> Self {
        let ca = new_ca();
        let tls = Some((credentials(&ca, &ca, NODE, now()), door));
        let key = NewKey::draw("checkout", &Domains::of(["api"]).unwrap()).unwrap();
        let keys = ApiKeys::new(std::slice::from_ref(&key.record)).unwrap();
        let keys = (door == Doorway::Clients).then(|| Arc::new(ArcSwap::from_pointee(keys)));
        let entrance = Entrance { tls, keys, anonymous: false };
        let fake = Arc::new(Fake { keeps_values: true, ..Fake::allowing() });
        let server = match door {
            Doorway::Clients => Server::behind(entrance, ClientDoor::new(fake, HttpConfig::default())).await,
            Doorway::Operators | Doorway::Peers => Server::behind(entrance, admin_router(fake)).await,
        };
        Self { ca, server, key }
    }

    /// A connection; none when the handshake came to nothing.
    async fn channel(&self, shows: Shows) -> Option<Channel> {
        let ca = &self.ca;
        let shown = match shows {
            Shows::Nothing => {
                let pem = Pem { ca: ca.certificate.clone(), certificate: String::new(), key: String::new() };
                Credentials::new(&pem).unwrap()
            }
            Shows::OtherCa(uri) => credentials(ca, &new_ca(), uri, now()),
            Shows::Expired(uri) => credentials(ca, ca, uri, now() - 2 * DAY_SECONDS),
            Shows::Good(uri) => credentials(ca, ca, uri, now()),
        };
        let endpoint = Channel::from_shared(format!("https://{}", self.server.address)).unwrap();
        endpoint.connect_with_connector(Connector::new(shown, Callee::Server)).await.ok()
    }

    async fn check(&self, shows: Shows, domain: &str, header: Option<(&'static str, &str)>) -> Option<Code> {
        let mut request = tonic::Request::new(v1::CheckRequest { domain: domain.into(), ..message() });
        if let Some((name, value)) = header {
            request.metadata_mut().insert(name, value.parse().unwrap());
        }
        told(LimiterClient::new(self.channel(shows).await?).check(request).await.map(drop))
    }

    /// What a look is answered with, and a change.
    async fn operate(&self, shows: Shows) -> Option<(Code, Code)> {
        let mut client = AdminClient::new(self.channel(shows).await?);
        let look = told(client.status(v1::StatusRequest {}).await.map(drop))?;
        let change = v1::RemoveRulesRequest { domain: "api".into(), expected_version: None };
        Some((look, told(client.remove_rules(change).await.map(drop))?))
    }

    /// What asking for the top keys is answered with, by gRPC and by HTTP.
    async fn top_keys(&self, uri: &'static str, show_values: bool) -> (Code, u16) {
        let channel = self.channel(Shows::Good(uri)).await.unwrap();
        let request = v1::TopKeysRequest { show_values, ..v1::TopKeysRequest::default() };
        let by_grpc = told(AdminClient::new(channel.clone()).top_keys(request).await.map(drop)).unwrap();
        let path = format!("/v1/keys/top?show_values={show_values}");
        let request = http::Request::get(path).body(tonic::body::Body::empty()).unwrap();
        (by_grpc, channel.oneshot(request).await.unwrap().status().as_u16())
    }
}

/// The answer's code; none when the connection broke.
fn told(answer: Result<(), tonic::Status>) -> Option<Code> {
    match answer {
        Ok(()) => Some(Code::Ok),
        Err(status) if std::error::Error::source(&status).is_some() => None,
        Err(status) => Some(status.code()),
    }
}

const DENIED: Code = Code::PermissionDenied;

#[tokio::test]
async fn no_door_opens_to_another_cas_or_an_expired_certificate() {
    let (clients, admin) = (Guarded::at(Doorway::Clients).await, Guarded::at(Doorway::Operators).await);
    for shows in [Shows::OtherCa(EDGE), Shows::Expired(EDGE)] {
        assert_eq!(clients.check(shows, "api", None).await, None, "{shows:?}");
    }
    for shows in [Shows::Nothing, Shows::OtherCa(ADMIN), Shows::Expired(ADMIN)] {
        assert_eq!(admin.operate(shows).await, None, "{shows:?}");
    }
    assert_eq!(clients.check(Shows::Nothing, "api", None).await, Some(Code::Unauthenticated));
}

#[tokio::test]
async fn every_role_may_what_is_its_own_and_no_more() {
    let (clients, admin) = (Guarded::at(Doorway::Clients).await, Guarded::at(Doorway::Operators).await);
    assert_eq!(admin.operate(Shows::Good(EDGE)).await, Some((DENIED, DENIED)));
    assert_eq!(admin.operate(Shows::Good(OBSERVER)).await, Some((Code::Ok, DENIED)));
    assert_eq!(admin.operate(Shows::Good(NODE)).await, Some((Code::Ok, DENIED)));
    let (look, change) = admin.operate(Shows::Good(ADMIN)).await.unwrap();
    assert!(look == Code::Ok && ![DENIED, Code::Unauthenticated].contains(&change), "{change:?}");
    for (uri, expected) in [(EDGE, Code::Ok), (ADMIN, Code::Ok), (OBSERVER, DENIED), (NODE, DENIED)] {
        assert_eq!(clients.check(Shows::Good(uri), "api", None).await, Some(expected), "{uri}");
    }
    for uri in [ADMIN, OBSERVER, NODE] {
        let channel = clients.channel(Shows::Good(uri)).await.unwrap();
        let refused = LeaseServiceClient::new(channel).lease(tokio_stream::iter([])).await;
        assert_eq!(refused.map(drop).map_err(|status| status.code()), Err(DENIED), "{uri}");
    }
}

#[tokio::test]
async fn whose_keys_are_asked_for_is_told_to_an_admin_and_to_nobody_else_who_looks() {
    let admin = Guarded::at(Doorway::Operators).await;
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
    let clients = Guarded::at(Doorway::Clients).await;
    assert_eq!(clients.check(Shows::Good(EDGE), "web", None).await, Some(DENIED));
    let (right, wrong) = (clients.key.key.clone(), format!("{}x", clients.key.key));
    let bearer = format!("Bearer {right}");
    let nothing = Shows::Nothing;
    for header in [("x-leasehold-key", &*right), ("authorization", &*bearer)] {
        assert_eq!(clients.check(nothing, "api", Some(header)).await, Some(Code::Ok), "{}", header.0);
        assert_eq!(clients.check(nothing, "web", Some(header)).await, Some(DENIED), "{}", header.0);
    }
    let unknown = Some(("x-leasehold-key", &*wrong));
    assert_eq!(clients.check(nothing, "api", unknown).await, Some(Code::Unauthenticated));
    let mut limiter = LimiterClient::new(clients.channel(Shows::Good(EDGE)).await.unwrap());
    let other = v1::CheckRequest { domain: "web".into(), ..message() };
    let refused = limiter.check(other).await.unwrap_err();
    assert_eq!(refused.message(), "domain: edge gateway may use domain api, not \"web\"");
}

#[tokio::test]
async fn a_probe_needs_no_certificate() {
    let clients = Guarded::at(Doorway::Clients).await;
    let channel = clients.channel(Shows::Nothing).await.unwrap();
    let asked = tonic_health::pb::HealthCheckRequest { service: String::new() };
    let answer = tonic_health::pb::health_client::HealthClient::new(channel).check(asked).await.unwrap();
    assert_eq!(answer.get_ref().status, 1);
}

#[tokio::test]
async fn keys_open_a_plaintext_door_with_a_problem_that_says_what_is_wanted() {
    let key = NewKey::draw("checkout", &Domains::of(["api"]).unwrap()).unwrap();
    let keys = ApiKeys::new(std::slice::from_ref(&key.record)).unwrap();
    let entrance =
        Entrance { tls: None, keys: Some(Arc::new(ArcSwap::from_pointee(keys))), anonymous: false };
    let door = ClientDoor::new(Arc::new(Fake::allowing()), HttpConfig::default());
    let server = Server::behind(entrance, door).await;
    let ask = |header: &str| check_request(&format!("connection: close\r\n{header}"));
    let answer = server.exchange(&ask("")).await;
    assert_eq!(status(&answer), "401");
    assert!(answer.contains("www-authenticate: Bearer") && answer.contains("x-leasehold-key"), "{answer}");
    let answer = server.exchange(&ask("x-leasehold-key: lhk_0\r\n")).await;
    assert!(status(&answer) == "401" && !answer.contains("lhk_0"), "{answer}");
    assert_eq!(status(&server.exchange(&ask(&format!("x-leasehold-key: {}\r\n", key.key))).await), "200");
    assert_eq!(status(&server.exchange(&get_request("/readyz")).await), "200");
    assert_eq!(status(&server.exchange(&get_request("/nothing")).await), "401");
}

#[tokio::test]
async fn a_connection_is_not_longer_than_its_certificate() {
    let guarded = Guarded::at(Doorway::Clients).await;
    // It ends within seconds: a day that began a day ago, less five seconds.
    let soon = now() - DAY_SECONDS + 5;
    let shown = credentials(&guarded.ca, &guarded.ca, EDGE, soon);
    let stream = TcpStream::connect(guarded.server.address).await.unwrap();
    let mut stream = shown.connect(Callee::Server, stream).await.unwrap();
    let closed = tokio::time::timeout(PATIENCE, stream.read_to_end(&mut Vec::new())).await;
    assert!(closed.is_ok(), "it is still open");
}

#[tokio::test]
async fn an_end_users_authorization_header_is_no_api_key_at_authorize() {
    let key = NewKey::draw("checkout", &Domains::of(["api"]).unwrap()).unwrap();
    for (anonymous, bearer, expected) in
        [(true, "end-user", "200"), (false, "end-user", "401"), (false, &key.key, "200")]
    {
        let keys = ApiKeys::new(std::slice::from_ref(&key.record)).unwrap();
        let entrance = Entrance { tls: None, keys: Some(Arc::new(ArcSwap::from_pointee(keys))), anonymous };
        let server =
            Server::behind(entrance, ClientDoor::new(Arc::new(Fake::allowing()), HttpConfig::default()))
                .await;
        let request = get_request("/v1/authorize?domain=api")
            .replace("host:", &format!("authorization: Bearer {bearer}\r\nhost:"));
        assert_eq!(status(&server.exchange(&request).await), expected);
    }
}
