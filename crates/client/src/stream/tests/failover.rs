//! Leaving a primary node that is silent, not ready or stopping.

use leasehold_limit::late::WhenLate;
use leasehold_limit::{Decision, TokenRequest};
use leasehold_shard::{Acquired, Demand, RefundItem};

use super::*;

async fn connect() -> Fixture {
    let mut node = ScriptedNode::start().await;
    let stream = connect_to(&[&node]);
    let (server, hello) = accept_as(&mut node, NodeId(1)).await;
    Fixture { node, server, hello, wallet: LeaseRequester::of(&stream), stream }
}

/// Lets one request expire in flight, and keeps another open. Returns the tag of that one.
async fn expire_one(Fixture { server, wallet, .. }: &mut Fixture) -> u64 {
    wallet.ask([1]);
    let open = server.receive_asks().await.asks[0].tag;
    wallet.ask_until([2], Instant::now() + Duration::from_millis(250));
    server.receive_asks().await;
    open
}

/// Welcomes the next stream as one of the nodes behind a load balancer.
async fn accept_as(node: &mut ScriptedNode, id: NodeId) -> (ServerStream, Hello) {
    let mut server = with_timeout(node.streams.recv()).await.unwrap();
    let StreamRequest::Hello(hello) = server.receive().await else { panic!("no Hello") };
    let StreamResponse::Welcome(welcome) = welcome(FEATURE_LEVEL, 8) else { unreachable!() };
    server.send(StreamResponse::Welcome(Welcome { node: id, ..welcome })).await;
    (server, hello)
}

#[tokio::test]
async fn a_node_that_is_silent_past_a_deadline_is_replaced_before_its_connection_ends() {
    let mut fixture = connect().await;
    let open = expire_one(&mut fixture).await;

    // The first attempt reaches the silent node again.
    let _unanswered = with_timeout(fixture.node.streams.recv()).await;
    assert!(fixture.stream.peer().is_some());
    let mut other = accept_as(&mut fixture.node, NodeId(2)).await.0;

    assert_eq!(other.receive_asks().await.asks.iter().map(|ask| ask.tag).collect::<Vec<_>>(), [open]);
}

#[tokio::test]
async fn a_node_that_answers_during_the_search_is_kept() {
    let mut fixture = connect().await;
    let open = expire_one(&mut fixture).await;
    eventually(|| !fixture.node.streams.is_empty()).await;

    fixture.server.grant(open, 1).await;
    eventually(|| fixture.stream.waiting() == 0).await;
    let other = accept_as(&mut fixture.node, NodeId(2)).await.0;
    with_timeout(other.responses.closed()).await;

    assert_eq!(fixture.stream.counts().connections, 1);
}

/// Lets a check expire in flight, and returns its tag.
async fn abandon_check(fixture: &mut Fixture, when_late: WhenLate, id: Option<RequestId>) -> u64 {
    let Fixture { server, stream, .. } = fixture;
    eventually(|| stream.peer().is_some()).await;
    let UpstreamRequest { spec, terms, .. } = lease_request(stream, 0);
    let limits = vec![LimitSpec { limit: spec.limit.clone().with_when_late(when_late), ..*spec }];
    let demands = vec![Demand { key: Key::MIN, limit: 0, ask: TokenRequest::exactly(7), shadow: false }];
    let commands = vec![Command::Acquire(Acquire { id, demands, ..Acquire::default() })];
    let proposal = Proposal { batch: Batch { limits, commands, ..Batch::default() }, terms: vec![terms] };
    let reply = stream.propose(proposal, Instant::now() + Duration::from_millis(250)).await;
    assert_eq!(reply, Err(ProposeError::Unreachable));
    server.receive_asks().await.asks[0].tag
}

fn admission() -> Outcome {
    let decisions = vec![Decision { granted: 7, ..Decision::NOT_EVALUATED }];
    Outcome::Acquired(Acquired { admitted: true, at: Stamp(9), decisions })
}

fn rollback() -> RequestKind {
    RequestKind::Refund(vec![RefundItem { key: Key::MIN, cost: 7, charged_at: Stamp(9) }])
}

#[tokio::test]
async fn a_late_admission_is_rolled_back_unless_it_failed_open_or_may_be_retried() {
    let callers_id = Some(RequestId { session: 5, seq: 0 });
    for (when_late, id, rolls_back) in [
        (WhenLate::RollBack, None, true),
        (WhenLate::Charge, None, false),
        (WhenLate::RollBack, callers_id, false),
    ] {
        let mut fixture = connect().await;
        let tag = abandon_check(&mut fixture, when_late, id).await;
        fixture.server.answer(tag, admission()).await;
        if rolls_back {
            assert_eq!(fixture.server.receive_asks().await.asks[0].what, rollback());
        } else {
            assert!(fixture.server.is_quiet().await);
        }
    }
}

