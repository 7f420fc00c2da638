//! Leasehold in place of envoyproxy/ratelimit: its files, environment, responses and metrics.

mod connections;
mod replicas;
mod two_steps;
mod xds;

use std::fs;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use http::Method;
use leasehold_tests::binary::leasehold;
use leasehold_tests::cluster::Plan;
use leasehold_tests::example::with_addresses;
use leasehold_tests::files::rename_over;
use leasehold_tests::{
    Deadline, Http, Process, Reply, TestCluster, TestEdge, TestNode, Upstream, localhost_port, require,
};
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

const CONFIG: &str = include_str!("ratelimit/config.yaml");
const NATIVE: &str = "domain: api\nlimits: [{ name: a, limit: 1/s }]\n";
const STARTED_WITHIN: Duration = Duration::from_secs(30);

/// The binary, started as a container of envoyproxy/ratelimit starts its own.
struct Service {
    process: Process,
    http: SocketAddr,
    grpc: SocketAddr,
    metrics: SocketAddr,
    folder: TempDir,
}

impl Service {
    fn spawn(files: &[&str], variables: &[(&str, &str)]) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        write_files(&folder.path().join("ratelimit/config"), files);
        let (http, grpc, metrics) = (localhost_port(), localhost_port(), localhost_port());
        let mut command = Command::new(leasehold());
        command
            .arg0("/bin/ratelimit")
            .arg("--quotaRateLimitServiceAddr=as-envoy-ai-gateway-passes-it")
            .env("RUNTIME_ROOT", folder.path())
            .env("RUNTIME_SUBDIRECTORY", "ratelimit");
        for (host, port, address) in [("HOST", "PORT", http), ("GRPC_HOST", "GRPC_PORT", grpc)] {
            command.env(host, address.ip().to_string()).env(port, address.port().to_string());
        }
        command
            .env("DEBUG_PORT", "0")
            .env("USE_PROMETHEUS", "true")
            .env("PROMETHEUS_ADDR", metrics.to_string());
        let process = Process::spawn("ratelimit", command.envs(variables.iter().copied()));
        Self { process, http, grpc, metrics, folder }
    }

    fn start(files: &[&str], variables: &[(&str, &str)]) -> Self {
        let mut service = Self::spawn(files, variables);
        service.process.wait_for_port(service.http, STARTED_WITHIN);
        service
    }
}

/// Replaces each file atomically, so that a server that watches the folder never reads an empty one.
fn write_files(folder: &Path, files: &[&str]) {
    fs::create_dir_all(folder).expect("a new folder");
    for (index, text) in files.iter().enumerate() {
        rename_over(&folder.join(format!("{index}.yaml")), text);
    }
}

/// Calls `/json` with one descriptor for each entry.
async fn call(server: SocketAddr, hits: u32, entries: &[(&str, &str)]) -> Reply {
    let descriptors: Vec<_> =
        entries.iter().map(|(key, value)| json!({ "entries": [{ "key": key, "value": value }] })).collect();
    let body = json!({ "domain": "edge", "hitsAddend": hits, "descriptors": descriptors }).to_string();
    Http::new(server).send(Method::POST, "/json", &[("x-request-timeout-ms", "5000")], body.into()).await
}

/// The HTTP status, then the code and the remaining hits of each descriptor.
async fn codes(server: SocketAddr, hits: u32, entries: &[(&str, &str)]) -> String {
    let reply = call(server, hits, entries).await;
    let status = |status: &Value| {
        format!(
            ", {} {}",
            status["code"].as_str().unwrap_or_default(),
            status["limitRemaining"].as_u64().unwrap_or(0)
        )
    };
    let statuses: String = reply.json()["statuses"].as_array().into_iter().flatten().map(status).collect();
    format!("{}{statuses}", reply.status.as_u16())
}

/// A rule file that allows each user `requests` a year.
fn per_user(requests: u32) -> String {
    format!(
        "domain: edge\ndescriptors: [{{ key: user, rate_limit: {{ unit: year, requests_per_unit: {requests} }} }}]\n"
    )
}

