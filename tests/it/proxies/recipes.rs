//! The recipes of `docs/proxies.md`, applied to the examples.

use std::net::Ipv4Addr;

use futures_util::future::join_all;
use leasehold_tests::TestNode;
use leasehold_tests::example::example;

use super::backend::{KEY_BURST, LOGIN_BURST, slow_rules};
use super::client::Client;
use super::proxy::{Config, KINDS, Kind, Proxy, Timeout};

const CDN: Ipv4Addr = Ipv4Addr::new(127, 2, 0, 1);

/// Signed with the recipes' key, except the last.
const ANN: &str = "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJhbm4iLCJleHAiOjQxMDI0NDQ4MDB9.Tp-XDOQ8MeZWR-p5bla0I97Uec7RygYj_Aff9GJhoD0";
const BOB: &str = "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJib2IiLCJleHAiOjQxMDI0NDQ4MDB9.Ypi_hRh7OvW-ZyPGv5QTMZLlnxqabb3Ly5N4AG5I68g";
const EXPIRED: &str =
    "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJjeSIsImV4cCI6MTAwMH0.NqRjpoo86T_6jQOOelxi4M2h8csvA4-zjm132C3IREM";
const WRONG_KEY: &str = "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJkaSIsImV4cCI6NDEwMjQ0NDgwMH0.dg75bdZSO78-CcIvMhGE48eipw-TeTDcQGIZwj-EciU";

async fn start(recipe: &str, kinds: &[Kind]) -> (TestNode, Vec<Proxy>) {
    let (rules, trusted) =
        (KINDS.map(slow_rules), "addresses: { trusted_proxies: [127.0.0.1, 127.2.0.0/24] }");
    let node = TestNode::start_with_domains(&rules.each_ref().map(String::as_str), trusted);
    let page = example("../docs/proxies.md").replace("192.0.2.0", "127.2.0.0");
    let section = page.split("\n## ").find(|section| section.starts_with(recipe)).expect("the recipe exists");
    let proxies = kinds.iter().map(|&kind| {
        let part = section.split("\n### ").find(|part| part.starts_with(kind.name()));
        let diff =
            part.and_then(|part| part.split("```").nth(1)?.strip_prefix("diff\n")).expect("it has a block");
        Proxy::start(vec![diff.split("@@\n").fold(Config::new(kind, node.clients, Timeout::Long), patch)])
    });
    let proxies = join_all(proxies).await.into_iter().flatten().collect();
    (node, proxies)
}

fn patch(config: Config, hunk: &str) -> Config {
    let side = |mark| {
        hunk.split_inclusive('\n').filter_map(|line| line.strip_prefix([' ', mark])).collect::<String>()
    };
    config.replace(&side('-'), &side('+'))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_has_cors_headers() {
    let (_node, proxies) = start("CORS", &KINDS).await;
    for proxy in &proxies {
        let client = Client::new(proxy).with("origin", "https://app.example");
        assert_eq!(client.admitted_of(LOGIN_BURST, "/login").await, LOGIN_BURST);
        let refused = client.get("/login").await;
        refused.assert_refused(429, proxy.kind);
        let headers =
            ["access-control-allow-origin", "access-control-expose-headers"].map(|name| refused.header(name));
        assert_eq!(headers, [Some("https://app.example"), Some("retry-after")], "{:?}", proxy.kind);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_behind_a_cdn_are_counted_apart_and_cannot_choose_their_address() {
    let (_node, proxies) = start("CDN", &KINDS).await;
    for proxy in &proxies {
        let direct = Client::new(proxy).with("x-forwarded-uri", "/other");
        for (client, appended) in
            [(direct.at(CDN), ", 203.0.113.1"), (direct.at(CDN), ", 203.0.113.2"), (direct, "")]
        {
            for sent in 0..=LOGIN_BURST {
                let outcome = client
                    .with("x-forwarded-for", format!("198.51.100.{sent}{appended}"))
                    .get("/login")
                    .await;
                assert_eq!(outcome.admitted(), sent < LOGIN_BURST, "{:?}{appended}: {outcome:?}", proxy.kind);
            }
        }
        let long_list = format!("{}203.0.113.1", "198.51.100.9, ".repeat(30));
        let outcome = Client::new(proxy).at(CDN).with("x-forwarded-for", long_list).get("/login").await;
        assert!(!outcome.admitted(), "{:?}: {outcome:?}", proxy.kind);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_verified_claim_is_the_key() {
    let (_node, proxies) = start("JWT", &[Kind::Envoy, Kind::Haproxy]).await;
    for proxy in &proxies {
        let user = |token| Client::new(proxy).with("authorization", format!("Bearer {token}"));
        assert_eq!(user(ANN).admitted_of(12, "/").await, KEY_BURST, "{:?}", proxy.kind);
        user(ANN).with("x-api-key", "fresh").get("/").await.assert_refused(429, proxy.kind);
        assert!(user(BOB).get("/").await.admitted(), "{:?}", proxy.kind);
        for client in [user(EXPIRED), user(WRONG_KEY), Client::new(proxy)] {
            client.get("/").await.assert_refused(401, proxy.kind);
        }
    }
}
