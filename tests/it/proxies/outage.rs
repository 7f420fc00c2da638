//! With two of three nodes dead, `deny` admits nothing and `best_effort` admits exactly the limit: at the surviving node,
//! at a sidecar, and at a sidecar that restarts during the outage.

use std::time::Duration;

use futures_util::future::join_all;
use leasehold_tests::machine::speed_goal;
use leasehold_tests::{Deadline, Http};

use super::backend::{KEY_BURST, LOGIN_BURST, Sidecar, cluster, slow_rules};
use super::client::{Client, Outcome, WAIT_MAX};
use super::proxy::{Config, KINDS, Kind, Proxy, Timeout};

/// Callers with long timeouts wait out an outage this short, which may be an election.
const BREAKER_OPENS_AFTER: Duration = Duration::from_millis(3500);

/// Envoy's 20 ms, less one tick of a coarse kernel clock.
const ENVOY_TIMEOUT_MIN: Duration = Duration::from_millis(16);

const AT_NODE: usize = 0;
const AT_SIDECAR: usize = 1;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_rules_fail_as_they_declare() {
    let mut cluster = cluster(Some(2), slow_rules).await;
    let mut sidecar = Sidecar::start(&cluster);
    let start = |kind| {
        let at = |address| Config::new(kind, address, Timeout::Long);
        let at_sidecar = if kind == Kind::Envoy { sidecar.envoy() } else { at(sidecar.clients) };
        Proxy::start(vec![at(cluster.clients(0)), at_sidecar])
    };
    let proxies: Vec<_> = join_all(KINDS.map(start)).await.into_iter().flatten().collect();
    for proxy in &proxies {
        let client = Client::new(proxy).via(AT_SIDECAR);
        assert_eq!(client.admitted_of(5, "/login").await, LOGIN_BURST, "{:?}: healthy", proxy.kind);
    }
    let cached = Deadline::after(WAIT_MAX).poll(|| sidecar.file("rules.cache").exists().then_some(()));
    cached.expect("the sidecar caches its rules");

    cluster.kill(1);
    cluster.kill(2);
    let (at_node, at_sidecar) = (cluster.http(0), Http::new(sidecar.clients));
    tokio::join!(notice_outage(&at_node), notice_outage(&at_sidecar));
    join_all(proxies.iter().map(|proxy| fails_as_declared(proxy, AT_NODE, "node"))).await;
    join_all(proxies.iter().map(|proxy| fails_as_declared(proxy, AT_SIDECAR, "sidecar"))).await;

    cluster.kill(0);
    sidecar.restart();
    notice_outage(&Http::new(sidecar.clients)).await;
    join_all(proxies.iter().map(|proxy| fails_as_declared(proxy, AT_SIDECAR, "restarted"))).await;

    (0..3).for_each(|node| cluster.restart(node));
    cluster.wait_until_all_ready().await;
    for proxy in &proxies {
        Client::new(proxy).via(AT_SIDECAR).repeat_until("/login", |outcome| outcome.admitted()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deny_answers_before_envoys_default_timeout_from_the_first_request_of_an_outage() {
    let mut cluster = cluster(None, slow_rules).await;
    let mut sidecar = Sidecar::start(&cluster);
    let at = |address| Config::new(Kind::Envoy, address, Timeout::EnvoyDefault);
    let Some(proxy) = Proxy::start(vec![at(cluster.clients(0)), at(sidecar.clients)]).await else { return };
    cluster.kill(1);
    cluster.kill(2);
    let mut passed = vec![
        logins_passed(&proxy, AT_NODE, 50, "node").await,
        logins_passed(&proxy, AT_SIDECAR, 50, "sidecar").await,
    ];
    sidecar.restart();
    passed.push(logins_passed(&proxy, AT_SIDECAR, 20, "restarted sidecar").await);
    cluster.kill(0);
    sidecar.restart();
    passed.push(logins_passed(&proxy, AT_SIDECAR, 20, "restarted sidecar, no node").await);
    speed_goal(passed == [0; 4], &format!("{passed:?} of [50, 50, 20, 20] logins passed"));
}

/// Each login has a new address, so that it may be the first to find its shard down.
async fn logins_passed(proxy: &Proxy, instance: usize, count: usize, case: &str) -> usize {
    let mut outcomes = Vec::new();
    for _ in 0..count {
        outcomes.push(Client::new(proxy).via(instance).get("/login").await);
        tokio::time::sleep(Duration::from_millis(30)).await;
    }
    let took = |outcome: &Outcome| Duration::from_nanos(outcome.answered_ns - outcome.sent_ns);
    eprintln!("{case}: slowest response {:.1?}", outcomes.iter().map(took).max().unwrap_or_default());
    for outcome in &outcomes {
        // On a busy machine Envoy may time out, but it must never be told to admit, nor get an error.
        if took(outcome) < ENVOY_TIMEOUT_MIN || !outcome.admitted() {
            outcome.assert_refused(429, case);
        }
    }
    outcomes.iter().filter(|outcome| outcome.admitted()).count()
}

/// Opens the circuit breakers with short checks. Otherwise the first request through a proxy would use its whole
/// timeout, and the machine's speed would decide whether the answer beats it.
async fn notice_outage(leasehold: &Http) {
    let mut open: Option<Deadline> = None;
    while !open.as_ref().is_some_and(Deadline::passed) {
        let check = async |n: u8| {
            let address = format!("192.0.2.{n}");
            let (path, headers) =
                ("/v1/authorize?domain=nginx&timeout_ms=400", [("x-forwarded-for", &*address)]);
            leasehold.send(http::Method::GET, path, &headers, bytes::Bytes::new()).await
        };
        join_all((0..32).map(check)).await;
        open.get_or_insert_with(|| Deadline::after(BREAKER_OPENS_AFTER));
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

async fn fails_as_declared(proxy: &Proxy, instance: usize, case: &str) {
    let (client, kind) = (Client::new(proxy).via(instance), proxy.kind);
    // RLS has no verdict for "undecided".
    let status = if kind == Kind::Envoy { 429 } else { 503 };
    for _ in 0..10 {
        let refused = client.get("/login").await;
        refused.assert_refused(status, (kind, case));
        assert!(refused.retry_after_seconds() >= 1, "{kind:?}: {case}");
    }
    let keyed = client.with("x-api-key", case);
    assert_eq!(keyed.admitted_of(KEY_BURST, "/").await, KEY_BURST, "{kind:?}: {case}: false denials");
    assert_eq!(keyed.admitted_of(KEY_BURST, "/").await, 0, "{kind:?}: {case}: overshoot");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nginx_asks_two_nodes_for_each_request_after_all_of_its_nodes_were_late() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    silent.set_nonblocking(true).unwrap();
    let address = silent.local_addr().unwrap();
    let server = format!("server {address} max_fails=0;");
    let config = Config::new(Kind::Nginx, address, Timeout::Shipped).replace(&server, &server.repeat(3));
    let Some(proxy) = Proxy::start(vec![config]).await else { return };
    let connections = || silent.incoming().map_while(Result::ok).count();
    connections();
    assert_eq!(Client::new(&proxy).admitted_of(3, "/").await, 3);
    assert_eq!(connections(), 2 * 3);
}
