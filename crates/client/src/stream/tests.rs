//! The stream against a scripted node, over real sockets.
//!
//! A handshake is the holder's `Hello` and the node's `Welcome`, whose `asks_max` bounds the requests in flight. An answer
//! names its request by `tag`. A node that stops sends `GoAway`, and a holder that stops sends `Bye`.

mod direct;
mod failover;

use std::io;
use std::time::Duration;

use leasehold_decide::{LeaseSettings, Proposal};
use leasehold_lease::{FallbackSlotRequest, LeaseId, LeaseReply, LeaseRequest, MilliRate};
use leasehold_limit::DomainSecret;
use leasehold_limit::rules::parse;
use leasehold_model::{Key, NodeId, RulesVersion, ShardId, Stamp, TenantId};
use leasehold_shard::{Batch, Command, Reset};
use leasehold_wire::lease::{
    Answer, DomainRules, FEATURE_LEVEL, Hello, RequestBatch, RequestKind, RuleSet, StreamRequest,
    StreamResponse, Welcome,
};
use leasehold_wire::proto::leasehold::v1 as proto;
use leasehold_wire::proto::leasehold::v1::lease_service_server::{LeaseService, LeaseServiceServer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream, UnixListenerStream};
use tonic::transport::server::Connected;
use tonic::{Request, Response, Status, Streaming};

use super::*;
use crate::{Grant, UpstreamAnswer};

/// Longer than anything here may take.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A node at a port, whose streams are handed to the test.
struct ScriptedNode {
    address: Address,
    streams: mpsc::Receiver<ServerStream>,
    serving: tokio::task::JoinHandle<()>,
}

/// The node's end of one stream.
struct ServerStream {
    requests: Streaming<proto::LeaseRequest>,
    responses: mpsc::Sender<Result<proto::LeaseResponse, Status>>,
}

struct Service(mpsc::Sender<ServerStream>);

#[tonic::async_trait]
impl LeaseService for Service {
    type LeaseStream = ReceiverStream<Result<proto::LeaseResponse, Status>>;

    async fn lease(
        &self,
        request: Request<Streaming<proto::LeaseRequest>>,
    ) -> Result<Response<Self::LeaseStream>, Status> {
        let (responses, received) = mpsc::channel(16);
        let server = ServerStream { requests: request.into_inner(), responses };
        self.0.send(server).await.map_err(|_| Status::unavailable("the test is over"))?;
        Ok(Response::new(ReceiverStream::new(received)))
    }
}

impl ScriptedNode {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = Address::Tcp(listener.local_addr().unwrap().to_string());
        Self::serve(address, TcpListenerStream::new(listener))
    }

    fn at(path: &std::path::Path) -> Self {
        let listener = UnixListener::bind(path).unwrap();
        Self::serve(Address::Unix(path.to_owned()), UnixListenerStream::new(listener))
    }

    fn serve<IO>(address: Address, incoming: impl Stream<Item = io::Result<IO>> + Send + 'static) -> Self
    where
        IO: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
    {
        let (accepted, streams) = mpsc::channel(16);
        let server =
            tonic::transport::Server::builder().add_service(LeaseServiceServer::new(Service(accepted)));
        let serving = tokio::spawn(async move { server.serve_with_incoming(incoming).await.unwrap() });
        Self { address, streams, serving }
    }

    /// Accepts the next stream and completes its handshake.
    async fn accept_with_in_flight_max(&mut self, asks_max: u32) -> (ServerStream, Hello) {
        let mut server = with_timeout(self.streams.recv()).await.unwrap();
        let StreamRequest::Hello(hello) = server.receive().await else { panic!("no greeting") };
        server.send(welcome(1, asks_max)).await;
        (server, hello)
    }

    /// Completes every handshake as a node of `region`, and keeps the streams open.
    fn handshake_only(self, region: &'static str) -> HandshakeOnlyNode {
        let Self { address: _, mut streams, serving } = self;
        let handshakes = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&handshakes);
        let greeting = tokio::spawn(async move {
            let mut accepted = Vec::new();
            while let Some(mut server) = streams.recv().await {
                let StreamResponse::Welcome(welcome) = welcome(1, 8) else { unreachable!() };
                server.receive().await;
                counted.fetch_add(1, Ordering::Relaxed);
                server.send(StreamResponse::Welcome(Welcome { region: region.into(), ..welcome })).await;
                accepted.push(server);
            }
        });
        HandshakeOnlyNode { handshakes, greeting, serving }
    }
}

