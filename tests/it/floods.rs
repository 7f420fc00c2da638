//! Under floods of connections or keys, a node keeps serving other clients and its memory stays bounded.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use leasehold_tests::machine::{Permit, is_nightly, speed_goal};
use leasehold_tests::{Deadline, Http, TestNode, Timeline, own_port};
use leasehold_wire::proto::leasehold::v1;
use leasehold_wire::proto::leasehold::v1::limiter_client::LimiterClient;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tonic::transport::Channel;

use crate::clients::{channel, check};

const RULES: &str = "domain: api\nlimits:\n  - { name: per-user, per: [user], limit: 100000/hour }\n";

/// An unoptimised node on a busy machine answers a check well within this.
const ANSWERS_WITHIN: Duration = Duration::from_secs(1);

/// The tests open thousands of connections.
fn raise_descriptors() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("the hard limit is allowed");
}

fn connect(server: SocketAddr) -> TcpStream {
    TcpStream::connect(server).expect("the kernel accepts connections")
}

/// Sends ordinary checks, each on a new connection, and returns their latencies.
async fn measure_checks(server: SocketAddr, domain: &str, checks: usize) -> Vec<Duration> {
    let mut latencies = Vec::with_capacity(checks);
    for number in 0..checks {
        let timer = Timeline::start();
        let reply =
            Http::new(server).post("/v1/check", &check(domain, &[("user", &number.to_string())])).await;
        assert_eq!(reply.status, 200, "{}", reply.text());
        assert!(!reply.text().contains("\"degraded\":true"), "{}", reply.text());
        latencies.push(timer.elapsed());
    }
    latencies
}

