//! A direct stream beside the primary one, and each way in which it ends.

use leasehold_limit::TokenRequest;
use leasehold_shard::Demand;
use leasehold_wire::lease::{BatchedRequest, DIRECT_LEVEL};
use tokio::task::JoinHandle;

use super::*;

const LEADER: NodeId = NodeId(9);
/// An arbitrary reply, which the scripted nodes give to every check.
const REPLY: Reply = Reply::Refused(Refusal::Malformed);

struct TwoStreams {
    stream: NodeStream,
    primary: ServerStream,
    direct: ServerStream,
    _nodes: [ScriptedNode; 2],
}

/// A sidecar whose primary node names the other one as the leader of the only shard.
async fn two_streams() -> TwoStreams {
    let (mut first, mut second) = (ScriptedNode::start().await, ScriptedNode::start().await);
    let stream = connect_to(&[&first, &second]);
    let (mut primary, other) = tokio::select! {
        server = first.streams.recv() => (server.unwrap(), &mut second),
        server = second.streams.recv() => (server.unwrap(), &mut first),
    };
    assert!(matches!(primary.receive().await, StreamRequest::Hello(_)));
    let (feature_level, in_flight_max) = (DIRECT_LEVEL, 1 << 10);
    primary.send(welcome(feature_level, in_flight_max)).await;
    primary.send(StreamResponse::ShardLeaders(vec![Some(LEADER)])).await;
    // Only a busy sidecar opens a direct stream, so send checks until it does.
    let mut direct = loop {
        let checks: Vec<_> = (0..100).map(|_| check(&stream)).collect();
        let mut answered = 0;
        while answered < checks.len() {
            for ask in primary.receive_asks().await.asks {
                answer(&primary, &ask).await;
                answered += 1;
            }
        }
        if let Ok(server) = other.streams.try_recv() {
            break server;
        }
    };
    assert!(
        matches!(direct.receive().await, StreamRequest::DirectHello(hello) if hello.edge == stream.edge())
    );
    let StreamResponse::Welcome(welcome) = welcome(DIRECT_LEVEL, 8) else { unreachable!() };
    direct.send(StreamResponse::Welcome(Welcome { node: LEADER, ..welcome })).await;
    eventually(|| stream.direct_streams() == 1 && stream.waiting() == 0).await;
    TwoStreams { stream, primary, direct, _nodes: [first, second] }
}

fn check(stream: &NodeStream) -> JoinHandle<Result<Reply, ProposeError>> {
    let (stream, UpstreamRequest { spec, terms, .. }) = (stream.clone(), lease_request(stream, 0));
    let demands = vec![Demand { key: Key::MIN, limit: 0, ask: TokenRequest::exactly(1), shadow: false }];
    let commands = vec![Command::Acquire(Acquire { demands, ..Acquire::default() })];
    let batch = Batch { limits: vec![(*spec).clone()], commands, ..Batch::default() };
    tokio::spawn(async move {
        stream.propose(Proposal { batch, terms: vec![terms] }, Instant::now() + TIMEOUT).await
    })
}

async fn next_ask(server: &mut ServerStream) -> BatchedRequest {
    server.receive_asks().await.asks.remove(0)
}

/// Sends [`REPLY`] under the serial number of the request, its `tag`.
async fn answer(server: &ServerStream, ask: &BatchedRequest) {
    server.answer(ask.tag, Outcome::Refused(Refusal::Malformed)).await;
}

#[tokio::test]
async fn checks_go_to_the_leader_and_lease_requests_to_the_primary_node() {
    let TwoStreams { stream, mut primary, mut direct, _nodes } = two_streams().await;
    let checked = check(&stream);
    let asks = direct.receive_asks().await;
    assert_eq!(asks.settled, [Settled { session: asks.asks[0].id.session, below: asks.asks[0].id.seq }]);
    answer(&direct, &asks.asks[0]).await;
    assert_eq!(checked.await.unwrap(), Ok(REPLY));
    LeaseRequester::of(&stream).ask([1]);
    assert!(matches!(next_ask(&mut primary).await.what, RequestKind::Lease(_)));
}

#[tokio::test]
async fn a_check_moves_to_the_primary_stream_under_its_id_when_the_leader_is_lost_or_silent() {
    for is_lost in [true, false] {
        let TwoStreams { stream, mut primary, mut direct, _nodes } = two_streams().await;
        let checked = check(&stream);
        let first = next_ask(&mut direct).await;
        let _silent = (!is_lost).then_some(direct);
        let again = next_ask(&mut primary).await;
        assert_eq!((again.id, stream.direct_streams()), (first.id, 0));
        answer(&primary, &again).await;
        assert_eq!(checked.await.unwrap(), Ok(REPLY));
    }
}

#[tokio::test]
async fn a_leader_that_stops_is_left_without_a_failed_check() {
    let TwoStreams { stream, mut primary, direct, _nodes } = two_streams().await;
    direct.send(StreamResponse::GoAway).await;
    eventually(|| stream.direct_streams() == 0).await;
    let checked = check(&stream);
    let ask = next_ask(&mut primary).await;
    answer(&primary, &ask).await;
    assert_eq!((checked.await.unwrap(), stream.counts().connections), (Ok(REPLY), 1));
}

#[tokio::test]
async fn closing_waits_for_the_checks_on_a_direct_stream() {
    let TwoStreams { stream, mut primary, mut direct, _nodes } = two_streams().await;
    let checked = check(&stream);
    let ask = next_ask(&mut direct).await;
    let nodes = async {
        answer(&direct, &ask).await;
        assert_eq!(primary.receive().await, StreamRequest::Bye);
        drop(primary);
    };
    assert_eq!(tokio::join!(stream.close(TIMEOUT), nodes), (true, ()));
    assert_eq!(checked.await.unwrap(), Ok(REPLY));
}
