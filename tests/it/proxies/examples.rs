//! What every example promises in front of one node: limits, headers, shapers, and its behaviour when the node is down.

use std::process::Command;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_tests::binary::leasehold;
use leasehold_tests::certs::Certs;
use leasehold_tests::{Process, own_port};

use super::backend::{KEY_BURST, LOGIN_BURST, node};
use super::client::{Client, WAIT_MAX};
use super::proxy::{Config, KINDS, Kind, Proxy, Timeout};

const MORE_RULES: &str = "
  - { name: unannounced, when: { api_key: watched }, limit: 1/hour, shadow: true }
  - { name: brief, when: { api_key: brief }, limit: 1/2s }
  - { name: paced, when: { api_key: paced }, limit: 2/second, algorithm: shaper, queue: 10 }
  - { name: crawl, when: { api_key: crawl }, limit: 1/hour, algorithm: shaper, queue: 10 }
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_example_enforces_its_rules_at_the_application() {
    // With a key file, a forwarded `Authorization` header would be taken for an unknown Leasehold API key.
    let files = Certs::new();
    let keys = files.write("keys.yaml", "keys: []\n");
    let node = node(MORE_RULES, &format!("access: {{ api_keys: '{}', anonymous: true }}\n", keys.display()));
    let proxies = Proxy::start_all(node.clients).await;
    for proxy in &proxies {
        limits_logins_and_reports_the_state(proxy).await;
        counts_each_api_key(proxy).await;
        hides_shadow_rules(proxy).await;
        ignores_the_clients_credentials(proxy).await;
        refuses_a_turn_beyond_the_deadline_uncharged(proxy).await;
        let forbidden = Client::new(proxy).get("/forbidden").await;
        assert_eq!(
            (forbidden.status, forbidden.header("x-application")),
            (403, Some("yes")),
            "{:?}",
            proxy.kind
        );
    }
    tokio::join!(
        join_all(proxies.iter().map(spreads_a_burst_with_a_shaper)),
        join_all(proxies.iter().map(admits_after_retry_after))
    );
}

async fn limits_logins_and_reports_the_state(proxy: &Proxy) {
    let (client, kind) = (Client::new(proxy), proxy.kind);
    let state = |remaining| match kind {
        Kind::Envoy => format!("x-ratelimit-remaining: {remaining}\r\n"),
        Kind::Nginx | Kind::Caddy | Kind::Haproxy | Kind::Traefik => {
            format!("ratelimit: \"login\";r={remaining};")
        }
    };
    for remaining in (0..LOGIN_BURST).rev() {
        let outcome = client.get("/login?user=a").await;
        assert_eq!((outcome.status, outcome.admitted()), (200, true), "{kind:?}: {outcome:?}");
        // Traefik cannot copy headers from the check to an admitted response.
        assert_eq!(
            outcome.response.contains(&state(remaining)),
            kind != Kind::Traefik,
            "{kind:?}: {outcome:?}"
        );
    }
    let refused = client.get("/login").await;
    refused.assert_refused(429, kind);
    let marker = if kind == Kind::Envoy { "x-envoy-ratelimited: true" } else { "cache-control: no-store" };
    assert!(
        refused.response.contains(&state(0)) && refused.response.contains(marker),
        "{kind:?}: {refused:?}"
    );
    let until_free = 3600 - refused.answered_ns.div_ceil(1_000_000_000)..=3600;
    assert!(until_free.contains(&refused.retry_after_seconds()), "{kind:?}: {refused:?}");
    if kind == Kind::Envoy {
        assert!(refused.response.contains("x-ratelimit-limit: 3,"), "{refused:?}");
        let reset = refused.header("x-ratelimit-reset").and_then(|text| text.parse().ok());
        assert!(reset.is_some_and(|reset| until_free.contains(&reset)), "{refused:?}");
    }
    assert!(client.get("/").await.admitted(), "{kind:?}: another path is no login");
    assert!(Client::new(proxy).get("/login").await.admitted(), "{kind:?}: another address has its own limit");
}

async fn counts_each_api_key(proxy: &Proxy) {
    let client = Client::new(proxy);
    for key in ["alpha", "beta"] {
        assert_eq!(client.with("x-api-key", key).admitted_of(12, "/").await, KEY_BURST, "{:?}", proxy.kind);
    }
    assert_eq!(client.admitted_of(12, "/").await, 12, "{:?}: no key, no limit per key", proxy.kind);
}

