//! Sidecar streams to real nodes, from the client library and from a raw stream that can break the protocol.
//!
//! A sidecar opens a stream with `Hello` and ends it with `Bye`. The node's `Welcome` announces the protocol
//! version and the most requests in flight (`asks_max`). A *tag* pairs a request with its answer.

use std::sync::Arc;

use futures_util::future::join_all;
use leasehold_client::stream::{Address, NodeStream, StreamConfig};
use leasehold_client::{Client, Config as ClientConfig, Grant, LeaseError, Upstream, UpstreamRequest};
use leasehold_decide::{LeaseSettings, Proposal};
use leasehold_lease::{EdgeId, FallbackSlotRequest, LeaseReply, LeaseRequest, MilliRate, Usage};
use leasehold_limit::TokenRequest;
use leasehold_limit::check::Attribute;
use leasehold_limit::rules::Scope;
use leasehold_model::{Key, Nanos, RequestId};
use leasehold_shard::{Acquire, Batch, Command, Demand, LimitSpec, Reply, Reset, Settled};
use leasehold_wire::lease::{
    Answer, BatchedRequest, Hello, Outcome, REQUEST_BYTES_MAX, RequestBatch, RequestKind, RequestedLease,
    RequestedLimit, StreamRequest, StreamResponse, Welcome,
};
use leasehold_wire::proto::leasehold::v1 as proto;
use leasehold_wire::proto::leasehold::v1::lease_service_client::LeaseServiceClient;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use super::cluster::{ThreeNodes, wait_until_nothing_missing};
use super::*;

/// Longer than anything here may take.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The session of all requests in these tests.
const SESSION: u128 = 0xed6e;
const RULES: &str = "{domain: d, limits: [{name: a, per: [user], limit: 200/day, on_unavailable: deny}]}";

pub(super) async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    timeout(TIMEOUT, future).await.expect("it should not take so long")
}

/// A standalone node with these rules.
pub(super) async fn start_standalone(rules: &str) -> (Node, tempfile::TempDir) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("rules.yaml");
    std::fs::write(&path, rules).expect("written");
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let config = Config::dev(DevOptions { rules: Some(path), clients: Some(any), admin: Some(any) });
    (Node::start(config).await.expect("it starts"), folder)
}

pub(super) fn open_sidecar_stream(nodes: &[&Node]) -> NodeStream {
    let address = |node: &&Node| Address::Tcp(node.client_addr().to_string());
    let addresses = nodes.iter().map(address).collect();
    NodeStream::open(StreamConfig { addresses, region: None, name: "test".into(), credentials: None })
}

/// A sidecar's view of one user's counter.
#[derive(Clone)]
pub(super) struct Counter {
    pub(super) key: Key,
    spec: LimitSpec,
    terms: LeaseSettings,
}

/// A user's counter, under the rules that the node sends.
pub(super) async fn counter(stream: &NodeStream, user: &str) -> Counter {
    let mut rules = stream.rules();
    let known = with_timeout(rules.wait_for(Option::is_some)).await.expect("the stream is open").clone();
    let known = known.expect("they are there");
    let attributes = [Attribute { name: "user", value: user.as_bytes() }];
    let matched = known.book.matching("d", &attributes).expect("the domain").remove(0);
    let limit = matched.limit.as_ref().clone();
    let (version, since) = (known.book.version, known.book.since);
    let spec = LimitSpec { tenant: matched.rule.tenant, version, since, limit };
    Counter { key: matched.key.expect("a user"), spec, terms: LeaseSettings::of(&matched) }
}

fn lease_request(edge: EdgeId, key: Key, need: u64, want: u64, usage: Vec<Usage>) -> LeaseRequest {
    let (rate, lifetime) = (MilliRate(100_000), Nanos::from_secs(5));
    LeaseRequest { edge, key, need, want, rate, lifetime, usage, slot: FallbackSlotRequest::ANY }
}