/// Waits until the server reports this limit for a user.
async fn wait_for_limit(server: SocketAddr, expected: Option<u64>) {
    let deadline = Deadline::after(STARTED_WITHIN);
    loop {
        let reply = call(server, 1, &[("user", "probe")]).await;
        if reply.status != 503
            && reply.json()["statuses"][0]["currentLimit"]["requestsPerUnit"].as_u64() == expected
        {
            return;
        }
        assert!(!deadline.passed(), "expected {expected:?}: {}", reply.text());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Two servers that share counters count as envoyproxy/ratelimit does.
async fn check_counting(a: SocketAddr, b: SocketAddr) {
    let (ann, models) = (("user", "ann"), [("model", "large"), ("model", "small")]);
    assert_eq!(
        codes(a, 1, &[ann, ("user", "banned"), ("other", "x")]).await,
        "429, OK 2, OVER_LIMIT 0, OK 0"
    );
    assert_eq!(codes(b, 1, &[ann]).await, "200, OK 1", "the refused request counted");
    assert_eq!(codes(a, 5, &[ann]).await, "429, OVER_LIMIT 0");
    assert_eq!(codes(b, 1, &[ann]).await, "429, OVER_LIMIT 0", "the refused hits counted");
    assert_eq!(codes(a, 1, &[ann, ("plan", "gold")]).await, "200, OK 0, OK 4294967295");
    assert_eq!(codes(b, 2, &[("user", "trial")]).await, "200, OK 0");
    assert_eq!(codes(a, 2, &models).await, "200, OVER_LIMIT 0, OK 0");
    assert_eq!(codes(b, 1, &models).await, "429, OVER_LIMIT 0, OVER_LIMIT 0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn envoy_gets_the_limits_and_headers_and_prometheus_the_metrics() {
    let Some(program) = require("envoy") else { return };
    let service = Service::start(&[CONFIG], &[("LIMIT_RESPONSE_HEADERS_ENABLED", "true")]);
    let (upstream, ingress) = (Upstream::start().await, localhost_port());
    let addresses = [
        ("127.0.0.1:10000", ingress),
        ("127.0.0.1:8080", upstream.address),
        ("127.0.0.1:8081", service.grpc),
    ];
    let config = service.folder.path().join("envoy.yaml");
    fs::write(&config, with_addresses(include_str!("ratelimit/envoy.yaml"), ", port_value: ", &addresses))
        .unwrap();
    let mut command = Command::new(program);
    let mut envoy = Process::spawn(
        "envoy",
        command.args(["--concurrency", "1", "--disable-hot-restart", "-c"]).arg(config),
    );
    envoy.wait_for_port(ingress, STARTED_WITHIN);
    for (status, remaining) in [(200, "2"), (200, "1"), (200, "0"), (429, "0")] {
        let reply = Http::new(ingress).send(Method::GET, "/", &[("x-user", "ann")], Bytes::new()).await;
        assert_eq!((reply.status.as_u16(), reply.header("ratelimit-remaining")), (status, Some(remaining)));
        assert_eq!(reply.header("x-ratelimit-limit"), Some(r#"3, 3;w=31536000;name="per user""#));
    }
    let page = Http::new(service.metrics).get("/metrics").await;
    let hits =
        |name| page.metric(&format!(r#"ratelimit_service_rate_limit_{name}{{domain="edge",key1="user"}}"#));
    assert_eq!(["total_hits", "within_limit", "near_limit", "over_limit"].map(hits), [4, 3, 1, 1]);
    assert_eq!(page.metric(r#"ratelimit_service_total_requests{grpc_method="ShouldRateLimit"}"#), 4);
}

#[tokio::test]
async fn one_process_replaces_the_service_and_its_redis() {
    let mut service = Service::start(&[CONFIG], &[("REDIS_AUTH", "hunter2"), ("REDIS_POOL_SIZE", "4")]);
    check_counting(service.http, service.grpc).await;
    for path in ["/healthcheck", "/ready"] {
        assert_eq!(Http::new(service.http).get(path).await.text(), "OK");
    }
    assert_eq!(Http::new(service.http).post("/v1/reset", &json!({})).await.status, 404);
    service.process.wait_for_text("REDIS_AUTH, REDIS_POOL_SIZE", STARTED_WITHIN);
    assert!(!service.process.printed().contains("hunter2"));
}

#[tokio::test]
async fn the_environment_merges_files_and_sets_shadow_mode_and_metadata() {
    let more = "domain: edge\ndescriptors: [{ key: bot, rate_limit: { unit: day } }]\n";
    let variables =
        [("MERGE_DOMAIN_CONFIG", "true"), ("SHADOW_MODE", "1"), ("RESPONSE_DYNAMIC_METADATA", "True")];
    let service = Service::start(&[CONFIG, more], &variables);
    assert_eq!(codes(service.http, 1, &[("bot", "x")]).await, "200, OVER_LIMIT 0");
    assert_eq!(
        call(service.http, 1, &[("bot", "x"); 257]).await.json()["overallCode"],
        "OK",
        "too large to decide"
    );
    for to in ["large", "small"] {
        let answer = call(service.http, 1, &[("model", "large"), ("model", "small")]).await.json();
        assert_eq!(answer["dynamicMetadata"]["metadata"], json!({ "route": { "to": to, "cheap": true } }));
    }
}

#[tokio::test]
async fn in_quota_mode_a_request_is_refused_only_when_all_its_limits_are() {
    let service = Service::start(&[CONFIG], &[("QUOTA_MODE", "true")]);
    let (ann, banned) = (("user", "ann"), ("user", "banned"));
    assert_eq!(codes(service.http, 3, &[banned, ann]).await, "200, OVER_LIMIT 0, OK 0");
    assert_eq!(codes(service.http, 1, &[banned, ann]).await, "429, OVER_LIMIT 0, OVER_LIMIT 0");
    assert_eq!(codes(service.http, 1, &[banned]).await, "429, OVER_LIMIT 0");
    assert_eq!(codes(service.http, 1, &[banned, ("plan", "gold")]).await, "429, OVER_LIMIT 0, OK 4294967295");
    assert_eq!(codes(service.http, 1, &[banned, ("other", "x")]).await, "429, OVER_LIMIT 0, OK 0");
}

#[tokio::test]
async fn one_refusal_exhausts_a_backend_and_the_metadata_names_the_others() {
    let limit = |key, n| {
        format!("{{ key: {key}, quota_mode: true, rate_limit: {{ unit: year, requests_per_unit: {n} }} }}")
    };
    let file = format!(
        "domain: edge\ndescriptors: [{{ key: backend_name, descriptors: [{}, {}] }}]",
        limit("user", 1),
        limit("team", 9)
    );
    let service = Service::start(&[&file], &[("RESPONSE_DYNAMIC_METADATA", "true")]);
    let ask = async |backends: &[&str], user_limit: Value| {
        let descriptor = |backend, key, limit| {
            let entries = json!([{ "key": "backend_name", "value": backend }, { "key": key, "value": "x" }]);
            json!({ "entries": entries, "limit": limit })
        };
        let both =
            |backend| [descriptor(backend, "user", &user_limit), descriptor(backend, "team", &Value::Null)];
        let body =
            json!({ "domain": "edge", "descriptors": backends.iter().flat_map(both).collect::<Value>() });
        let reply = Http::new(service.http).post("/json", &body).await;
        (reply.status.as_u16(), reply.json()["dynamicMetadata"]["passedBackends"].clone())
    };
    let only = |backend| (200, json!([{ "backend_name": backend, "model_name_override": "" }]));
    // A limit that is sent with a descriptor stays in quota mode.
    for user_limit in [Value::Null, json!({ "requestsPerUnit": 1, "unit": "WEEK" })] {
        assert_eq!(ask(&["a"], user_limit.clone()).await, only("a"));
        assert_eq!(ask(&["a", "b"], user_limit.clone()).await, only("b"));
        assert_eq!(ask(&["a", "b"], user_limit).await, (429, json!([])));
    }
}

#[tokio::test]
async fn a_metric_has_the_whole_name_of_a_gateways_route() {
    let route = "httproute/a-long-namespace/a-long-route/rule/0/match/0/host".repeat(2);
    let service = Service::start(&[&per_user(5).replace("user", &format!("{route}, value: {route}"))], &[]);
    call(service.http, 2, &[(&route, &route)]).await;
    let series =
        format!(r#"ratelimit_service_rate_limit_total_hits{{domain="edge",key1="{route}_{route}"}}"#);
    assert_eq!(Http::new(service.metrics).get("/metrics").await.metric(&series), 2);
}

#[tokio::test]
async fn an_invalid_json_call_counts_as_a_service_error() {
    let service = Service::start(&[CONFIG], &[]);
    assert_eq!(Http::new(service.http).post("/json", &json!({ "domain": "" })).await.status, 400);
    let series = r#"ratelimit_service_should_rate_limit_error{err_type="service_error"}"#;
    assert_eq!(Http::new(service.metrics).get("/metrics").await.metric(series), 1);
}

#[tokio::test]
async fn a_process_that_awaits_its_first_rules_is_healthy_but_not_ready() {
    let server = localhost_port().to_string();
    let variables = [
        ("CONFIG_TYPE", "GRPC_XDS_SOTW"),
        ("CONFIG_GRPC_XDS_SERVER_URL", &server),
        ("FORCE_START_WITHOUT_INITIAL_CONFIG", "true"),
    ];
    let (waiting, with_files) = (Service::start(&[], &variables), Service::start(&[], &[]));
    for (service, path, status) in
        [(&waiting, "/healthcheck", 200), (&waiting, "/readyz", 503), (&with_files, "/readyz", 200)]
    {
        assert_eq!(Http::new(service.http).get(path).await.status, status, "{path}");
    }
    let mut client = HealthClient::new(crate::clients::channel(waiting.grpc).await);
    let health = client.check(HealthCheckRequest::default()).await.unwrap();
    assert_eq!(health.into_inner().status(), ServingStatus::Serving);
}

#[tokio::test]
async fn a_process_that_must_have_rules_is_unhealthy_without_them_over_http_and_grpc() {
    let variables = [("HEALTHY_WITH_AT_LEAST_ONE_CONFIG_LOADED", "true")];
    for (files, http, grpc) in
        [(&[][..], 500, ServingStatus::NotServing), (&[CONFIG][..], 200, ServingStatus::Serving)]
    {
        let service = Service::start(files, &variables);
        assert_eq!(Http::new(service.http).get("/healthcheck").await.status, http);
        let mut client = HealthClient::new(crate::clients::channel(service.grpc).await);
        for (name, expected) in [("ratelimit", grpc), ("", ServingStatus::Serving)] {
            let request = || HealthCheckRequest { service: name.to_owned() };
            assert_eq!(client.check(request()).await.unwrap().into_inner().status(), expected, "{name:?}");
            let mut changes = client.watch(request()).await.unwrap().into_inner();
            assert_eq!(changes.message().await.unwrap().unwrap().status(), expected, "{name:?}");
        }
    }
}

#[tokio::test]
async fn a_health_watcher_learns_of_a_stop_and_does_not_delay_it() {
    let mut service = Service::start(&[CONFIG], &[]);
    let mut client = HealthClient::new(crate::clients::channel(service.grpc).await);
    let mut changes = client.watch(HealthCheckRequest::default()).await.unwrap().into_inner();
    assert_eq!(changes.message().await.unwrap().unwrap().status(), ServingStatus::Serving);
    service.process.signal(Signal::TERM);
    assert_eq!(changes.message().await.unwrap().unwrap().status(), ServingStatus::NotServing);
    assert!(changes.message().await.unwrap().is_none());
    let stopped = tokio::task::spawn_blocking(move || service.process.wait(STARTED_WITHIN));
    assert!(stopped.await.unwrap().success());
}

#[tokio::test]
async fn the_environment_adds_headers_and_calendar_windows() {
    let limit =
        |unit, n| format!("{{ key: {unit}, rate_limit: {{ unit: {unit}, requests_per_unit: {n} }} }}");
    let file = format!("domain: edge\ndescriptors: [{}, {}]", limit("month", 9), limit("week", 5));
    let variables = [
        ("LIMIT_PER_UNIT_HEADERS_ENABLED", "true"),
        ("LIMIT_REQUEST_HEADERS_ENABLED", "true"),
        ("LIMIT_REQUEST_REMAINING_HEADER", "x-left"),
        ("WEEK_RATE_LIMIT_RESET_DAY", "monday"),
        ("USE_CALENDAR_YEAR_RATE_LIMIT", "true"),
        ("YEAR_RATE_LIMIT_START_MONTH", "April"),
    ];
    let mut service = Service::start(&[&file], &variables);
    let answer = call(service.http, 2, &[("month", "x"), ("week", "x")]).await.json();
    let header = |key, value| json!({ "key": key, "value": value });
    let per_unit = [
        header("RateLimit-Limit-Months", "9"),
        header("RateLimit-Remaining-Months", "7"),
        header("RateLimit-Limit-Weeks", "5"),
        header("RateLimit-Remaining-Weeks", "3"),
    ];
    assert_eq!(answer["responseHeadersToAdd"], json!(per_unit));
    assert_eq!(answer["requestHeadersToAdd"][1], header("x-left", "3"));
    let left: u64 = answer["requestHeadersToAdd"][2]["value"].as_str().unwrap().parse().unwrap();
    let reset = UNIX_EPOCH.elapsed().unwrap().as_secs() + left;
    // The first Monday was day 4 of the epoch.
    assert_eq!((reset + 43_200) / 86_400 % 7, 4);
    service
        .process
        .wait_for_text("YEAR_RATE_LIMIT_START_MONTH is \"April\"; use one of January", STARTED_WITHIN);
}

#[tokio::test]
async fn a_refused_request_can_spare_its_other_limits_and_the_debug_log_shows_it() {
    let mut service = Service::start(
        &[CONFIG],
        &[("STOP_CACHE_KEY_INCREMENT_WHEN_OVERLIMIT", "true"), ("LOG_LEVEL", "debug")],
    );
    let [ann, bob, cy] = ["ann", "bob", "cy"].map(|name| ("user", name));
    assert_eq!(codes(service.http, 2, &[ann, bob]).await, "200, OK 1, OK 1");
    assert_eq!(codes(service.http, 2, &[ann, cy]).await, "429, OVER_LIMIT 0, OK 3");
    assert_eq!(codes(service.http, 1, &[bob, cy]).await, "200, OK 0, OK 2");
    let descriptor =
        |user, hits| json!({ "entries": [{ "key": "user", "value": user }], "hitsAddend": hits });
    let body = json!({ "domain": "edge", "descriptors": [descriptor("banned", 0), descriptor("dee", 1)] });
    let answer = Http::new(service.http).post("/json", &body).await.json();
    assert_eq!(answer["statuses"][1]["limitRemaining"], 2, "no hit exceeds the limit of 0");
    service.process.wait_for_text("(user=cy)", STARTED_WITHIN);
}

#[tokio::test]
async fn the_folder_may_be_empty_and_have_subfolders() {
    let service = Service::start(&[], &[]);
    let team = service.folder.path().join("ratelimit/config/teams/a");
    write_files(&team, &[CONFIG]);
    wait_for_limit(service.http, Some(3)).await;
    fs::rename(team.join("0.yaml"), team.join("0.yaml.bak")).unwrap();
    wait_for_limit(service.http, None).await;
    fs::write(team.join("limits"), per_user(7)).unwrap();
    wait_for_limit(service.http, Some(7)).await;
}

#[tokio::test]
async fn long_domain_names_and_many_limits_load_from_feature_level_10() {
    let limit =
        |n| format!("- {{ key: user, value: u{n}, rate_limit: {{ unit: year, requests_per_unit: {n} }} }}\n");
    let many = format!("domain: edge\ndescriptors:\n{}", (1..=10_001).map(limit).collect::<String>());
    let domain = "namespace/gateway/".repeat(40);
    let long = per_user(0).replace("edge", &domain);
    let service = Service::start(&[&many, &long], &[]);
    assert_eq!(codes(service.http, 1, &[("user", "u10001")]).await, "200, OK 10000");
    let body = json!({ "domain": domain, "descriptors": [{ "entries": [{ "key": "user", "value": "a" }] }] });
    assert_eq!(Http::new(service.http).post("/json", &body).await.status, 429);
    for text in [many, long] {
        let texts = [("file".into(), text.into())];
        assert_eq!(
            [9, 10].map(|level| leasehold_limit::rules::unsupported_at(level, &texts).is_some()),
            [true, false]
        );
    }
}

#[test]
fn a_setting_that_cannot_be_honoured_stops_the_start() {
    for variable in
        [("CONFIG_TYPE", "ZOOKEEPER"), ("LEASEHOLD_UPSTREAM", "no port"), ("SHADOW_MODE", "maybe")]
    {
        let mut service = Service::spawn(&[CONFIG], &[variable]);
        assert_eq!(service.process.wait(STARTED_WITHIN).code(), Some(2));
        assert!(service.process.printed().contains(variable.0));
    }
}

#[test]
fn an_invalid_optional_setting_is_a_warning() {
    let variables = [
        ("GRPC_MAX_CONNECTION_AGE", "soon"),
        ("STOP_CACHE_KEY_INCREMENT_WHEN_OVERLIMIT", "yes"),
        ("HEALTHY_WITH_AT_LEAST_ONE_CONFIG_LOADED", "on"),
    ];
    let printed = Service::start(&[CONFIG], &variables).process.printed();
    assert!(variables.iter().all(|(name, _)| printed.contains(name)), "{printed}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_and_its_sidecar_enforce_a_folder_that_was_applied() {
    let cluster = TestCluster::start(Plan::of_three(NATIVE)).await;
    let folder = cluster.folder().join("applied");
    write_files(&folder, &[NATIVE, CONFIG]);
    let applied = cluster.run_cli(0, &["rules", "apply", folder.to_str().unwrap()]);
    assert!(applied.status.success(), "{applied:?}");
    let edge = TestEdge::start(cluster.clients(0));
    check_counting(cluster.clients(0), edge.clients).await;
}

#[tokio::test]
async fn an_outage_is_an_error_unless_the_file_declares_a_failure_mode() {
    async fn check(declared: &str, expected: &str) {
        let mut node = TestNode::start(&[CONFIG, declared].concat());
        let edge = TestEdge::start(node.clients);
        node.process.kill();
        assert_eq!(codes(edge.clients, 1, &[("user", "ann")]).await, expected);
    }
    tokio::join!(check("", "503"), check("on_unavailable: best_effort\n", "200, OK 2"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_below_feature_level_4_refuses_the_file() {
    let mut cluster = TestCluster::prepare(Plan::of_three(NATIVE)).await;
    cluster.set_program(2, Some(Path::new(env!("CARGO_BIN_EXE_leasehold-previous"))));
    (0..3).for_each(|node| cluster.restart(node));
    cluster.wait_until_all_ready().await;
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/it/ratelimit/config.yaml");
    let refused = cluster.run_cli(0, &["rules", "apply", file]);
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("leasehold feature-level raise"),
        "{refused:?}"
    );
}