struct HandshakeOnlyNode {
    handshakes: Arc<AtomicU64>,
    greeting: tokio::task::JoinHandle<()>,
    serving: tokio::task::JoinHandle<()>,
}

impl HandshakeOnlyNode {
    /// Stops accepting connections, and ends its streams.
    async fn kill(self) {
        for task in [self.serving, self.greeting] {
            task.abort();
            let _ = task.await;
        }
    }
}

fn welcome(feature_level: u32, asks_max: u32) -> StreamResponse {
    let (node_name, region) = ("n1".into(), "eu".into());
    StreamResponse::Welcome(Welcome { feature_level, node: NodeId(4), node_name, region, asks_max })
}

impl ServerStream {
    async fn receive(&mut self) -> StreamRequest {
        let received = with_timeout(self.requests.message()).await.unwrap();
        received.expect("the edge goes on").try_into().unwrap()
    }

    async fn receive_asks(&mut self) -> RequestBatch {
        let received = self.receive().await;
        let StreamRequest::Asks(asks) = received else { panic!("no asks: {received:?}") };
        asks
    }

    async fn send(&self, response: StreamResponse) {
        self.responses.send(Ok(response.into())).await.unwrap();
    }

    async fn answer(&self, tag: u64, outcome: Outcome) {
        self.send(StreamResponse::Answers(vec![Answer { tag, outcome }])).await;
    }

    async fn grant(&self, tag: u64, granted: u64) {
        self.answer(tag, Outcome::Leased { leased: leased(granted), slot_parts: 1 }).await;
    }

    /// Whether the edge says nothing for a moment.
    async fn is_quiet(&mut self) -> bool {
        timeout(Duration::from_millis(100), self.requests.message()).await.is_err()
    }
}

/// Polls until the condition holds.
async fn eventually(condition: impl Fn() -> bool) {
    with_timeout(async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
}

async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    timeout(TIMEOUT, future).await.expect("it should not take so long")
}

fn leased(granted: u64) -> LeaseReply {
    LeaseReply {
        lease: Some(LeaseId(7)),
        granted,
        sync: 1,
        lifetime: Nanos::from_secs(5),
        gate: None,
        retry_after: None,
        remaining: 3,
        reset_after: Nanos::ZERO,
        slot: Some(2),
        at: Stamp(9),
    }
}

fn connect_to(nodes: &[&ScriptedNode]) -> NodeStream {
    connect_from_region(None, nodes)
}

fn connect_from_region(region: Option<&str>, nodes: &[&ScriptedNode]) -> NodeStream {
    let addresses = nodes.iter().map(|node| node.address.clone()).collect();
    let region = region.map(str::to_owned);
    NodeStream::open(StreamConfig { addresses, region, name: "edge-1".into(), credentials: None })
}

fn lease_request(stream: &NodeStream, seq: u64) -> UpstreamRequest {
    let secret = leasehold_limit::KeySecret::new([1; 16]);
    let domain = parse("d", "{domain: d, limits: [{name: a, limit: 100/s}]}", &secret).unwrap();
    let (rule, version) = (&domain.rules[0], RulesVersion(1));
    let limit = rule.limit.as_ref().clone();
    let spec = LimitSpec { tenant: TenantId(1), version, since: Stamp::ZERO, limit };
    let matched = leasehold_limit::rules::Rule::matched(rule, &[]).unwrap();
    let terms = LeaseSettings::of(&matched);
    let ask = LeaseRequest {
        edge: stream.edge(),
        key: Key::MIN,
        need: 1,
        want: 10,
        rate: MilliRate(5),
        lifetime: Nanos::from_secs(5),
        usage: Vec::new(),
        slot: FallbackSlotRequest::ANY,
    };
    UpstreamRequest { id: RequestId { session: 77, seq }, spec: Arc::new(spec), terms, ask }
}

/// An edge whose stream a node has welcomed.
struct Fixture {
    node: ScriptedNode,
    server: ServerStream,
    hello: Hello,
    stream: NodeStream,
    wallet: LeaseRequester,
}

/// Connects to a new node with this in-flight limit.
async fn open(asks_max: u32) -> Fixture {
    open_at(ScriptedNode::start().await, asks_max).await
}

async fn open_at(mut node: ScriptedNode, asks_max: u32) -> Fixture {
    let stream = connect_to(&[&node]);
    let wallet = LeaseRequester::of(&stream);
    let (server, hello) = node.accept_with_in_flight_max(asks_max).await;
    Fixture { node, server, hello, stream, wallet }
}

