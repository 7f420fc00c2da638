//! Exported traces: propagation between processes, sampling, absence of keys, and an unavailable collector.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use leasehold_tests::cluster::{Plan, TestCluster};
use leasehold_tests::collector::{Collector, Span};
use leasehold_tests::{Deadline, Http, TestEdge, TestNode, Timeline};
use leasehold_wire::proto::envoy::extensions::common::ratelimit::v3::{
    RateLimitDescriptor, rate_limit_descriptor,
};
use leasehold_wire::proto::envoy::service::ratelimit::v3 as rls;
use leasehold_wire::proto::leasehold::v1;
use tokio::net::TcpListener;

use crate::clients::{channel, check};

/// The caller's span.
const CALLER: &str = "00f067aa0ba902b7";

/// Part of every user name, so that tests can detect keys in spans.
const SECRET: &str = "alice-and-her-key";

const RULES: &str = "
domain: api
limits:
  - { name: exact, when: { kind: exact }, per: [user], limit: 1000/min, lease: never }
  - { name: leased, when: { kind: leased }, per: [user], limit: 1000/min }
  - { name: yearly, when: { kind: yearly }, per: [user], limit: 100000/8760h }
";

fn trace(number: u32) -> String {
    format!("4bf92f3577b34da6a3ce929d{number:08x}")
}

fn traceparent(number: u32, flags: &str) -> String {
    format!("00-{}-{CALLER}-{flags}", trace(number))
}

async fn traced_check(listener: SocketAddr, kind: &str, user: &str, traceparent: &str) {
    let headers = [("content-type", "application/json"), ("traceparent", traceparent)];
    let body = Bytes::from(check("api", &[("kind", kind), ("user", user)]).to_string());
    let reply = Http::new(listener).send(Method::POST, "/v1/check", &headers, body).await;
    assert_eq!(reply.status, 200, "{}", reply.text());
}

fn find_span<'a>(spans: &'a [Span], name: &str) -> &'a Span {
    spans.iter().find(|span| span.name == name).unwrap_or_else(|| panic!("no {name} in {spans:#?}"))
}

/// Asserts that each named span is a child of the previous one, and the first a child of the caller's span.
fn check_chain(spans: &[Span], names: &[&str]) {
    let mut parent = CALLER;
    for name in names {
        let span = find_span(spans, name);
        assert_eq!(span.parent, parent, "{name} in {spans:#?}");
        parent = &span.id;
    }
}

