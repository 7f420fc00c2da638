//! The Rust client at shutdown, with a real connection.

use std::time::Duration;

use leasehold_client::{CheckError, Client, Config, Decider, Readiness, SlotGuard};
use leasehold_tests::TestNode;

const RULES: &str = "
domain: api
limits:
  - { name: slots, per: [user], concurrency: 1, reservation_ttl: 10m }
  - { name: daily, per: [ip], limit: 3/day }
";

async fn connect(node: &TestNode) -> Client {
    let mut config =
        Config::new("closing", [format!("http://{}", node.clients).parse().expect("an address")]);
    config.authority.patience = Duration::MAX;
    Client::connect(config).await.expect("the node sends its rules")
}

#[tokio::test]
async fn closing_waits_for_the_slots_that_are_being_released() {
    let (node, user) = (TestNode::start(RULES), [("user", "a")]);
    let client = connect(&node).await;
    let reservation = client.reserve("api", &user, 1).await.unwrap().reservation.unwrap();
    drop(SlotGuard::new(client.clone(), reservation));
    assert!(client.close(Duration::MAX).await);
    assert_eq!(connect(&node).await.usage("api", &user).await.unwrap()[0].used, 0);
}

#[tokio::test]
async fn a_closed_client_never_fails_open() {
    let node = TestNode::start(RULES);
    let client = connect(&node).await;
    let handle = client.handle("api", &[("ip", "10.0.0.1")]).unwrap();
    assert!(client.close(Duration::from_secs(30)).await);
    // A lost connection counts as an outage after a second.
    tokio::time::sleep(Duration::from_millis(1_200)).await;
    assert!(matches!(handle.is_allowed(1).await, Err(CheckError::Overloaded { .. })));
    assert_eq!(client.readiness(), Readiness::NotReady("the client was closed".to_owned()));
}