/// Asks for tokens and takes the answers.
struct LeaseRequester {
    stream: NodeStream,
    answers: AnswerSender,
    received: mpsc::UnboundedReceiver<UpstreamAnswer>,
}

impl LeaseRequester {
    fn of(stream: &NodeStream) -> Self {
        let (answers, received) = mpsc::unbounded_channel();
        Self { stream: stream.clone(), answers, received }
    }

    fn ask(&self, seqs: impl IntoIterator<Item = u64>) {
        self.ask_until(seqs, Instant::now() + TIMEOUT);
    }

    fn ask_until(&self, seqs: impl IntoIterator<Item = u64>, deadline: Instant) {
        let asks = seqs.into_iter().map(|seq| lease_request(&self.stream, seq)).collect();
        self.stream.lease(asks, Settled { session: 77, below: 0 }, deadline, &self.answers);
    }

    async fn next(&mut self) -> (u64, Result<Grant, LeaseError>) {
        let answer = with_timeout(self.received.recv()).await.unwrap();
        (answer.id.seq, answer.outcome)
    }

    async fn granted(&mut self) -> (u64, u64) {
        let (seq, outcome) = self.next().await;
        (seq, outcome.unwrap().leased.granted)
    }
}

fn reset(keys: usize) -> Proposal {
    let commands = vec![Command::Reset(Reset { keys: vec![Key::MIN; keys] })];
    Proposal { batch: Batch { commands, ..Batch::default() }, terms: Vec::new() }
}

#[tokio::test]
async fn a_holder_sends_hello_and_no_request_before_the_welcome() {
    let mut node = ScriptedNode::start().await;
    let stream = connect_to(&[&node]);
    let wallet = LeaseRequester::of(&stream);
    wallet.ask([1]);
    let mut server = with_timeout(node.streams.recv()).await.unwrap();
    let StreamRequest::Hello(hello) = server.receive().await else { panic!("no greeting") };
    assert_eq!((hello.edge, hello.feature_level, &*hello.name), (stream.edge(), FEATURE_LEVEL, "edge-1"));
    assert!(server.is_quiet().await);
    assert_eq!(stream.peer(), None);
    server.send(welcome(1, 8)).await;
    assert_eq!(server.receive_asks().await.asks[0].id, RequestId { session: 77, seq: 1 });
    let peer = stream.peer().unwrap();
    assert_eq!((peer.node, &*peer.name, &*peer.region), (NodeId(4), "n1", "eu"));
}

#[tokio::test]
async fn a_slow_answer_delays_no_other() {
    let Fixture { mut server, stream, mut wallet, .. } = open(8).await;
    wallet.ask([1, 2, 3]);
    let asks = server.receive_asks().await.asks;
    assert_eq!(asks.len(), 3, "one message carries all");
    server.grant(asks[2].tag, 30).await;
    assert_eq!(wallet.granted().await, (3, 30));
    server.grant(asks[0].tag, 10).await;
    assert_eq!(wallet.granted().await, (1, 10));
    assert!(stream.round_trip() > Nanos::ZERO);
    assert_eq!(stream.waiting(), 1);
}

#[tokio::test]
async fn a_request_is_resent_under_its_id_after_a_reconnect_and_answered_once() {
    let Fixture { mut node, mut server, hello: first, stream, mut wallet } = open(8).await;
    wallet.ask([1]);
    let before = server.receive_asks().await.asks;
    drop(server);
    let (mut server, second) = node.accept_with_in_flight_max(8).await;
    assert_eq!(first.edge, second.edge);
    let again = server.receive_asks().await.asks;
    assert_eq!((again[0].id, &again[0].what), (before[0].id, &before[0].what));
    server.grant(again[0].tag, 5).await;
    server.grant(again[0].tag, 5).await;
    assert_eq!(wallet.granted().await, (1, 5));
    wallet.ask([2]);
    let tag = server.receive_asks().await.asks[0].tag;
    server.grant(tag, 6).await;
    assert_eq!(wallet.granted().await, (2, 6));
    assert_eq!((stream.counts().connections, stream.counts().answers), (2, 2));
}

