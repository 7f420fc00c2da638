//! Plays a trace through Envoy under any rule file, on a standalone node and then in three regions. These have three nodes
//! each, or `LEASEHOLD_REGION_NODES` on a small machine.
//!
//! Requests have the attributes `user` and `path`. One in 200 is `/login`, and one in 20 is `/chat`, which then reports 50 to
//! 4,000 tokens to the file's post-paid rules.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_limit::KeySecret;
use leasehold_limit::rules::{Domain, parse};
use leasehold_tests::regions::Regions;
use leasehold_tests::{Http, TestNode};
use serde_json::json;
use tokio::time::{Instant, sleep_until};

use crate::proxies::client::{Client, Outcome};
use crate::proxies::proxy::{Config, Proxy};
use crate::proxies::replay::trace::Trace;

const ADMIN: &str = "admin: { address: { socket_address: { address: 127.0.0.1, port_value: 9901 } } }\n";
const USER: &str = "{ request_headers: { header_name: x-user, descriptor_key: user } }";
const PATH: &str = "{ request_headers: { header_name: ':path', descriptor_key: path } }";

/// Prints what each rule allowed and refused.
pub(super) async fn compare(rules: &str, trace: &Trace) {
    let domain = parse("LEASEHOLD_RULES", rules, &KeySecret::new([0; 16])).expect("valid rules");
    let standalone = TestNode::start(rules);
    let alone = play(&domain, &[standalone.clients], "10s", trace).await;
    let nodes_each = std::env::var("LEASEHOLD_REGION_NODES")
        .map_or(3, |count| count.parse().expect("LEASEHOLD_REGION_NODES is a number"));
    let mut regions = Regions::prepare(3, nodes_each, None, rules).await;
    regions.start().await;
    let sidecars: Vec<_> = regions.sidecars.iter().map(|sidecar| sidecar.clients).collect();
    let spread = play(&domain, &sidecars, "0.02s", trace).await;

    let pages = join_all(
        regions.sidecars.iter().map(async |sidecar| sidecar.admin_http().get("/metrics").await.text()),
    )
    .await
    .concat();
    let page = standalone.admin_http().get("/metrics").await.text();
    println!("\n| rule | one node allows | of | three regions allow | of |\n|---|--:|--:|--:|--:|");
    for rule in &domain.rules {
        let counts = |page| {
            format!(
                "{} | {}",
                decisions(page, &rule.name, "decision=\"allow"),
                decisions(page, &rule.name, "")
            )
        };
        println!("| {} | {} | {} |", rule.name, counts(&page), counts(&pages));
    }
    let admitted = |outcomes: &[Outcome]| {
        format!("{} | {}", outcomes.iter().filter(|outcome| outcome.admitted()).count(), outcomes.len())
    };
    println!("| at the application | {} | {} |", admitted(&alone), admitted(&spread));
    let in_time = spread.iter().filter(|outcome| outcome.answered_ns - outcome.sent_ns <= 20_000_000).count();
    let (frames, bytes) = (
        regions.sum("leasehold_replication_frames_total").await,
        regions.sum("leasehold_replication_sent_bytes_total").await,
    );
    println!(
        "\n{in_time} were answered within 20 ms. The regions exchanged {frames} frames and {bytes} bytes."
    );
}

fn decisions(page: &str, rule: &str, label: &str) -> u64 {
    let rule = format!("rule=\"{rule}\"");
    let lines = page.lines().filter(|line| {
        line.starts_with("leasehold_decisions_total") && line.contains(&rule) && line.contains(label)
    });
    lines
        .map(|line| line.rsplit(' ').next().and_then(|count| count.parse::<u64>().ok()).expect("a count"))
        .sum()
}

async fn play(domain: &Domain, servers: &[SocketAddr], timeout: &str, trace: &Trace) -> Vec<Outcome> {
    let config = |server: &SocketAddr| {
        Config::envoy_as_is([ADMIN, include_str!("../../ratelimit/envoy.yaml")].concat())
            .replace("domain: edge", &format!("domain: {}", domain.name))
            .replace("10s", timeout)
            .replace("failure_mode_deny: true", "")
            .replace(USER, &format!("{USER}, {PATH}"))
            .replace(
                "127.0.0.1, port_value: 8081",
                &format!("{}, port_value: {}", server.ip(), server.port()),
            )
    };
    let proxy = Proxy::start(servers.iter().map(config).collect()).await.expect("Envoy is installed");
    let start = Instant::now() + Duration::from_secs(3);
    let requests = trace
        .iter()
        .enumerate()
        .flat_map(|(user, offsets_ms)| offsets_ms.iter().map(move |&offset_ms| (user, offset_ms)));
    let send = async |(nth, (user, offset_ms)): (usize, (usize, u64))| {
        let path = if nth % 200 == 1 {
            "/login"
        } else if nth % 20 == 0 {
            "/chat"
        } else {
            "/"
        };
        sleep_until(start + Duration::from_millis(offset_ms)).await;
        let outcome =
            Client::new(&proxy).with("x-user", user.to_string()).via(user % servers.len()).get(path).await;
        for rule in
            domain.rules.iter().filter(|rule| rule.post_paid() && path == "/chat" && outcome.admitted())
        {
            let attributes = json!({ "user": user.to_string(), "path": path });
            let report = json!({ "domain": &*domain.name, "rule": &*rule.name, "attributes": attributes, "cost": 50 + nth * 7_919 % 3_951 });
            let reply = Http::new(servers[user % servers.len()]).post("/v1/report", &report).await;
            assert_eq!(reply.status, 200, "{}", reply.text());
        }
        outcome
    };
    join_all(requests.enumerate().map(send)).await
}