fn is_complete(spans: &[Span], names: &[&str]) -> bool {
    names.iter().all(|name| spans.iter().any(|span| span.name == *name))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trace_extends_from_the_listener_to_the_commit_on_another_node() {
    let collector = Collector::start().await;
    let plan = Plan { config: collector.config("0"), ..Plan::of_three(RULES) };
    let cluster = TestCluster::start(plan).await;
    let names = ["http check", "decide", "wallet", "ask", "commit"];
    let mut remote_commits = 0;
    for (number, kind) in
        [(1, "exact"), (2, "exact"), (3, "exact"), (4, "exact"), (5, "exact"), (6, "leased"), (7, "leased")]
    {
        traced_check(cluster.clients(0), kind, &format!("{SECRET}-{number}"), &traceparent(number, "01"))
            .await;
        // The chain is the same for exact and leased rules, because the owner decides each of these checks.
        let spans = collector.trace(&trace(number), |spans| is_complete(spans, &names)).await;
        check_chain(&spans, &names);
        let (listener, commit) = (find_span(&spans, "http check"), find_span(&spans, "commit"));
        assert_eq!(listener.of, ("leasehold-node".to_owned(), "n0".to_owned()));
        remote_commits += u32::from(commit.of.1 != "n0");
        assert_eq!(find_span(&spans, "decide").attribute("leasehold.verdict"), Some("allowed"));
        assert_eq!(find_span(&spans, "decide").attribute("leasehold.domain"), Some("api"));
        assert_eq!(find_span(&spans, "wallet").attribute("leasehold.source"), Some("owner"));
        assert!(commit.took_ns <= listener.took_ns || commit.of.1 != "n0", "{spans:#?}");
    }
    assert!(remote_commits > 0, "n0 owns all seven counters, so forwarding is not tested");
    let all = format!("{:?}", collector.spans());
    assert!(!all.contains(SECRET), "a key is in a span: {all}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trace_context_is_accepted_over_grpc_and_rls() {
    let collector = Collector::start().await;
    let node = TestNode::start_with(leasehold_tests::own_port(), RULES, &collector.config("0"));
    let channel = channel(node.clients).await;
    let with_traceparent = |mut request: tonic::metadata::MetadataMap, number| {
        request.insert("traceparent", traceparent(number, "01").parse().expect("it is ASCII"));
        request
    };
    let attribute = |name: &str| v1::Attribute { name: name.to_owned(), value: SECRET.into() };
    let mut request = tonic::Request::new(v1::CheckRequest {
        domain: "api".to_owned(),
        attributes: vec![attribute("user")],
        ..Default::default()
    });
    *request.metadata_mut() = with_traceparent(request.metadata().clone(), 1);
    v1::limiter_client::LimiterClient::new(channel.clone()).check(request).await.expect("an answer");
    let entries = vec![rate_limit_descriptor::Entry { key: "user".into(), value: SECRET.into() }];
    let mut request = tonic::Request::new(rls::RateLimitRequest {
        domain: "api".to_owned(),
        descriptors: vec![RateLimitDescriptor { entries, ..Default::default() }],
        hits_addend: 1,
    });
    *request.metadata_mut() = with_traceparent(request.metadata().clone(), 2);
    let mut envoy = rls::rate_limit_service_client::RateLimitServiceClient::new(channel);
    envoy.should_rate_limit(request).await.expect("an answer");
    for (number, listener) in [(1, "grpc Check"), (2, "rls ShouldRateLimit")] {
        let names = [listener, "decide"];
        let spans = collector.trace(&trace(number), |spans| is_complete(spans, &names)).await;
        check_chain(&spans, &names);
        assert_eq!(find_span(&spans, listener).attribute("http.response.status_code"), Some("IntValue(200)"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sidecars_trace_continues_on_its_node() {
    let collector = Collector::start().await;
    let node = TestNode::start_with(leasehold_tests::own_port(), RULES, &collector.config("0"));
    let mut edge = TestEdge::launch(&[node.clients], &collector.config("0"));
    edge.wait_until_ready();
    for (number, kind) in [(1, "exact"), (2, "leased")] {
        traced_check(edge.clients, kind, SECRET, &traceparent(number, "01")).await;
        let names = ["http check", "decide", "wallet", "lend"];
        let spans = collector.trace(&trace(number), |spans| is_complete(spans, &names)).await;
        check_chain(&spans, &names);
        assert_eq!(find_span(&spans, "http check").of.0, "leasehold-edge");
        assert_eq!(find_span(&spans, "lend").of.0, "leasehold-node");
    }
    // Checks served from a lease make no call to the node. A yearly limit is leased from four checks a second, which a busy
    // machine still sends.
    for number in 3..60 {
        traced_check(edge.clients, "yearly", SECRET, &traceparent(number, "01")).await;
    }
    collector.trace(&trace(59), |spans| is_complete(spans, &["http check", "wallet"])).await;
    let spans = collector.spans();
    let by_lease = |span: &&Span| span.attribute("leasehold.source") == Some("lease");
    // A check that triggers a lease renewal has that call in its trace.
    let called_node =
        |lease_span: &Span| spans.iter().any(|span| span.trace == lease_span.trace && span.name == "lend");
    assert!(spans.iter().filter(by_lease).any(|lease_span| !called_node(lease_span)), "{spans:#?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_callers_sampled_flag_overrides_the_sampling_ratio() {
    let collector = Collector::start().await;
    let never_samples = TestNode::start_with(leasehold_tests::own_port(), RULES, &collector.config("0"));
    let always_samples = TestNode::start_with(leasehold_tests::own_port(), RULES, &collector.config("1"));
    for listener in [never_samples.clients, always_samples.clients] {
        // The caller's sampled flag is off.
        traced_check(listener, "exact", SECRET, &traceparent(1, "00")).await;
        let body = check("api", &[("kind", "exact"), ("user", SECRET)]);
        assert_eq!(Http::new(listener).post("/v1/check", &body).await.status, 200);
        assert_eq!(Http::new(listener).get("/livez").await.status, 200);
    }
    traced_check(always_samples.clients, "exact", SECRET, &traceparent(2, "01")).await;
    collector.trace(&trace(2), |spans| is_complete(spans, &["http check"])).await;
    let server_spans: Vec<Span> =
        collector.spans().into_iter().filter(|span| span.name == "http check").collect();
    assert!(server_spans.iter().all(|span| span.trace != trace(1)), "{server_spans:#?}");
    let sampled_roots: Vec<_> = server_spans.iter().filter(|span| span.parent.is_empty()).collect();
    assert_eq!((server_spans.len(), sampled_roots.len()), (2, 1), "{server_spans:#?}");
    assert!(collector.spans().iter().all(|span| span.name == "http check" || span.name == "decide"));
}

async fn read_metric(http: &Http, name: &str) -> u64 {
    http.get("/metrics").await.metric(name)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unavailable_collector_does_not_delay_requests() {
    // It accepts connections and never answers.
    let silent = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let silent_addr = silent.local_addr().expect("it is bound");
    let gone = leasehold_tests::own_port();
    for endpoint in [silent_addr, gone] {
        let config = format!("traces: {{ endpoint: 'http://{endpoint}', sample: 1, queue_max: 64 }}\n");
        let mut node = TestNode::start_with(leasehold_tests::own_port(), RULES, &config);
        let (http, body) = (node.http(), check("api", &[("kind", "leased"), ("user", SECRET)]));
        let clock = Timeline::start();
        let mut slowest_ns = 0;
        for _ in 0..500 {
            let began = clock.now_ns();
            assert!([200, 429].contains(&http.post("/v1/check", &body).await.status.as_u16()));
            slowest_ns = slowest_ns.max(clock.now_ns() - began);
        }
        // An export times out after three seconds, so a faster check did not wait for one.
        assert!(slowest_ns < 2_000_000_000, "{slowest_ns} ns");
        let admin = node.admin_http();
        assert_eq!(read_metric(&admin, "leasehold_trace_spans_total").await, 1_000);
        let deadline = Deadline::after(Duration::from_secs(20));
        while read_metric(&admin, "leasehold_trace_failed_spans_total").await == 0 {
            assert!(!deadline.passed(), "{}", node.process.printed());
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let failed = read_metric(&admin, "leasehold_trace_failed_spans_total").await;
        // A refused connection fails at once, so only the silent collector overflows the queue.
        assert!(endpoint == gone || failed < 1_000, "nothing was dropped");
        node.process.signal(rustix::process::Signal::TERM);
        let ended = node.process.wait(Duration::from_secs(15));
        assert!(ended.success(), "{}", node.process.printed());
        let log = node.process.printed();
        assert_eq!(log.matches("traces can't be sent").count(), 1, "{log}");
        assert!(!log.contains(SECRET), "{log}");
    }
}
