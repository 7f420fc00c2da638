//! Unused tokens get back to their counter when the route between a sidecar and the owner changes.

use leasehold_client::Upstream as _;
use leasehold_client::stream::{Address, NodeStream, StreamConfig};
use leasehold_lease::recall::Notice;
use leasehold_lease::{LeaseReply, Usage};

use super::cluster::{ThreeNodes, wait_until_nothing_missing};
use super::edges::{Counter, counter, lease, remaining, with_timeout};

const RULES: &str = "{domain: d, limits: [{name: a, per: [user], limit: 3000/8760h, on_unavailable: deny}]}";

/// Each node is in a region of its own name, and so brokers what the others lead.
async fn three_regions() -> ThreeNodes {
    ThreeNodes::start_with(RULES, |index, cluster| ["a", "b", "c"][index].clone_into(&mut cluster.region))
        .await
}

/// A sidecar of `region` that is connected to node `a`.
fn sidecar(three: &ThreeNodes, region: &str) -> NodeStream {
    let addresses = vec![Address::Tcp(three.nodes[0].as_ref().expect("it runs").client_addr().to_string())];
    let region = Some(region.to_owned());
    NodeStream::open(StreamConfig { addresses, region, name: "test".into(), credentials: None })
}

fn has_sub_leases(three: &ThreeNodes) -> bool {
    three.nodes[0].as_ref().and_then(|node| node.leases.as_ref()).expect("it has leases").sub_leases().0 > 0
}

fn unused(leased: &LeaseReply) -> Vec<Usage> {
    vec![Usage { lease: leased.lease.expect("a lease"), spent_total: 0, returned_total: leased.granted }]
}

async fn wait_until_full(stream: &NodeStream, counter: &Counter) {
    wait_until_nothing_missing(async || {
        let left = remaining(stream, counter).await;
        (left != 3_000).then(|| format!("{left} tokens are left"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_return_beside_a_request_for_tokens_reaches_the_former_grantor() {
    let three = three_regions().await;
    let stream = sidecar(&three, "a");
    let counter = counter(&stream, "u").await;
    let mut usage = Vec::new();
    for (seq, leader) in (1..).zip(["a", "b", "a"]) {
        three.move_leader(stream.shard(counter.key), leader).await;
        usage = unused(&lease(&stream, &counter, seq, 0, 20, usage).await);
        assert_eq!(has_sub_leases(&three), leader == "b");
    }
    lease(&stream, &counter, 4, 0, 0, usage).await;
    wait_until_full(&stream, &counter).await;
    three.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecar_of_another_region_gets_leases_that_it_can_return_at_home() {
    let three = three_regions().await;
    let stream = sidecar(&three, "c");
    let counter = counter(&stream, "u").await;
    three.move_leader(stream.shard(counter.key), "b").await;
    assert!(lease(&stream, &counter, 1, 0, 20, Vec::new()).await.granted > 0);
    assert!(!has_sub_leases(&three));
    three.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drained_broker_recalls_its_sub_leases_and_grants_no_more() {
    let three = three_regions().await;
    let stream = sidecar(&three, "a");
    let (counter, mut notices) =
        (counter(&stream, "u").await, stream.notices().expect("a stream has notices"));
    three.move_leader(stream.shard(counter.key), "b").await;
    let usage = unused(&lease(&stream, &counter, 1, 0, 20, Vec::new()).await);

    let (status, answer) =
        three.admin_request(0, "POST", "/v1/members/a", r#"{"standing":"draining"}"#).await;

    assert_eq!(status, 200, "{answer}");
    let recall = Notice::Recall { key: counter.key, holder: stream.edge() };
    assert_eq!(with_timeout(notices.recv()).await, Ok(recall));
    assert!(lease(&stream, &counter, 2, 0, 20, usage).await.granted > 0);
    assert!(!has_sub_leases(&three));
    three.stop().await;
}