async fn hides_shadow_rules(proxy: &Proxy) {
    let client = Client::new(proxy).with("x-api-key", "watched");
    for sent in 0..=KEY_BURST {
        let outcome = client.get("/").await;
        assert_eq!(outcome.admitted(), sent < KEY_BURST, "{:?}: {outcome:?}", proxy.kind);
        assert!(!outcome.response.contains("unannounced"), "{:?}: {outcome:?}", proxy.kind);
    }
}

async fn ignores_the_clients_credentials(proxy: &Proxy) {
    for header in ["authorization", "x-leasehold-key"] {
        let client = Client::new(proxy).with(header, "Bearer for-the-application");
        assert_eq!(client.admitted_of(5, "/login").await, LOGIN_BURST, "{:?}: {header}", proxy.kind);
    }
}

async fn refuses_a_turn_beyond_the_deadline_uncharged(proxy: &Proxy) {
    let client = Client::new(proxy).with("x-api-key", "crawl");
    assert!(client.get("/").await.admitted(), "{:?}", proxy.kind);
    for _ in 0..3 {
        let refused = client.get("/").await;
        refused.assert_refused(429, proxy.kind);
        assert!(refused.retry_after_seconds() <= 3600, "{:?}: a refusal took a turn", proxy.kind);
    }
}

async fn spreads_a_burst_with_a_shaper(proxy: &Proxy) {
    let (client, start_ns) = (Client::new(proxy).with("x-api-key", "paced"), proxy.application.now_ns());
    let outcomes = join_all((0..10).map(|_| client.get("/"))).await;
    let arrivals = outcomes.iter().filter_map(|outcome| outcome.arrival_ns);
    let mut delays_ms: Vec<u64> = arrivals.map(|at_ns| (at_ns - start_ns) / 1_000_000).collect();
    delays_ms.sort_unstable();
    assert_eq!(delays_ms.len(), 10, "{:?}: {outcomes:?}", proxy.kind);
    // 499: a shard's clock may run 0.1 % fast.
    assert!(delays_ms.iter().zip(0..).all(|(ms, turn)| *ms >= turn * 499), "{:?}: {delays_ms:?}", proxy.kind);
}

async fn admits_after_retry_after(proxy: &Proxy) {
    let client = Client::new(proxy).with("x-api-key", "brief");
    let seconds = client.repeat_until("/", |outcome| outcome.status == 429).await.retry_after_seconds();
    assert!((1..=2).contains(&seconds), "{:?}: Retry-After {seconds}", proxy.kind);
    tokio::time::sleep(Duration::from_secs(seconds)).await;
    assert!(client.get("/").await.admitted(), "{:?}", proxy.kind);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_leasehold_all_but_traefik_fail_open_and_count_again_when_it_is_back() {
    let mut node = node("", "");
    let proxies = Proxy::start_all(node.clients).await;
    node.process.kill();
    for proxy in &proxies {
        let expected = if proxy.kind == Kind::Traefik { 0 } else { 5 };
        assert_eq!(Client::new(proxy).admitted_of(5, "/login").await, expected, "{:?}", proxy.kind);
    }
    let config = node.folder().join("node.yaml");
    node.process = Process::spawn("node", Command::new(leasehold()).args(["node", "--config"]).arg(config));
    node.process.wait_until_ready(node.clients, WAIT_MAX);
    for proxy in &proxies {
        Client::new(proxy).repeat_until("/login", |outcome| outcome.status == 429).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_documented_edit_makes_each_example_fail_closed() {
    for kind in KINDS {
        let config = Config::new(kind, own_port(), Timeout::Shipped);
        let (config, status) = match kind {
            Kind::Envoy => (config.replace("failure_mode_deny: false", "failure_mode_deny: true"), 500),
            Kind::Nginx => (config.replace("error_page 502 504 = @fail_open;", ""), 503),
            Kind::Caddy => (config.replace("\n\t\t\timport application", "\n\t\t\trespond 503"), 503),
            Kind::Haproxy => (config.replace("allowed down", "allowed"), 503),
            Kind::Traefik => (config, 500),
        };
        let Some(proxy) = Proxy::start(vec![config]).await else { continue };
        Client::new(&proxy).get("/").await.assert_refused(status, kind);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deny_rule_without_room_for_its_counter_is_a_503() {
    let node = node("", "counters: { keys_per_domain_max: 1 }\n");
    // The proxy's first request takes the only counter.
    let Some(proxy) = Proxy::start(vec![Config::new(Kind::Nginx, node.clients, Timeout::Long)]).await else {
        return;
    };
    let refused = Client::new(&proxy).get("/login").await;
    refused.assert_refused(503, proxy.kind);
    assert_eq!(refused.retry_after_seconds(), 1);
}
