//! A primary node that stays connected and stops answering.

use super::*;

/// Lets one request expire in flight, and keeps another open. Returns the tag of that one.
async fn expire_one(Fixture { server, wallet, .. }: &mut Fixture) -> u64 {
    wallet.ask([1]);
    let open = server.receive_asks().await.asks[0].tag;
    wallet.ask_until([2], Instant::now() + Duration::from_millis(250));
    server.receive_asks().await;
    open
}

/// Welcomes the next stream as another node behind the same address.
async fn accept_as_other_node(node: &mut ScriptedNode) -> ServerStream {
    let mut server = with_timeout(node.streams.recv()).await.unwrap();
    server.receive().await;
    let StreamResponse::Welcome(welcome) = welcome(1, 8) else { unreachable!() };
    server.send(StreamResponse::Welcome(Welcome { node: NodeId(9), ..welcome })).await;
    server
}

#[tokio::test]
async fn a_node_that_is_silent_past_a_deadline_is_replaced_before_its_connection_ends() {
    let mut fixture = open(8).await;
    let open = expire_one(&mut fixture).await;

    // The first attempt reaches the silent node again.
    let _unanswered = with_timeout(fixture.node.streams.recv()).await;
    assert!(fixture.stream.peer().is_some());
    let mut other = accept_as_other_node(&mut fixture.node).await;

    assert_eq!(other.receive_asks().await.asks.iter().map(|ask| ask.tag).collect::<Vec<_>>(), [open]);
}

#[tokio::test]
async fn a_node_that_answers_during_the_search_is_kept() {
    let mut fixture = open(8).await;
    let open = expire_one(&mut fixture).await;
    eventually(|| !fixture.node.streams.is_empty()).await;

    fixture.server.grant(open, 1).await;
    eventually(|| fixture.stream.waiting() == 0).await;
    let other = accept_as_other_node(&mut fixture.node).await;
    with_timeout(other.responses.closed()).await;

    assert_eq!(fixture.stream.counts().connections, 1);
}