/// Asks for tokens and waits for the answer.
pub(super) async fn lease(
    stream: &NodeStream,
    counter: &Counter,
    seq: u64,
    need: u64,
    want: u64,
    usage: Vec<Usage>,
) -> LeaseReply {
    let (answers, mut received) = mpsc::unbounded_channel();
    let ask = lease_request(stream.edge(), counter.key, need, want, usage);
    let id = RequestId { session: SESSION, seq };
    let ask = UpstreamRequest { id, spec: Arc::new(counter.spec.clone()), terms: counter.terms, ask };
    let settled = Settled { session: SESSION, below: seq };
    let began = Instant::now();
    loop {
        stream.lease(vec![ask.clone()], settled, Instant::now() + TIMEOUT, &answers);
        match with_timeout(received.recv()).await.expect("an answer").outcome {
            Ok(Grant { leased, slot_parts }) => {
                assert_eq!(slot_parts, 1, "the holder gets the whole share of its fallback slot");
                return leased;
            }
            // Retry the same request while the owner is unreachable, as a wallet does.
            Err(LeaseError::Unreachable) if began.elapsed() < TIMEOUT => {}
            Err(refused) => panic!("{refused:?}"),
        }
    }
}

/// Takes a lease on a user's counter that is never returned.
pub(super) async fn take_unreturned_lease(stream: &NodeStream, user: u64) -> Key {
    let counter = counter(stream, &user.to_string()).await;
    assert!(lease(stream, &counter, user, 0, 10, Vec::new()).await.granted > 0);
    counter.key
}

/// The counter's remaining tokens at its owner.
pub(super) async fn remaining(stream: &NodeStream, counter: &Counter) -> u64 {
    let acquire = acquire(counter.key, 0);
    let specs = [counter.spec.clone()];
    let reply = stream.preview(&specs, &[counter.terms], &acquire, Instant::now() + TIMEOUT).await;
    let reply = reply.expect("looked");
    let Reply::Acquired(acquired) = reply else { panic!("{reply:?}") };
    acquired.decisions[0].remaining
}

fn acquire(key: Key, cost: u64) -> Acquire {
    let demand = Demand { key, limit: 0, ask: TokenRequest::exactly(cost), shadow: false };
    Acquire { id: None, remember_denial: false, demands: vec![demand] }
}

fn proposal(counters: &[&Counter], cost: u64) -> Proposal {
    let demand = |(at, counter): (u32, &&Counter)| Demand {
        key: counter.key,
        limit: at,
        ask: TokenRequest::exactly(cost),
        shadow: false,
    };
    let demands = (0..).zip(counters).map(demand).collect();
    let limits = counters.iter().map(|counter| counter.spec.clone()).collect();
    let commands = vec![Command::Acquire(Acquire { id: None, remember_denial: false, demands })];
    let terms = counters.iter().map(|counter| counter.terms).collect();
    Proposal { batch: Batch { limits, commands, ..Batch::default() }, terms }
}

async fn admitted(stream: &NodeStream, counters: &[&Counter], cost: u64) -> bool {
    let reply = stream.propose(proposal(counters, cost), Instant::now() + TIMEOUT).await.expect("answered");
    let Reply::Acquired(acquired) = reply else { panic!("{reply:?}") };
    acquired.admitted
}

/// The granting, spending and returning of a lease, with what is left at each step.
async fn lease_spend_and_return(stream: &NodeStream) {
    let counter = counter(stream, "lend").await;
    let leased = lease(stream, &counter, 1, 1, 41, Vec::new()).await;
    assert_eq!((leased.sync, leased.granted), (1, 40));
    assert_eq!(remaining(stream, &counter).await, 159);
    let usage = Usage { lease: leased.lease.expect("one"), spent_total: 10, returned_total: 30 };
    for seq in [2, 3] {
        // A repeated usage report counts once.
        lease(stream, &counter, seq, 0, 0, vec![usage]).await;
        assert_eq!(remaining(stream, &counter).await, 189);
    }
    assert!(admitted(stream, &[&counter], 189).await);
    assert!(!admitted(stream, &[&counter], 1).await);
}

