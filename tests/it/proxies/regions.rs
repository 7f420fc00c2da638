//! Global limits in three regions, measured at the application behind an Envoy in each.
//!
//! By default one short case is asserted. `LEASEHOLD_TRACE=/path/to/trace.csv` selects the measuring mode: three nodes in
//! each region, Envoy's default timeout, and a table of results. With `LEASEHOLD_RULES=/path/to/rules.yaml`
//! it compares the regions with a standalone node under those rules instead.

#![expect(clippy::print_stdout, reason = "the table is the result")]

mod rule_file;

use std::time::Duration;
use std::{env, fs};

use futures_util::future::join_all;
use leasehold_tests::regions::Regions;
use tokio::time::{Instant, sleep_until};

use super::client::{Client, Outcome};
use super::oracle::Bucket;
use super::proxy::{Config, Kind, Proxy, Timeout};
use super::replay::score::Score;
use super::replay::trace::{self, Trace};

/// The prefix of the API key selects the rules.
const RULES: &str = "
domain: envoy
limits:
  - { name: minute, when: { api_key: 'minute*' }, per: [api_key], limit: 100/min }
  - { name: tenant, when: { api_key: 'minute, tenant*' }, limit: 1000/second }
  - { name: second, when: { api_key: 'second*' }, per: [api_key], limit: 100/second }
  - { name: small, when: { api_key: 'small*' }, per: [api_key], limit: 5/min, on_unavailable: deny }
";
const MINUTE: Rule = Rule("minute", Bucket { burst: 100, interval_ns: 600_000_000 });
const WITH_TENANT: Rule = Rule("minute, tenant", MINUTE.1);
const SECOND: Rule = Rule("second", Bucket { burst: 100, interval_ns: 10_000_000 });
const SMALL: Rule = Rule("small", Bucket { burst: 5, interval_ns: 12_000_000_000 });

const SENT_BYTES: &str = "leasehold_replication_sent_bytes_total";

const TABLE_HEAD: &str = "\
| case | requests | exact limiter admits | admitted | overshoot | false denials | failed open | p50 / p99 ms | within 20 ms | bytes between regions per request |
|---|--:|--:|--:|--:|--:|--:|--:|--:|--:|";