async fn metric(node: &TestNode, name: &str) -> u64 {
    node.admin_http().get("/metrics").await.metric(name)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_and_slow_connections_do_not_block_other_clients() {
    raise_descriptors();
    let node = TestNode::start(RULES);
    let before = metric(&node, "process_resident_memory_bytes").await;
    let idle: Vec<TcpStream> = (0..1_000).map(|_| connect(node.clients)).collect();
    let slow: Vec<TcpStream> = (0..1_000)
        .map(|number| {
            let mut stream = connect(node.clients);
            let partial_request =
                format!("POST /v1/check HTTP/1.1\r\nhost: node\r\nx-number: {number}\r\nx-slow: ");
            stream.write_all(partial_request.as_bytes()).expect("the node reads");
            stream
        })
        .collect();
    let latencies = measure_checks(node.clients, "api", 20).await;
    speed_goal(latencies.iter().all(|latency| *latency < ANSWERS_WITHIN), &format!("{latencies:?}"));
    let grown = metric(&node, "process_resident_memory_bytes").await.saturating_sub(before);
    assert!(grown < 2_000 * (64 << 10), "{grown} bytes for 2,000 connections");
    drop((idle, slow));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_source_cannot_take_all_connections() {
    let config = "intake: { connections_max: 20, connections_per_source_max: 10 }\n";
    let node = TestNode::start_with(own_port(), RULES, config);
    assert_another_source_is_served(node.clients, 30).await;
    assert_eq!(metric(&node, "leasehold_rejected_connections_total").await, 20);
    assert_another_source_is_served(node.admin, 300).await;
}

/// Connects from another loopback address, which counts as another source.
async fn connect_from(source: [u8; 4], server: SocketAddr) -> TcpStream {
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    socket.bind((source, 0).into()).expect("all of 127/8 is this machine's");
    socket.connect(server).await.expect("the kernel accepts connections").into_std().expect("a socket")
}

/// Holds `connections` open from one source address, and sends a request from another. Neither is the address of the
/// readiness probe, whose connection the node may not have closed yet.
async fn assert_another_source_is_served(listener: SocketAddr, connections: usize) {
    let mut held = Vec::with_capacity(connections);
    for _ in 0..connections {
        held.push(connect_from([127, 0, 0, 76], listener).await);
    }
    let mut stream = connect_from([127, 0, 0, 77], listener).await;
    stream.set_nonblocking(false).expect("a mode");
    stream.set_read_timeout(Some(ANSWERS_WITHIN * 5)).expect("a timeout can be set");
    stream
        .write_all(b"GET /livez HTTP/1.1\r\nhost: node\r\nconnection: close\r\n\r\n")
        .expect("the node reads");
    let mut answer = String::new();
    std::io::Read::read_to_string(&mut stream, &mut answer).expect("an answer");
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer:?}");
    drop(held);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_out_of_descriptors_pauses_and_serves_again() {
    // The node inherits the shell's low file descriptor limit through `exec`.
    let node = TestNode::start_by(RULES, |node| {
        let mut shell = Command::new("sh");
        shell.arg0("sh").args(["-c", "ulimit -n 64 && exec \"$0\" \"$@\""]).arg(node.get_program());
        shell.args(node.get_args());
        shell
    });
    let held: Vec<TcpStream> = (0..100).map(|_| connect(node.clients)).collect();
    let (used, waited) = (node.process.cpu_time(), Duration::from_secs(2));
    tokio::time::sleep(waited).await;
    let cpu_time_used = node.process.cpu_time() - used;
    assert!(
        cpu_time_used < waited / 4,
        "{cpu_time_used:?} of CPU time in {waited:?} without a descriptor left"
    );
    assert!(node.process.printed().contains("cannot accept connections"), "{}", node.process.printed());
    drop(held);
    let served = Deadline::after(Duration::from_secs(10));
    while Http::new(node.clients)
        .try_send(http::Method::GET, "/livez", &[], bytes::Bytes::new())
        .await
        .is_err()
    {
        assert!(!served.passed(), "{}", node.process.printed());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Distinct keys in the flood. The nightly million would take a debug build five minutes.
const FLOOD: u64 = 80_000;
const NIGHTLY_FLOOD: u64 = 1_000_000;
/// The configured `keys_per_domain_max`.
const KEYS_MAX: u64 = 50_000;
/// Checks per batch.
const BATCH: u64 = 256;
const SENDERS: u64 = 2;
/// The latency allowance for a busy machine.
const NOISE: Duration = Duration::from_millis(50);

fn flood_of(from: u64, checks: u64) -> v1::CheckBatchRequest {
    let check = |number: u64| v1::CheckRequest {
        domain: "flooded".to_owned(),
        attributes: vec![v1::Attribute {
            name: "user".to_owned(),
            value: number.to_string().into_bytes().into(),
        }],
        ..Default::default()
    };
    v1::CheckBatchRequest { checks: (from..from + checks).map(check).collect() }
}

/// Sends `checks` checks in batches, cycling through `keys`.
async fn flood(mut client: LimiterClient<Channel>, checks: u64, keys: std::ops::Range<u64>) {
    let mut next = keys.start;
    for _ in 0..checks.div_ceil(BATCH) {
        client.check_batch(flood_of(next, BATCH)).await.expect("the batch gets a response");
        next += BATCH;
        if next >= keys.end {
            next = keys.start;
        }
    }
}

/// The p50, p90 and maximum latency in another domain, during a flood of `checks` checks over `keys` keys.
async fn latency_during_flood(server: SocketAddr, checks: u64, keys: u64) -> [Duration; 3] {
    let client = LimiterClient::new(channel(server).await);
    let (checks, keys) = (checks / SENDERS, keys / SENDERS);
    let floods: Vec<_> = (0..SENDERS)
        .map(|part| tokio::spawn(flood(client.clone(), checks, keys * part..keys * (part + 1))))
        .collect();
    let mut latencies = Vec::new();
    while !floods.iter().all(tokio::task::JoinHandle::is_finished) {
        latencies.extend(measure_checks(server, "calm", 10).await);
    }
    for flood in floods {
        flood.await.expect("every batch was answered");
    }
    latencies.sort_unstable();
    [latencies.len() / 2, latencies.len() * 9 / 10, latencies.len() - 1].map(|index| latencies[index])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_of_keys_in_one_domain_costs_the_others_nothing() {
    let _permit = Permit::busy();
    let other = RULES.replace("domain: api", "domain: calm");
    // Refill slowly, so that no counter is evicted during the test.
    let flooded = RULES.replace("domain: api", "domain: flooded").replace("100000/hour", "10/hour");
    let config = format!("counters: {{ keys_per_domain_max: {KEYS_MAX} }}\n");
    let node = TestNode::start_with_domains(&[&other, &flooded], &config);
    let flooded_keys = if is_nightly() { NIGHTLY_FLOOD } else { FLOOD };
    // The baseline is the same request rate over a few keys.
    let few = latency_during_flood(node.clients, flooded_keys / 4, BATCH * SENDERS).await;
    let before = metric(&node, "process_resident_memory_bytes").await;
    let many = latency_during_flood(node.clients, flooded_keys, flooded_keys).await;
    println!(
        "checks of another domain, p50, p90 and slowest: {few:?} beside few keys, {many:?} beside {flooded_keys}"
    );
    speed_goal(
        many[2] < few[2] + ANSWERS_WITHIN,
        &format!("{many:?} beside {flooded_keys} keys, {few:?} beside few"),
    );
    for (many, few) in many.iter().zip(&few).take(2) {
        speed_goal(
            *many < *few * 3 + NOISE,
            &format!("{many:?} beside {flooded_keys} keys, {few:?} beside few"),
        );
    }
    let keys = metric(&node, "leasehold_keys").await;
    assert!((KEYS_MAX..KEYS_MAX + 1_000).contains(&keys), "{keys} keys");
    let grown = metric(&node, "process_resident_memory_bytes").await.saturating_sub(before);
    println!("{grown} bytes more for {keys} keys");
    assert!(grown < KEYS_MAX * 64 + (64 << 20), "{grown} bytes for {keys} keys");
    // In the full domain, new keys get the failure mode and existing keys are decided normally.
    let reply = node.http().post("/v1/check", &check("flooded", &[("user", "new")])).await;
    assert!(reply.text().contains("\"degraded\":true"), "{}", reply.text());
    let reply = node.http().post("/v1/check", &check("flooded", &[("user", "7")])).await;
    assert!(!reply.text().contains("\"degraded\":true"), "{}", reply.text());
}
