//! Callers within their limits are admitted, and denied ones get a correct retry time, through a cluster's nodes and
//! sidecars.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_tests::cluster::Plan;
use leasehold_tests::load::Outcome;
use leasehold_tests::machine::{Permit, speed_goal};
use leasehold_tests::{Deadline, Http, Load, Reply, TestCluster, TestEdge, Timeline};
use leasehold_wire::proto::envoy::service::ratelimit::v3::rate_limit_response::Code;
use leasehold_wire::proto::envoy::service::ratelimit::v3::rate_limit_service_client::RateLimitServiceClient;
use serde_json::json;

use crate::clients::{Client, Protocol, channel, check, rls_request};

const RULES: &str = "
domain: shop
on_unavailable: deny
limits:
  - { name: login, per: [login], limit: 5/15min, algorithm: sliding_log }
  - { name: burst, per: [burst], limit: 100/hour }
  - { name: year, per: [year], limit: 100/year, algorithm: fixed_window }
  - { name: client, per: [client], limit: 10/hour }
  - { name: write, when: { header_match: write }, limit: blocked }
  - { name: shared, when: { user: '*' }, limit: 100/second, burst: 2 }
  - { name: own, per: [user], limit: 1/hour }
";

/// Far less than the minute for which a sidecar may cache a denial.
const RESET_WITHIN: Duration = Duration::from_secs(20);

async fn start() -> TestCluster {
    TestCluster::start(Plan { shards: None, ..Plan::of_three(RULES) }).await
}

async fn post(server: SocketAddr, attribute: &str, value: &str) -> Reply {
    Http::new(server).post("/v1/check", &check("shop", &[(attribute, value)])).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_gets_its_whole_limit_over_any_nodes_and_sidecars() {
    let cluster = start().await;
    let nodes = cluster.all_clients();
    let launch = |n: usize| TestEdge::launch(&[nodes[n % 3]], "wallet: { patience_ms: 9000 }");
    let mut edges: Vec<_> = (0..8).map(launch).collect();
    edges.iter_mut().for_each(TestEdge::wait_until_ready);
    let sidecars: Vec<_> = edges.iter().map(|edge| edge.clients).collect();

    logins_move_between_sidecars_and_are_reset(nodes[0], sidecars[0], sidecars[1]).await;
    for count in [4, 8] {
        let value = count.to_string();
        let burst = join_all((0..100).map(|n| post(sidecars[n % count], "burst", &value))).await;
        let refused = burst.iter().filter(|reply| reply.status != 200).count();
        assert!(refused <= 1, "{refused} of 100 were refused over {count} sidecars");
    }
    for n in 0..=100 {
        assert_eq!(post(nodes[n % 3], "year", "a").await.status, if n < 100 { 200 } else { 429 }, "{n}");
        tokio::time::sleep(Duration::from_millis(3)).await;
    }
    for server in [nodes[0], sidecars[0]] {
        check_overlapping_descriptors(server).await;
    }
}

async fn logins_move_between_sidecars_and_are_reset(node: SocketAddr, a: SocketAddr, b: SocketAddr) {
    let clock = Timeline::start();
    for sidecar in [a, a, a, b, b] {
        assert_eq!(post(sidecar, "login", "ann").await.status, 200);
    }
    for sidecar in [a, a, a, b, b, b] {
        let refused = post(sidecar, "login", "ann").await;
        let seconds: u64 = refused.header("retry-after").and_then(|text| text.parse().ok()).unwrap_or(0);
        assert!((899 - clock.elapsed().as_secs()..=900).contains(&seconds), "{}", refused.text());
    }
    let reset = json!({ "domain": "shop", "attributes": { "login": "ann" } });
    assert_eq!(Http::new(node).post("/v1/reset", &reset).await.status, 200);
    let deadline = Deadline::after(RESET_WITHIN);
    for sidecar in [a, b] {
        while post(sidecar, "login", "ann").await.status != 200 {
            assert!(!deadline.passed(), "a sidecar still refuses after the reset");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
    let took = deadline.elapsed();
    speed_goal(took < Duration::from_secs(1), &format!("admitted everywhere {took:?} after a reset"));
}

async fn check_overlapping_descriptors(server: SocketAddr) {
    let client = server.to_string();
    let mut request = rls_request("shop", &[("client", &client), ("service", "s")]);
    request.descriptors.extend(rls_request("shop", &[("client", &client)]).descriptors);
    let mut envoy = RateLimitServiceClient::new(channel(server).await);
    for n in 0..=10 {
        let code =
            envoy.should_rate_limit(request.clone()).await.expect("an answer").get_ref().overall_code();
        assert_eq!(code, if n < 10 { Code::Ok } else { Code::OverLimit }, "{n}");
    }
    let repeated = [("header_match", "api"), ("header_match", "write")];
    assert!(!Client::connect(Protocol::Rls, server).await.admits("shop", &repeated).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_with_ids_beyond_their_own_limit_cost_the_others_at_most_one_percent_of_a_shared_bucket() {
    let _permit = Permit::busy();
    let cluster = start().await;
    let (nodes, clock) = (cluster.all_clients(), Timeline::start());
    let users = |kind: &str, count| (0..count).map(|n| format!("{kind}-{n}")).collect::<Vec<_>>();
    // One request at a time and slower than `shared` refills, so an exact limiter admits each user once.
    let paced = |values: Vec<String>| Load {
        checks_max: values.len() as u64,
        values,
        workers: 1,
        pause: Duration::from_millis(11),
        ..Load::of("shop", "user", "")
    };
    let admitted =
        async |values| paced(values).start(nodes.clone(), clock).finish().await.count(Outcome::Admitted);
    // Enough users that their shards sort both before and after the shared bucket's.
    assert_eq!(admitted(users("greedy", 16)).await, 16);
    let flood = Load {
        values: users("greedy", 16),
        workers: 8,
        pause: Duration::ZERO,
        ..Load::of("shop", "user", "")
    };
    let flood = flood.start(nodes.clone(), clock);
    let others = admitted(users("other", 200)).await;
    let flood = flood.stop().await;
    eprintln!("{others} of 200 admitted beside {flood}");
    assert!(flood.checks.len() > 400, "the flood was too small to drain the bucket: {flood}");
    assert_eq!(flood.count(Outcome::Admitted), 0, "{flood}");
    assert!(others >= 198, "{others} of 200");
}