#[derive(Clone, Copy)]
struct Rule(&'static str, Bucket);

struct Deployment {
    proxy: Proxy,
    regions: Regions,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn global_limits_hold_in_three_regions() {
    let Ok(path) = env::var("LEASEHOLD_TRACE") else { return Box::pin(verify()).await };
    let trace =
        fs::read_to_string(&path).map_err(|error| error.to_string()).and_then(|csv| trace::parse(&csv));
    let trace = trace.unwrap_or_else(|error| panic!("LEASEHOLD_TRACE={path}: {error}"));
    match env::var("LEASEHOLD_RULES") {
        Ok(path) => {
            let rules =
                fs::read_to_string(&path).unwrap_or_else(|error| panic!("LEASEHOLD_RULES={path}: {error}"));
            Box::pin(rule_file::compare(&rules, &trace)).await;
        }
        Err(_) => Box::pin(measure(&trace)).await,
    }
}

async fn verify() {
    let Some(deployment) = Deployment::start(1, Some(4), Timeout::Long).await else { return };
    let bursts = deployment.play("bursts", SMALL, &vec![vec![0; 20]; 3], |client, _| client).await;
    assert!(bursts.overshoot == 0 && bursts.admitted >= 15, "{bursts}");
}

async fn measure(trace: &Trace) {
    let Some(mut deployment) = Deployment::start(3, None, Timeout::EnvoyDefault).await else { return };
    let every = |step_ms: usize, seconds: u64| (0..seconds * 1_000).step_by(step_ms).collect::<Vec<u64>>();
    let users = |count: u64| -> Trace {
        (0..300).map(|user| (0..count).map(|n| user * 7 + n * 2_100).collect()).collect()
    };
    let (stays, moves) = (|client, _| client, |_, offset_ms| (offset_ms / 10_000) as usize);
    // Opens the proxies' connections.
    deployment.play("warm-up", MINUTE, &users(2), stays).await;

    println!("\n{TABLE_HEAD}");
    deployment.play("300 users at `100/min`, first requests", MINUTE, &users(1), stays).await;
    deployment.play("300 users at `100/min`", MINUTE, &users(10), stays).await;
    deployment.play("the same with a tenant limit of `1000/second`", WITH_TENANT, &users(10), stays).await;
    deployment.play("the trace at `100/min`", MINUTE, trace, stays).await;
    deployment
        .play(
            "`5/min`, `deny`: a burst of 50 in each region, of three users",
            SMALL,
            &vec![every(20, 1); 3],
            stays,
        )
        .await;
    deployment
        .play(
            "`5/min`, `deny`: 30 users send 5 requests, a second apart",
            SMALL,
            &(0..30).map(|user| (0..5).map(|n| user * 33 + n * 1_000).collect()).collect(),
            stays,
        )
        .await;
    deployment.play("one user sends 300/min in one region", MINUTE, &vec![every(200, 40)], stays).await;
    deployment.play("the same, in another region every 10 s", MINUTE, &vec![every(200, 40)], moves).await;
    deployment
        .play("one user sends 125/s in one region, at `100/second`", SECOND, &vec![every(8, 20)], stays)
        .await;

    deployment.regions.cut_off(0);
    let cut_at = Instant::now();
    deployment.play("a region is cut off: 300 users in all three", MINUTE, &users(10), stays).await;
    deployment.regions.nodes(0).for_each(|node| deployment.regions.cluster.kill(node));
    sleep_until(cut_at + Duration::from_secs(30)).await;
    deployment
        .play(
            "30 s later it is dead: one user sends 125/s at `100/second`",
            SECOND,
            &vec![every(8, 20)],
            |_, _| 1,
        )
        .await;
    deployment
        .play("a region is dead: 300 users in the other two", MINUTE, &users(10), |client, _| 1 + client % 2)
        .await;
}

impl Deployment {
    async fn start(nodes_each: u32, shards: Option<u32>, timeout: Timeout) -> Option<Self> {
        let mut regions = Regions::prepare(3, nodes_each, shards, RULES).await;
        regions.start().await;
        let configs =
            regions.sidecars.iter().map(|sidecar| Config::new(Kind::Envoy, sidecar.clients, timeout));
        Some(Self { proxy: Proxy::start(configs.collect()).await?, regions })
    }

    /// Plays the trace with fresh keys, and prints a row. `region` is that of a client's request at an offset.
    async fn play(
        &self,
        case: &str,
        Rule(prefix, bucket): Rule,
        trace: &Trace,
        region: impl Fn(usize, u64) -> usize,
    ) -> Score {
        let bytes = self.regions.sum(SENT_BYTES).await;
        let start = Instant::now() + Duration::from_millis(200);
        let play_client = async |(id, offsets_ms): (usize, &Vec<u64>)| {
            let client = Client::new(&self.proxy).with("x-api-key", format!("{prefix}: {case}: {id}"));
            let send = async |&offset_ms: &u64| {
                sleep_until(start + Duration::from_millis(offset_ms)).await;
                client.via(region(id, offset_ms)).get("/").await
            };
            join_all(offsets_ms.iter().map(send)).await
        };
        let outcomes: Vec<Vec<Outcome>> = join_all(trace.iter().enumerate().map(play_client)).await;
        let all = || outcomes.iter().flatten();
        let per = |count: u64, of: f64| count as f64 * of / all().count() as f64;
        let in_time =
            all().filter(|outcome| outcome.answered_ns - outcome.sent_ns <= 20_000_000).count() as u64;
        let (score, bytes) =
            (Score::new(bucket, &outcomes, true), self.regions.sum(SENT_BYTES).await - bytes);
        println!("| {case} | {score} | {:.1} % | {:.0} |", per(in_time, 100.0), per(bytes, 1.0));
        score
    }
}