#[tokio::test]
async fn a_lease_from_a_standalone_node_is_granted_spent_and_returned() {
    let (node, _folder) = start_standalone(RULES).await;
    let stream = open_sidecar_stream(&[&node]);
    lease_spend_and_return(&stream).await;
    let (_, page) = http_request(node.admin_addr(), "GET", "/metrics", "").await;
    for line in [
        "leasehold_edge_streams 1",
        "leasehold_edge_asks_total 3",
        "leasehold_edge_grants_total 1",
        "leasehold_edge_granted_units_total 40",
        "leasehold_edge_sync_units_total 1",
        "leasehold_edge_unanswered_total 0",
    ] {
        assert!(page.lines().any(|found| found == line), "{line} is not on\n{page}");
    }
    assert!(stream.close(TIMEOUT).await);
    assert!(node.drain().await);
}

/// A stream that sends arbitrary messages.
struct RawStream {
    requests: mpsc::Sender<proto::LeaseRequest>,
    responses: Streaming<proto::LeaseResponse>,
}

impl RawStream {
    async fn open(node: &Node) -> Self {
        let to = format!("http://{}", node.client_addr());
        let mut client = LeaseServiceClient::connect(to).await.expect("it accepts");
        let (requests, sent) = mpsc::channel(16);
        let responses = client.lease(ReceiverStream::new(sent)).await.expect("it serves").into_inner();
        Self { requests, responses }
    }

    /// Opens a stream and completes the handshake.
    async fn handshaken(node: &Node, edge: EdgeId) -> (Self, Welcome) {
        let mut raw = Self::open(node).await;
        raw.send(StreamRequest::Hello(hello(edge, 1))).await;
        let StreamResponse::Welcome(welcome) = raw.receive().await.expect("a welcome") else {
            panic!("none")
        };
        (raw, welcome)
    }

    async fn send(&self, request: StreamRequest) {
        self.requests.send(request.into()).await.expect("the stream is open");
    }

    async fn receive(&mut self) -> Result<StreamResponse, Status> {
        let received = with_timeout(self.responses.message()).await?;
        Ok(received.expect("the stream is open").try_into().expect("understood"))
    }

    /// The next responses, skipping rule messages.
    async fn answers(&mut self) -> Vec<Answer> {
        loop {
            if let StreamResponse::Answers(answers) = self.receive().await.expect("it goes on") {
                return answers;
            }
        }
    }

    async fn final_status(&mut self) -> Option<Status> {
        loop {
            match with_timeout(self.responses.message()).await {
                Ok(Some(_)) => {}
                Ok(None) => return None,
                Err(status) => return Some(status),
            }
        }
    }
}

fn hello(edge: EdgeId, feature_level: u32) -> Hello {
    Hello { edge, feature_level, name: "raw".into(), version: "0".into() }
}

/// One lease request for a counter.
fn one_request(edge: EdgeId, counter: &Counter, tag: u64) -> RequestBatch {
    let lease = RequestedLease::new(&lease_request(edge, counter.key, 1, 11, Vec::new()), 0);
    let id = RequestId { session: SESSION, seq: 1 };
    RequestBatch {
        limits: vec![RequestedLimit { spec: counter.spec.clone(), scope: Scope::Global }],
        asks: vec![BatchedRequest { tag, id, budget: None, trace: None, what: RequestKind::Lease(lease) }],
        settled: Vec::new(),
    }
}

/// Sends a request to one node, loses the response, and retries at another.
async fn send_twice(first: &Node, second: &Node, observer: &NodeStream) {
    let counter = counter(observer, "twice").await;
    let edge = EdgeId(77);
    let (mut raw, _) = RawStream::handshaken(first, edge).await;
    raw.send(StreamRequest::Asks(one_request(edge, &counter, 5))).await;
    let answered = raw.answers().await;
    drop(raw);
    let (mut raw, _) = RawStream::handshaken(second, edge).await;
    raw.send(StreamRequest::Asks(one_request(edge, &counter, 9))).await;
    let again = raw.answers().await;
    assert_eq!((answered[0].tag, again[0].tag), (5, 9));
    assert_eq!(answered[0].outcome, again[0].outcome, "the same lease");
    assert!(matches!(&again[0].outcome, Outcome::Leased { leased, .. } if leased.granted == 10));
    assert_eq!(remaining(observer, &counter).await, 200 - 11);
}

#[tokio::test]
async fn a_request_retried_after_a_lost_connection_is_charged_once() {
    let (node, _folder) = start_standalone(RULES).await;
    send_twice(&node, &node, &open_sidecar_stream(&[&node])).await;
    assert!(node.drain().await);
}

