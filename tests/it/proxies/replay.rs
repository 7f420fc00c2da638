//! Replays traffic through every proxy to three nodes, and reports overshoot and false denials at the application.
//!
//! Each proxy runs twice, with a sidecar each, and a client's requests alternate between the two. By default the traffic
//! is generated and the result is asserted. `LEASEHOLD_TRACE=/path/to/trace.csv` selects the measuring mode: that trace,
//! real timeouts, a minute per scenario, and a table instead of assertions. See `docs/internals/testing.md`.

#![expect(clippy::print_stdout, reason = "the table is the result")]

pub(super) mod score;
pub(super) mod trace;

use std::net::SocketAddr;
use std::time::Duration;
use std::{env, fs};

use futures_util::future::join_all;
use leasehold_tests::TestCluster;
use tokio::time::{Instant, sleep, sleep_until};

use super::backend::{Sidecar, cluster};
use super::client::{Client, Outcome, WAIT_MAX};
use super::oracle::Bucket;
use super::proxy::{Config, KINDS, Kind, Proxy, Timeout};
use score::{Score, TABLE_HEAD};
use trace::{SLICE_MS, Trace};

const SECOND_NS: u64 = 1_000_000_000;

/// A proxy and the failure mode of the rule that its traffic falls under.
struct Route<'a> {
    label: String,
    proxy: &'a Proxy,
    on_unavailable: &'static str,
    /// It plays every nth client of the trace.
    stride: usize,
}