#[tokio::test]
async fn overload_after_a_lost_connection_leaves_the_outcome_unknown() {
    let Fixture { mut node, mut server, mut wallet, .. } = open(1).await;
    wallet.ask([1, 2]);
    server.receive_asks().await;
    drop(server);
    let (mut server, _) = node.accept_with_in_flight_max(8).await;
    for ask in server.receive_asks().await.asks {
        server.answer(ask.tag, Outcome::Unanswered(UndecidedReason::Overloaded)).await;
    }
    assert_eq!(wallet.next().await, (1, Err(LeaseError::Unreachable)), "the first node may have granted it");
    assert_eq!(wallet.next().await, (2, Err(LeaseError::Overloaded)));
}

#[tokio::test]
async fn a_node_that_reaches_no_owner_is_left_only_after_its_whole_message_is_read() {
    let Fixture { mut node, mut server, mut wallet, .. } = open(8).await;
    wallet.ask([1, 2, 3]);
    let asks = server.receive_asks().await.asks;
    tokio::time::sleep(super::reachability::TIMEOUT).await;
    let unreachable = || Outcome::Unanswered(UndecidedReason::Unreachable);
    let outcomes = [unreachable(), Outcome::Leased { leased: leased(5), slot_parts: 1 }, unreachable()];
    let answers = asks.iter().zip(outcomes).map(|(ask, outcome)| Answer { tag: ask.tag, outcome });
    server.send(StreamResponse::Answers(answers.collect())).await;
    let (mut server, _) = node.accept_with_in_flight_max(8).await;
    let resent: Vec<_> = server.receive_asks().await.asks.iter().map(|ask| ask.id.seq).collect();
    assert_eq!(resent, [1, 3]);
    assert_eq!(wallet.granted().await, (2, 5));
}

#[tokio::test]
async fn the_stream_respects_the_nodes_in_flight_limit() {
    let Fixture { mut server, wallet, .. } = open(2).await;
    wallet.ask(0..5);
    let first = server.receive_asks().await.asks;
    assert_eq!(first.len(), 2);
    assert!(server.is_quiet().await);
    server.grant(first[0].tag, 1).await;
    assert_eq!(server.receive_asks().await.asks.len(), 1);
}

#[tokio::test]
async fn an_unanswered_request_fails_at_its_deadline() {
    let mut node = ScriptedNode::start().await;
    let stream = connect_to(&[&node]);
    let mut wallet = LeaseRequester::of(&stream);
    wallet.ask_until([1], Instant::now() + Duration::from_millis(50));
    assert_eq!(wallet.next().await, (1, Err(LeaseError::Unreachable)));
    let deadline = Instant::now() + Duration::from_millis(50);
    assert_eq!(with_timeout(stream.propose(reset(1), deadline)).await, Err(ProposeError::Unreachable));
    let (mut server, _) = node.accept_with_in_flight_max(2).await;
    assert!(server.is_quiet().await, "nobody waits for it any more");
    assert_eq!(stream.counts().expired, 2);
}

#[tokio::test]
async fn exact_commands_and_their_replies_pass_unchanged() {
    let Fixture { mut server, stream, .. } = open(8).await;
    let asking = {
        let stream = stream.clone();
        tokio::spawn(async move { stream.propose(reset(2), Instant::now() + TIMEOUT).await })
    };
    let asked = server.receive_asks().await.asks.remove(0);
    assert_eq!(asked.what, RequestKind::Reset(vec![Key::MIN; 2]));
    assert!(asked.budget.is_some_and(|budget| budget <= Nanos::from_secs(10)));
    server.answer(asked.tag, Outcome::Reset(2)).await;
    assert_eq!(with_timeout(asking).await.unwrap(), Ok(Reply::Reset(2)));
    let malformed = with_timeout(stream.propose(reset(0), Instant::now() + TIMEOUT)).await;
    assert_eq!(malformed, Ok(Reply::Refused(Refusal::Malformed)), "no node is bothered with it");
}

#[tokio::test]
async fn a_failed_lease_request_reports_its_reason() {
    let Fixture { mut server, mut wallet, .. } = open(8).await;
    wallet.ask([1, 2, 3]);
    let asks = server.receive_asks().await.asks;
    server.answer(asks[0].tag, Outcome::Unanswered(UndecidedReason::Overloaded)).await;
    assert_eq!(wallet.next().await, (1, Err(LeaseError::Overloaded)));
    server.answer(asks[1].tag, Outcome::Unanswered(UndecidedReason::Unreachable)).await;
    assert_eq!(wallet.next().await, (2, Err(LeaseError::Unreachable)));
    server.answer(asks[2].tag, Outcome::Refused(Refusal::KeysFull(TenantId(1)))).await;
    assert_eq!(wallet.next().await, (3, Err(LeaseError::Refused(Refusal::KeysFull(TenantId(1))))));
}

