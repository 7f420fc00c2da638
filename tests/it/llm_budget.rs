//! `deploy/llm-budget` on every topology: the gateway that reserves, and the post-paid budget with real Envoy.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use futures_util::future::join_all;
use http::Method;
use leasehold_tests::cluster::Plan;
use leasehold_tests::example::{example, replaced, with_addresses};
use leasehold_tests::{Deadline, Http, Process, TestCluster, TestEdge, TestNode, localhost_port, require};
use serde_json::{Value, json};

const WITHIN: Duration = Duration::from_secs(30);

fn start_model(python: &Path) -> (Process, SocketAddr) {
    let (script, model) = (example("llm-budget/model.py"), localhost_port());
    let mut process =
        Process::spawn("model", Command::new(python).args(["-c", &script, &model.port().to_string()]));
    process.wait_for_port(model, WITHIN);
    (process, model)
}

fn start_gateway(python: &Path, model: SocketAddr, limiter: SocketAddr) -> (Process, Http) {
    let ingress = localhost_port();
    let upstreams = [("127.0.0.1:8080", model), ("127.0.0.1:7600", limiter)];
    let script = with_addresses(&example("llm-budget/gateway/gateway.py"), ":", &upstreams);
    let script = with_addresses(&script, "\", ", &[("127.0.0.1:10000", ingress)]);
    let mut process = Process::spawn("gateway", Command::new(python).args(["-c", &script]));
    process.wait_for_port(ingress, WITHIN);
    (process, Http::new(ingress))
}

/// The gateway settles before it ends its response.
async fn complete(gateway: &Http, api_key: &str, request: Value) -> u16 {
    let body = request.to_string().into();
    let reply = gateway.send(Method::POST, "/v1/chat/completions", &[("x-api-key", api_key)], body).await;
    reply.status.as_u16()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reservations_keep_answers_of_300_tokens_within_a_budget_of_1000() {
    let Some(python) = require("python3") else { return };
    let (_model_process, model) = start_model(&python);
    let rules = example("llm-budget/gateway/rules.yaml");
    let standalone = TestNode::start(&rules);
    let cluster = TestCluster::start(Plan::of_three(&rules)).await;
    let sidecar = TestEdge::start(cluster.clients(1));
    for limiter in [standalone.clients, cluster.clients(0), sidecar.clients] {
        let (_process, gateway) = start_gateway(&python, model, limiter);
        for stream in [false, true] {
            let api_key = format!("{limiter}-{stream}");
            // The third estimate fits only if the first two were settled.
            for status in [200, 200, 200, 429] {
                assert_eq!(
                    complete(&gateway, &api_key, json!({ "stream": stream })).await,
                    status,
                    "{api_key}"
                );
            }
        }
        // With its 18 bytes, each estimate is 300, so the order does not matter.
        let api_key = format!("{limiter}-burst");
        let mut burst =
            join_all((0..5).map(|_| complete(&gateway, &api_key, json!({ "max_tokens": 282 })))).await;
        burst.sort_unstable();
        assert_eq!(burst, [200, 200, 200, 429, 429]);
    }
    let (_process, without_model) = start_gateway(&python, localhost_port(), standalone.clients);
    for _ in 0..4 {
        assert_eq!(complete(&without_model, "alice", json!({})).await, 502, "a failed request is free");
    }
}

fn usage(api_key: &str, cost: u64) -> Value {
    json!({ "domain": "llm", "attributes": { "budget": "tokens", "api_key": api_key }, "cost": cost })
}

async fn remaining(limiter: &Http, api_key: &str) -> u64 {
    let reply = limiter.post("/v1/check", &usage(api_key, 0)).await;
    reply.json()["matched"][0]["remaining"].as_u64().unwrap_or_else(|| panic!("{}", reply.text()))
}

/// How many of 8 requests in a row the model serves.
async fn served(envoy: &Http, limiter: &Http, api_key: &str, stream: bool) -> u32 {
    let mut served = 0;
    for _ in 0..8 {
        let before = remaining(limiter, api_key).await;
        let body = json!({ "stream": stream }).to_string().into();
        let reply = envoy.send(Method::POST, "/v1/chat/completions", &[("x-api-key", api_key)], body).await;
        if reply.status == 429 {
            continue;
        }
        assert!(reply.text().contains("total_tokens"), "{}: {}", reply.status, reply.text());
        served += 1;
        // Envoy reports after the client has its response.
        let deadline = Deadline::after(WITHIN);
        while remaining(limiter, api_key).await >= before {
            assert!(!deadline.passed(), "the usage of answer {served} was not recorded");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
    served
}

async fn check_budget(envoy: &Path, model: SocketAddr, limiter: SocketAddr) {
    let ingress = localhost_port();
    let addresses = [("127.0.0.1:10000", ingress), ("127.0.0.1:8080", model), ("127.0.0.1:7600", limiter)];
    let text = with_addresses(&example("llm-budget/envoy.yaml"), ", port_value: ", &addresses);
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let config = folder.path().join("envoy.yaml");
    fs::write(&config, replaced(&text, "timeout: 0.25s", "timeout: 10s")).expect("the folder is writable");
    let flags = ["--concurrency", "1", "--disable-hot-restart", "--log-level", "error", "-c"];
    let mut process = Process::spawn("envoy", Command::new(envoy).args(flags).arg(config));
    process.wait_for_port(ingress, WITHIN);
    let (envoy, limiter) = (Http::new(ingress), Http::new(limiter));
    assert_eq!(envoy.post("/v1/chat/completions", &json!({})).await.status, 401);
    for stream in [false, true] {
        let api_key = format!("{ingress}-{stream}");
        assert_eq!(served(&envoy, &limiter, &api_key, stream).await, 4, "stream: {stream}");
        // From a debt of 200, each applied once: 150 are left.
        for (path, cost) in
            [("/v1/report", 600), ("/v1/report", 600), ("/v1/refund", 950), ("/v1/refund", 950)]
        {
            let mut body = usage(&api_key, cost);
            body["request_id"] = json!(api_key);
            let reply = limiter.post(path, &body).await;
            assert_eq!(reply.status, 200, "{}", reply.text());
        }
        assert_eq!(served(&envoy, &limiter, &api_key, stream).await, 1, "stream: {stream}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_post_paid_budget_of_1000_tokens_serves_four_answers_of_300() {
    let Some((envoy, python)) = require("envoy").zip(require("python3")) else { return };
    let (_process, model) = start_model(&python);
    let rules = example("llm-budget/rules.yaml");
    let standalone = TestNode::start(&rules);
    let cluster = TestCluster::start(Plan::of_three(&rules)).await;
    let sidecar = TestEdge::start(cluster.clients(1));
    for limiter in [standalone.clients, cluster.clients(0), sidecar.clients] {
        check_budget(&envoy, model, limiter).await;
    }
}
