//! Retries under a request id, late in a retry window that is longer than the default.

use leasehold_client::stream::Address;
use leasehold_client::{Client, Config as ClientConfig};
use leasehold_decide::Decider;
use leasehold_limit::check::{Answer, Attribute, Descriptor, Request, Verdict};

use super::*;
use crate::RuleSource;

const WINDOW: Duration = Duration::from_secs(3_600);
/// Beyond the default window.
const LATE: Duration = Duration::from_secs(600);
const ONE_RULE: &str =
    "{domain: d, on_unavailable: best_effort, limits: [{name: a, per: [user], limit: 1/day}]}";
const TWO_RULES: &str =
    "{domain: d, limits: [{name: a, per: [user], limit: 1/day}, {name: b, limit: 9/day}]}";

async fn start_node() -> Node {
    start_node_with_room_for_ids(100).await
}

async fn start_node_with_room_for_ids(ids: u32) -> Node {
    let any = Some(SocketAddr::from(([127, 0, 0, 1], 0)));
    let mut config = Config::dev(DevOptions { rules: None, clients: any, admin: any });
    config.counters.retry_window_seconds = WINDOW.as_secs();
    config.counters.request_ids_per_domain_max = ids;
    let options = StartOptions { rule_source: RuleSource::Pushed, ..StartOptions::default() };
    let node = Node::start_with(config, options).await.expect("it starts");
    assert!(node.not_ready().is_some_and(|reason| reason.contains("control plane")));
    set_rules(&node, ONE_RULE).await;
    assert_eq!(node.not_ready(), None);
    node
}

async fn set_rules(node: &Node, text: &str) {
    node.replace_rules(vec![("d.yaml".to_owned(), text.to_owned())]).await.expect("valid rules");
}

async fn connect(node: &Node) -> Client {
    let address = Address::Tcp(node.client_addr().to_string());
    Client::connect(ClientConfig::new("test", [address])).await.expect("it connects")
}

/// Moves the timers of this process, but not the clock of the shard.
async fn skip(time: Duration) {
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
}

/// The verdict, and whether a failure mode gave it.
async fn check_with_id(client: &Client) -> (Verdict, bool) {
    let attributes = vec![Attribute { name: "user", value: b"ann" }];
    let descriptors = vec![Descriptor { attributes, cost: 1, limit_override: None }];
    let request = Request { domain: "d", descriptors, request_id: Some(client.request_id("d", "x")) };
    let answer = Decider::check(client, &request, None).await.expect("decided");
    (answer.verdict, answer.degraded)
}

/// Waits until the owner answers a peek under this many rules.
async fn await_owner(client: &Client, rules: usize) {
    let peek = async || client.check("d", &[("user", "bob")], 0).await.expect("decided");
    let is_current = |answer: Answer| !answer.degraded && answer.matched().count() == rules;
    let answered = async {
        while !is_current(peek().await) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(30), answered).await.expect("the owner answers");
}

#[tokio::test]
async fn a_node_answers_a_retry_under_replaced_rules_for_its_whole_retry_window() {
    let node = start_node().await;
    let body = r#"{"domain":"d","attributes":{"user":"ann"},"request_id":"x"}"#;
    let check = async || http_request(node.client_addr(), "POST", "/v1/check", body).await.0;
    assert_eq!(check().await, 200);
    set_rules(&node, TWO_RULES).await;

    skip(LATE).await;
    assert_eq!(check().await, 200);
    // The shard still has the id, so this shows that the replaced rules are gone.
    skip(WINDOW - LATE).await;
    assert_eq!(check().await, 422);
}

#[tokio::test]
async fn a_client_answers_a_retry_under_replaced_rules_for_its_nodes_retry_window() {
    let node = start_node().await;
    let client = connect(&node).await;
    assert_eq!(check_with_id(&client).await, (Verdict::Allowed, false));
    set_rules(&node, TWO_RULES).await;
    await_owner(&client, 2).await;

    skip(LATE).await;
    await_owner(&client, 2).await;

    assert_eq!(check_with_id(&client).await, (Verdict::Allowed, false));
}

#[tokio::test]
async fn in_an_outage_a_client_charges_a_request_id_once_in_its_nodes_retry_window() {
    let node = start_node().await;
    let client = connect(&node).await;
    assert!(node.drain().await);
    assert_eq!(check_with_id(&client).await, (Verdict::Allowed, true));

    skip(LATE).await;
    assert_eq!(check_with_id(&client).await, (Verdict::Allowed, true));
    skip(WINDOW - LATE).await;
    assert_eq!(check_with_id(&client).await, (Verdict::OverLimit, true));
}

#[tokio::test]
async fn a_client_without_ids_is_served_while_those_of_callers_fill_the_node() {
    let node = start_node_with_room_for_ids(1).await;
    let client = connect(&node).await;
    assert_eq!(check_with_id(&client).await, (Verdict::Allowed, false));
    for verdict in [Verdict::Allowed, Verdict::OverLimit] {
        let answer = client.check("d", &[("user", "bob")], 1).await.expect("decided");
        assert_eq!((answer.verdict, answer.degraded), (verdict, false));
    }
}