struct Deployment {
    bucket: Bucket,
    sidecars: [Sidecar; 2],
    cluster: TestCluster,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_application_receives_what_an_exact_limiter_admits() {
    let Ok(path) = env::var("LEASEHOLD_TRACE") else { return Box::pin(verify()).await };
    let trace =
        fs::read_to_string(&path).map_err(|error| error.to_string()).and_then(|csv| trace::parse(&csv));
    Box::pin(measure(&trace.unwrap_or_else(|error| panic!("LEASEHOLD_TRACE={path}: {error}")))).await;
}

async fn verify() {
    // Too small a burst to be leased: a recall has a time limit, so its false denials depend on the machine.
    let mut deployment = Deployment::start(Bucket { burst: 8, interval_ns: 3600 * SECOND_NS }, Some(2)).await;
    let proxies = deployment.proxies(Timeout::Long).await;
    let routes: Vec<_> = proxies.iter().map(|proxy| Route::new(proxy.kind.name(), proxy, "deny")).collect();
    let (bucket, trace) = (deployment.bucket, trace::long_tail());
    println!("{TABLE_HEAD}");
    for route in routes.chunks(1) {
        let score = replay("healthy", route, &trace, bucket).await.remove(0);
        assert_eq!((score.overshoot, score.false_denials, score.admitted), (0, 0, score.exact));
    }
    let leader = deployment.cluster.wait_for_leader_of(0, WAIT_MAX).await;
    let fault = async {
        sleep(Duration::from_millis(300)).await;
        deployment.cluster.kill(leader);
    };
    // `deny` may refuse legal requests during the election, but must not over-admit.
    for score in tokio::join!(replay("leader killed", &routes, &trace, bucket), fault).0 {
        assert!(score.overshoot == 0 && score.admitted > 0, "{score}");
    }
}

async fn measure(trace: &Trace) {
    let mut deployment = Deployment::start(Bucket { burst: 10, interval_ns: 6 * SECOND_NS }, None).await;
    let proxies = deployment.proxies(Timeout::Shipped).await;
    let envoy = start_proxy(Kind::Envoy, &deployment.sidecar_addresses(), Timeout::EnvoyDefault).await;
    let direct = start_proxy(Kind::Envoy, &[deployment.cluster.clients(0)], Timeout::EnvoyDefault).await;
    let mut routes: Vec<_> =
        proxies.iter().map(|proxy| Route::new(proxy.kind.name(), proxy, "best_effort").sampled()).collect();
    routes.extend(envoy.iter().map(|proxy| Route::new("envoy 20 ms", proxy, "best_effort")));
    routes.extend(direct.iter().map(|proxy| Route::new("envoy 20 ms, no sidecar", proxy, "best_effort")));

    let bucket = deployment.bucket;
    println!("\n{TABLE_HEAD}");
    replay("healthy", &routes, trace, bucket).await;
    tokio::join!(replay("1 of 3 nodes down", &routes, trace, bucket), deployment.outage(&[1]));
    for mode in ["allow", "deny"] {
        routes.extend(envoy.iter().map(|proxy| Route::new("envoy 20 ms", proxy, mode).sampled()));
    }
    tokio::join!(replay("2 of 3 nodes down", &routes, trace, bucket), deployment.outage(&[1, 2]));
}

/// Plays the trace on all routes at once, with fresh keys, and prints a row for each.
async fn replay(scenario: &str, routes: &[Route<'_>], trace: &Trace, bucket: Bucket) -> Vec<Score> {
    let start = Instant::now() + Duration::from_millis(200);
    // Staggered, so that the routes' copies of a burst do not coincide.
    let play =
        |(route, index)| Route::play(route, scenario, trace, start + Duration::from_millis(37) * index);
    let outcomes = join_all(routes.iter().zip(0..).map(play)).await;
    let judge = |(route, outcomes): (&Route<'_>, Vec<_>)| {
        let score = Score::new(bucket, &outcomes, route.proxy.kind != Kind::Traefik);
        println!("| {scenario} | {}, `{}` | {score} |", route.label, route.on_unavailable);
        score
    };
    routes.iter().zip(outcomes).map(judge).collect()
}

async fn start_proxy(kind: Kind, backends: &[SocketAddr], timeout: Timeout) -> Option<Proxy> {
    Proxy::start(backends.iter().map(|backend| Config::new(kind, *backend, timeout)).collect()).await
}

impl<'a> Route<'a> {
    fn new(label: &str, proxy: &'a Proxy, on_unavailable: &'static str) -> Self {
        Self { label: label.to_owned(), proxy, on_unavailable, stride: 1 }
    }

    /// Plays a fifth of the clients. The whole trace on every route would measure a saturated machine.
    fn sampled(self) -> Self {
        Self { stride: 5, ..self }
    }

    /// Sends each request at its time, without waiting for earlier responses.
    async fn play(&self, scenario: &str, trace: &Trace, start: Instant) -> Vec<Vec<Outcome>> {
        let play_client = async |(id, offsets_ms): (usize, &Vec<u64>)| {
            let key = format!("{}: {scenario}: {}: {id}", self.on_unavailable, self.label);
            let client = Client::new(self.proxy).with("x-api-key", key);
            let send = async |(turn, offset_ms): (usize, &u64)| {
                sleep_until(start + Duration::from_millis(*offset_ms)).await;
                client.via(id + turn).get("/").await
            };
            join_all(offsets_ms.iter().enumerate().map(send)).await
        };
        join_all(trace.iter().step_by(self.stride).enumerate().map(play_client)).await
    }
}

impl Deployment {
    /// One rule per failure mode; the prefix of the API key selects it.
    async fn start(bucket: Bucket, shards: Option<u32>) -> Self {
        let limit = format!("limit: {}/hour, burst: {}", 3600 * SECOND_NS / bucket.interval_ns, bucket.burst);
        let rules = ["allow", "deny", "best_effort"].map(|mode| {
            format!("- {{ name: {mode}, when: {{ api_key: '{mode}*' }}, per: [api_key], {limit}, on_unavailable: {mode} }}\n")
        });
        let cluster =
            cluster(shards, |kind| format!("domain: {}\nlimits:\n{}", kind.name(), rules.concat())).await;
        Self { bucket, sidecars: [Sidecar::start(&cluster), Sidecar::start(&cluster)], cluster }
    }

    fn sidecar_addresses(&self) -> [SocketAddr; 2] {
        self.sidecars.each_ref().map(|sidecar| sidecar.clients)
    }

    async fn proxies(&self, timeout: Timeout) -> Vec<Proxy> {
        let sidecars = self.sidecar_addresses();
        join_all(KINDS.map(|kind| start_proxy(kind, &sidecars, timeout)))
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    /// Keeps `nodes` dead for the middle third of a slice.
    async fn outage(&mut self, nodes: &[usize]) {
        let third = Duration::from_millis(SLICE_MS / 3);
        sleep(third).await;
        // Killing waits for the process; that pause delays requests, but they are timed when they are sent.
        nodes.iter().for_each(|node| self.cluster.kill(*node));
        sleep(third).await;
        nodes.iter().for_each(|node| self.cluster.restart(*node));
        self.cluster.wait_until_all_ready().await;
    }
}