#[tokio::test]
async fn a_rollback_is_repeated_under_its_id_until_an_owner_has_it() {
    let mut fixture = connect().await;
    let tag = abandon_check(&mut fixture, WhenLate::RollBack, None).await;
    fixture.server.answer(tag, admission()).await;
    let first = fixture.server.receive_asks().await.asks.remove(0);
    for why in [UndecidedReason::Overloaded, UndecidedReason::Unreachable] {
        fixture.server.answer(first.tag, Outcome::Unanswered(why)).await;
        let again = fixture.server.receive_asks().await.asks.remove(0);
        assert_eq!((again.id, again.what), (first.id, rollback()));
    }
}

#[tokio::test]
async fn closing_waits_for_a_late_admission_and_its_rollback() {
    let mut fixture = connect().await;
    let tag = abandon_check(&mut fixture, WhenLate::RollBack, None).await;
    let stream = fixture.stream.clone();
    let closed = tokio::spawn(async move { stream.close(TIMEOUT).await });
    assert!(fixture.server.is_quiet().await);
    fixture.server.answer(tag, admission()).await;
    let ask = fixture.server.receive_asks().await.asks.remove(0);
    assert_eq!(ask.what, rollback());
    fixture.server.answer(ask.tag, Outcome::Refunded(vec![7])).await;
    assert_eq!(fixture.server.receive().await, StreamRequest::Bye);
    drop(fixture.server);
    assert!(closed.await.unwrap());
}

#[tokio::test]
async fn closing_soon_gives_up_on_a_silent_node() {
    let mut fixture = connect().await;
    abandon_check(&mut fixture, WhenLate::RollBack, None).await;
    let stream = fixture.stream.clone();
    tokio::spawn(async move { stream.close(TIMEOUT).await });
    // Otherwise the stream would time out without it.
    assert_eq!(fixture.server.receive().await, StreamRequest::Bye);
}

#[tokio::test]
async fn a_node_that_is_not_ready_serves_until_another_is_found_and_its_slow_requests_follow() {
    let Fixture { mut node, mut server, mut wallet, stream: _stream, .. } = connect().await;
    server.send(welcome(FEATURE_LEVEL, 8)).await;
    let mut probe = with_timeout(node.streams.recv()).await.unwrap();
    assert!(matches!(probe.receive().await, StreamRequest::DirectHello(_)));
    wallet.ask([1]);
    let slow = server.receive_asks().await.asks[0].tag;

    probe.send(welcome(FEATURE_LEVEL, 8)).await;
    let mut other = accept_as(&mut node, NodeId(2)).await.0;

    assert_eq!(other.receive_asks().await.asks[0].tag, slow);
    other.grant(slow, 5).await;
    assert_eq!(wallet.granted().await, (1, 5));
}

#[tokio::test]
async fn a_load_balancer_whose_node_stops_is_tried_again_before_another_region() {
    let (mut balancer, far) = (ScriptedNode::start().await, ScriptedNode::start().await);
    let stream = connect_from_region(Some("eu"), &[&balancer, &far]);
    let _far = far.handshake_only("us");
    let stopping = accept_as(&mut balancer, NodeId(1)).await.0;

    stopping.send(StreamResponse::GoAway).await;
    let _next = accept_as(&mut balancer, NodeId(2)).await;

    eventually(|| stream.peer().is_some_and(|peer| peer.node == NodeId(2))).await;
    assert_eq!(stream.counts().connections, 2);
}

#[tokio::test]
async fn a_remote_node_that_answers_before_the_local_one_fails_is_connected_to_once() {
    let (near, far) = (ScriptedNode::start().await, ScriptedNode::start().await);
    // Each picks its first address at random.
    let streams: Vec<_> = (0..16).map(|_| connect_from_region(Some("eu"), &[&near, &far])).collect();
    let far = far.handshake_only("us");
    drop(near.streams);

    eventually(|| streams.iter().all(|stream| stream.peer().is_some())).await;

    assert_eq!(far.handshakes.load(Ordering::Relaxed), 16);
}

#[tokio::test]
async fn attempts_that_reach_the_stopping_node_again_are_no_outage() {
    let Fixture { mut node, server, stream, .. } = connect().await;
    server.send(StreamResponse::GoAway).await;
    for _ in 0..3 {
        drop(with_timeout(node.streams.recv()).await);
    }
    let _unanswered = with_timeout(node.streams.recv()).await;
    assert_eq!(stream.away(), None);
}

#[tokio::test]
async fn the_regions_of_all_addresses_are_known_before_a_node_stops() {
    let (mut near, far) = (ScriptedNode::start().await, ScriptedNode::start().await);
    // Each picks its first address at random.
    let streams: Vec<_> = (0..16).map(|_| connect_from_region(Some("eu"), &[&near, &far])).collect();
    let (far, mut servers) = (far.handshake_only("us"), Vec::new());
    for _ in &streams {
        servers.push(accept_as(&mut near, NodeId(1)).await.0);
    }
    eventually(|| far.handshakes.load(Ordering::Relaxed) == 16).await;
}