#[tokio::test]
async fn an_invalid_message_ends_the_connection_and_requests_are_resent() {
    let Fixture { mut node, mut server, mut wallet, .. } = open(8).await;
    wallet.ask([1]);
    let tag = server.receive_asks().await.asks[0].tag;
    let granted = proto::Granted { granted: 5, ..proto::Granted::default() };
    let answer = proto::LeaseAnswer { tag, answer: Some(proto::lease_answer::Answer::Granted(granted)) };
    let message = Some(proto::lease_response::Message::Answers(proto::Answers { answers: vec![answer] }));
    server.responses.send(Ok(proto::LeaseResponse { message })).await.unwrap();
    let (mut server, _) = node.accept_with_in_flight_max(8).await;
    let tag = server.receive_asks().await.asks[0].tag;
    server.grant(tag, 5).await;
    assert_eq!(wallet.granted().await, (1, 5));
}

#[tokio::test]
async fn a_node_of_a_level_that_was_not_offered_is_left() {
    let mut newer = ScriptedNode::start().await;
    let stream = connect_to(&[&newer]);
    let mut server = with_timeout(newer.streams.recv()).await.unwrap();
    server.receive().await;
    server.send(welcome(FEATURE_LEVEL + 1, 8)).await;
    assert!(with_timeout(server.requests.message()).await.is_ok_and(|received| received.is_none()));
    drop(stream);
    let Fixture { server, stream, .. } = open(8).await;
    // A message from a later version is ignored.
    server.send(StreamResponse::Later).await;
    assert_eq!(stream.away(), None);
}

#[tokio::test]
async fn a_node_that_stops_is_left_at_once_and_its_answers_are_still_read() {
    let (mut first, mut second) = (ScriptedNode::start().await, ScriptedNode::start().await);
    let stream = connect_to(&[&first, &second]);
    let mut wallet = LeaseRequester::of(&stream);
    let (mut server, mut other) = tokio::select! {
        (server, _) = first.accept_with_in_flight_max(8) => (server, second),
        (server, _) = second.accept_with_in_flight_max(8) => (server, first),
    };
    wallet.ask([0, 1]);
    let asks = server.receive_asks().await.asks;
    let tag = asks[1].tag;
    server.send(StreamResponse::GoAway).await;
    // This answer shows that the holder has read `GoAway`.
    server.grant(asks[0].tag, 1).await;
    assert_eq!(wallet.granted().await, (0, 1));
    wallet.ask([2]);
    let (mut next, _) = other.accept_with_in_flight_max(8).await;
    assert_eq!(next.receive_asks().await.asks.iter().map(|ask| ask.id.seq).collect::<Vec<_>>(), [2]);
    server.grant(tag, 5).await;
    assert_eq!(wallet.granted().await, (1, 5));
    with_timeout(server.responses.closed()).await;
}

#[tokio::test]
async fn valid_rules_are_activated_and_invalid_ones_are_not() {
    let Fixture { server, stream, .. } = open(8).await;
    let mut rules = stream.rules();
    let set = |version, text: &str| {
        StreamResponse::Rules(RuleSet {
            version: RulesVersion(version),
            since: Stamp(3),
            origin: [1; 16],
            domains: vec![DomainRules { secret: DomainSecret::new([1; 16]), text: text.to_owned() }],
            more: false,
            shards: 4,
            home_shards: vec![ShardId(1)],
        })
    };
    server.send(set(1, "{domain: d, limits: [{name: a, limit: 5/s}]}")).await;
    with_timeout(rules.changed()).await.unwrap();
    let known = rules.borrow_and_update().clone().unwrap();
    assert_eq!((known.book.version, known.book.domains.len()), (RulesVersion(1), 1));
    server.send(set(2, "{domain: d, limits: [{name: a, unknown_field: 5/s}]}")).await;
    // Sets are parsed concurrently, and an older one that finishes late is ignored, so wait for this one.
    eventually(|| stream.counts().rules_refused > 0).await;
    assert!(stream.rule_errors().iter().any(|error| error.to_string().contains("unknown_field")));
    server.send(set(3, "{domain: e, limits: [{name: a, limit: 5/s}]}")).await;
    with_timeout(rules.wait_for(|known| known.as_ref().is_some_and(|known| known.book.version.0 == 3)))
        .await
        .unwrap();
    assert_eq!((stream.counts().rules_refused, stream.rule_errors()), (1, Vec::new()));
}