#[tokio::test]
async fn a_newer_sidecar_negotiates_the_nodes_feature_level() {
    let (node, _folder) = start_standalone(RULES).await;
    let mut raw = RawStream::open(&node).await;
    raw.send(StreamRequest::Hello(hello(EdgeId(1), 7))).await;
    let StreamResponse::Welcome(welcome) = raw.receive().await.expect("a welcome") else { panic!("none") };
    assert_eq!(welcome.feature_level, 4);
    assert!(welcome.asks_max > 0);
    // An unknown message is ignored.
    raw.send(StreamRequest::Later).await;
    raw.send(StreamRequest::Bye).await;
    assert!(raw.final_status().await.is_none());
}

/// Asserts the final status of a stream that begins with these messages.
async fn check_ends(
    node: &Node,
    handshaken: bool,
    request: proto::LeaseRequest,
    code: Code,
    expected_message: &str,
) {
    let mut raw =
        if handshaken { RawStream::handshaken(node, EdgeId(1)).await.0 } else { RawStream::open(node).await };
    raw.requests.send(request).await.expect("the stream is open");
    let status = raw.final_status().await.expect("it ends with a status");
    assert_eq!(status.code(), code, "{status:?}");
    assert!(status.message().contains(expected_message), "{status:?}");
}

#[tokio::test]
async fn a_malformed_message_ends_only_its_own_stream_with_a_reason() {
    let (node, _folder) = start_standalone(RULES).await;
    let bystander = open_sidecar_stream(&[&node]);
    let counter = counter(&bystander, "bystander").await;
    let bye = || StreamRequest::Bye.into();
    check_ends(&node, false, bye(), Code::InvalidArgument, "hello: must be the first message").await;
    let levelless = StreamRequest::Hello(hello(EdgeId(1), 0)).into();
    check_ends(&node, false, levelless, Code::InvalidArgument, "hello.feature_level: it is 0").await;
    let again = || StreamRequest::Hello(hello(EdgeId(1), 1)).into();
    check_ends(&node, true, again(), Code::InvalidArgument, "hello: already received").await;
    let mut asks = one_request(EdgeId(1), &counter, 1);
    asks.limits.clear();
    let unknown_limit = StreamRequest::Asks(asks).into();
    check_ends(
        &node,
        true,
        unknown_limit,
        Code::InvalidArgument,
        "asks.asks[0].lease.limit: 0 is not a position",
    )
    .await;
    let huge = vec![proto::Ask::default(); REQUEST_BYTES_MAX];
    let huge = proto::Asks { asks: huge, ..proto::Asks::default() };
    let huge = proto::LeaseRequest { message: Some(proto::lease_request::Message::Asks(huge)) };
    check_ends(&node, true, huge, Code::OutOfRange, "").await;
    assert_eq!(lease(&bystander, &counter, 1, 1, 1, Vec::new()).await.sync, 1);
    assert_eq!(bystander.counts().connections, 1);
    let (_, page) = http_request(node.admin_addr(), "GET", "/metrics", "").await;
    assert!(page.contains("leasehold_edge_streams_malformed_total 4"), "{page}");
}

#[tokio::test]
async fn sidecars_receive_rule_changes() {
    let (node, folder) = start_standalone(RULES).await;
    let stream = open_sidecar_stream(&[&node]);
    let mut rules = stream.rules();
    let known = with_timeout(rules.wait_for(Option::is_some)).await.expect("open").clone().expect("there");
    assert_eq!(known.book.version, node.rules().version);
    let changed = RULES.replace("200/day", "5/day");
    std::fs::write(folder.path().join("rules.yaml"), changed).expect("written");
    node.reload_rules().await;
    let version = node.rules().version;
    assert!(version > known.book.version);
    let reported = |known: &Option<Arc<_>>| {
        known
            .as_ref()
            .is_some_and(|known: &Arc<leasehold_client::stream::KnownRules>| known.book.version == version)
    };
    with_timeout(rules.wait_for(reported)).await.expect("open");
}

#[tokio::test]
async fn a_draining_node_disconnects_its_sidecars_in_time() {
    let (node, _folder) = start_standalone(RULES).await;
    let stream = open_sidecar_stream(&[&node]);
    counter(&stream, "u").await;
    let (mut raw, _) = RawStream::handshaken(&node, EdgeId(3)).await;
    let draining = tokio::spawn(node.drain());
    wait_until_nothing_missing(async || stream.peer().map(|_| "the edge is still there".to_owned())).await;
    let status = raw.final_status().await.expect("a stream that stays open is ended");
    assert_eq!(status.code(), Code::Unavailable);
    assert!(with_timeout(draining).await.expect("it drains"), "nothing was cut off");
}

#[tokio::test]
async fn sidecars_reset_counters_only_if_resets_are_enabled() {
    for allowed in [true, false] {
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let mut config = Config::dev(DevOptions { rules: None, clients: Some(any), admin: Some(any) });
        config.http.reset = allowed;
        let node = Node::start(config).await.expect("it starts");
        let stream = open_sidecar_stream(&[&node]);
        let commands = vec![Command::Reset(Reset { keys: vec![Key::MIN] })];
        let reset = Proposal { batch: Batch { commands, ..Batch::default() }, terms: Vec::new() };
        let reply = stream.propose(reset, Instant::now() + TIMEOUT).await.expect("answered");
        assert_eq!(reply == Reply::Reset(0), allowed, "{reply:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn owners_decide_whichever_node_a_sidecar_connects_to() {
    let three = ThreeNodes::start(RULES).await;
    let nodes: Vec<&Node> = three.nodes.iter().flatten().collect();
    let edges: Vec<NodeStream> = nodes.iter().map(|node| open_sidecar_stream(&[node])).collect();
    lease_spend_and_return(&edges[0]).await;
    send_twice(nodes[0], nodes[1], &edges[2]).await;

    // The counters of users lie on different shards.
    let mut counters = Vec::new();
    for user in ["a", "b", "c", "d", "e", "f"] {
        counters.push(counter(&edges[1], user).await);
    }
    let counters: Vec<&Counter> = counters.iter().collect();
    assert!(admitted(&edges[0], &counters, 150).await);
    assert!(!admitted(&edges[1], &counters, 150).await, "all or none");
    for (at, counter) in counters.iter().enumerate() {
        assert_eq!(remaining(&edges[at % 3], counter).await, 50);
        let leased = lease(&edges[at % 3], counter, 100 + u64::try_from(at).expect("few"), 5, 5, Vec::new());
        assert_eq!(leased.await.sync, 5);
    }
    for stream in &edges {
        assert!(stream.close(TIMEOUT).await);
    }
    drop(nodes);
    three.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_sidecar_checks_at_the_leaders_and_is_charged_once_when_one_is_lost() {
    let mut three = ThreeNodes::start(RULES).await;
    let stream = open_sidecar_stream(&three.nodes.iter().flatten().collect::<Vec<_>>());
    let mut counters = Vec::new();
    for user in 0..100 {
        counters.push(counter(&stream, &user.to_string()).await);
    }
    let peek_all = || join_all(counters.iter().map(|counter| remaining(&stream, counter)));
    wait_until_nothing_missing(async || {
        peek_all().await;
        (stream.direct_streams() < 2).then(|| "direct streams to both other nodes".to_owned())
    })
    .await;
    let address = stream.peer().expect("connected").address.to_string();
    let is_primary = |node: &Node| address.ends_with(&node.client_addr().to_string());
    let other = three.nodes.iter().flatten().position(|node| !is_primary(node)).expect("there are three");
    let (_, page) = three.admin_request(other, "GET", "/metrics", "").await;
    assert!(page.lines().any(|line| line == "leasehold_edge_streams 0"), "{page}");

    let charge_all = join_all(counters.iter().map(async |counter| {
        for _ in 0..5 {
            assert!(admitted(&stream, &[counter], 10).await);
        }
    }));
    // Dropping the node stops it abruptly, while the first checks are in flight.
    tokio::join!(charge_all, async { drop(three.nodes[other].take()) });
    assert_eq!(peek_all().await, [150; 100]);
    assert_eq!(stream.counts().connections, 1);
    three.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_fails_over_to_another_node_and_is_charged_once() {
    let mut three = ThreeNodes::start(RULES).await;
    let nodes: Vec<&Node> = three.nodes.iter().flatten().collect();
    let stream = open_sidecar_stream(&nodes);
    let counter = counter(&stream, "u").await;
    assert!(admitted(&stream, &[&counter], 10).await);
    let address = stream.peer().expect("connected").address.to_string();
    let at = nodes.iter().position(|node| address.ends_with(&node.client_addr().to_string()));
    drop(nodes);
    // Dropping the node stops it abruptly.
    drop(three.nodes[at.expect("one of them")].take());
    for _ in 0..9 {
        assert!(admitted(&stream, &[&counter], 10).await);
    }
    assert_eq!(remaining(&stream, &counter).await, 100);
    assert!(stream.counts().connections >= 2);
    three.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_lists_a_lease_and_metrics_count_it_once() {
    let three = ThreeNodes::start(RULES).await;
    let nodes: Vec<&Node> = three.nodes.iter().flatten().collect();
    let stream = open_sidecar_stream(&[nodes[0]]);
    let mut leased_total = 0;
    for (seq, user) in (1..).zip(["a", "b", "c", "d"]) {
        let counter = counter(&stream, user).await;
        leased_total += lease(&stream, &counter, seq, 0, 20, Vec::new()).await.granted;
    }
    assert!(leased_total > 0);
    let reported = format!(r#""out":{leased_total},"#);
    for node in &nodes {
        // A node may have no connection to another yet.
        wait_until_nothing_missing(async || {
            let (_, body) = http_request(node.admin_addr(), "GET", "/v1/leases?domain=d", "").await;
            (!body.contains(&reported) || !body.contains(r#""shards_unanswered":0"#)).then_some(body)
        })
        .await;
    }
    let mut out = 0;
    for node in &nodes {
        let (_, page) = http_request(node.admin_addr(), "GET", "/metrics", "").await;
        let line = page.lines().find_map(|line| line.strip_prefix("leasehold_lease_out_units "));
        out += line.and_then(|units| units.parse::<u64>().ok()).expect("it is on the page");
    }
    assert_eq!(out, leased_total, "each shard is reported by its leader only");
    drop(nodes);
    three.stop().await;
}

#[tokio::test]
async fn a_hot_key_at_a_sidecar_is_listed_by_the_node_and_counted_once() {
    let (node, _folder) = start_standalone(RULES).await;
    let address = Address::Tcp(node.client_addr().to_string());
    let edge = Client::connect(ClientConfig::new("test", [address])).await.expect("it connects");
    // A handle is a second way to check the same key, with its attributes given once.
    let hot = edge.handle("d", &[("user", "hot")]).expect("a user");
    for _ in 0..3_000 {
        edge.check("d", &[("user", "hot")], 1).await.expect("decided");
        hot.is_allowed(1).await.expect("decided");
    }
    let key = counter(&open_sidecar_stream(&[&node]), "hot").await.key.to_string();
    let mut reported = String::new();
    wait_until_nothing_missing(async || {
        let (_, page) = http_request(node.admin_addr(), "GET", "/v1/keys/top", "").await;
        (!page.contains(&key)).then_some(page)
    })
    .await;
    // The sidecar reports in several messages, so wait for all of them.
    for _ in 0..40 {
        reported = http_request(node.admin_addr(), "GET", "/v1/keys/top", "").await.1;
        if top_key_requests(&reported) > 3_000 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
    assert!(
        (3_000..9_000).contains(&top_key_requests(&reported)),
        "6000 requests, sampled 1 in 64: {reported}"
    );
    assert!(!reported.contains("\"hot\""), "key values stay at the sidecar: {reported}");
    assert!(edge.close(TIMEOUT).await);
    assert!(node.drain().await);
}

/// Requests of the first key that is listed.
fn top_key_requests(reported: &str) -> u64 {
    let (_, rest) = reported.split_once(r#""requests":"#).unwrap_or_else(|| panic!("no key: {reported}"));
    let digits: String = rest.chars().take_while(char::is_ascii_digit).collect();
    digits.parse().expect("a number")
}