#[tokio::test]
async fn the_upstream_is_unavailable_until_a_node_answers() {
    let gone = {
        let node = ScriptedNode::start().await;
        node.serving.abort();
        let _ = node.serving.await;
        node.address
    };
    let addresses = vec![gone];
    let config = StreamConfig { addresses, region: None, name: String::new(), credentials: None };
    let alone = NodeStream::open(config);
    eventually(|| alone.away().is_some()).await;
    assert!(alone.away().unwrap().why.starts_with("connecting: "), "{:?}", alone.away());
    let Fixture { server: _server, stream, .. } = open(8).await;
    eventually(|| stream.peer().is_some()).await;
    assert_eq!(stream.away(), None);
}

#[tokio::test]
async fn closing_finishes_pending_requests_and_rejects_new_ones() {
    let Fixture { mut server, stream, mut wallet, .. } = open(8).await;
    wallet.ask([1]);
    let tag = server.receive_asks().await.asks[0].tag;
    let closing = {
        let stream = stream.clone();
        tokio::spawn(async move { stream.close(TIMEOUT).await })
    };
    assert!(server.is_quiet().await);
    server.grant(tag, 5).await;
    assert_eq!(server.receive().await, StreamRequest::Bye);
    drop(server);
    assert!(with_timeout(closing).await.unwrap());
    assert_eq!(wallet.granted().await, (1, 5));
    wallet.ask([2]);
    assert_eq!(wallet.next().await, (2, Err(LeaseError::Overloaded)));
}

#[tokio::test]
async fn requests_fail_once_the_streams_runtime_has_stopped() {
    let mut node = ScriptedNode::start().await;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let stream = {
        let _entered = runtime.enter();
        connect_to(&[&node])
    };
    let (mut server, _) = node.accept_with_in_flight_max(8).await;
    let sent = stream.propose(reset(1), Instant::now() + TIMEOUT * 2);
    let stop = async {
        server.receive_asks().await;
        runtime.shutdown_background();
    };
    assert_eq!(with_timeout(async { tokio::join!(sent, stop) }).await.0, Err(ProposeError::Unreachable));
    let later = with_timeout(stream.propose(reset(1), Instant::now() + TIMEOUT * 2)).await;
    assert_eq!((later, stream.away()), (Err(ProposeError::Overloaded(CLOSED)), None));
}

#[tokio::test]
async fn a_node_is_reached_over_a_unix_socket() {
    let folder = std::env::temp_dir().join(format!("leasehold-{}", rand::random::<u64>()));
    std::fs::create_dir(&folder).unwrap();
    let Fixture { mut server, mut wallet, .. } =
        open_at(ScriptedNode::at(&folder.join("node.sock")), 8).await;
    wallet.ask([1]);
    let tag = server.receive_asks().await.asks[0].tag;
    server.grant(tag, 5).await;
    assert_eq!(wallet.granted().await, (1, 5));
    std::fs::remove_dir_all(folder).unwrap();
}

#[tokio::test]
async fn an_edge_keeps_to_the_nodes_of_its_region_and_comes_back_when_one_does() {
    let folder = std::env::temp_dir().join(format!("leasehold-{}", rand::random::<u64>()));
    std::fs::create_dir(&folder).unwrap();
    let socket = folder.join("near.sock");
    let (near, far) = (ScriptedNode::at(&socket), ScriptedNode::start().await);
    let edges: Vec<_> = (0..8).map(|_| connect_from_region(Some("eu"), &[&near, &far])).collect();
    let (near, _far) = (near.handshake_only("eu"), far.handshake_only("us"));
    let all_in = |region| {
        let edges = &edges;
        eventually(move || edges.iter().all(|edge| edge.peer().is_some_and(|peer| peer.region == region)))
    };
    all_in("eu").await;
    let served: Vec<_> = edges.iter().map(|edge| edge.counts().connections).collect();
    assert_eq!(served, [1; 8], "the far node, tried first by some, served none");
    near.kill().await;
    std::fs::remove_file(&socket).unwrap();
    all_in("us").await;
    let _near = ScriptedNode::at(&socket).handshake_only("eu");
    all_in("eu").await;
    std::fs::remove_dir_all(folder).unwrap();
}
