//! Three whole nodes in this process, over loopback and real disks.

use std::sync::atomic::AtomicU16;

use leasehold_model::ShardId;
use tempfile::TempDir;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::*;
use crate::config::{ClusterConfig, Config};

/// The timeout for any awaited condition.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Several clusters would starve each other on a small machine.
static ONE_CLUSTER_AT_A_TIME: Semaphore = Semaphore::const_new(1);

/// An address that stays free while its server is down: a loopback IP unique to this process, and a port below the ephemeral
/// range.
fn own_address() -> SocketAddr {
    static NEXT: AtomicU16 = AtomicU16::new(10_000);
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    ([127, 0x40 | (high & 0x3f), middle, low], NEXT.fetch_add(1, Relaxed)).into()
}

/// Nodes `a`, `b` and `c` of one cluster, with the configuration that each was started with.
pub(super) struct ThreeNodes {
    configs: Vec<Config>,
    pub(super) nodes: Vec<Option<Node>>,
    _data: TempDir,
    _permit: SemaphorePermit<'static>,
}

impl ThreeNodes {
    async fn configured(rules: &str) -> Self {
        let permit = ONE_CLUSTER_AT_A_TIME.acquire().await.expect("never closed");
        let data = tempfile::tempdir().expect("a temporary folder");
        let path = data.path().join("rules.yaml");
        std::fs::write(&path, rules).expect("written");
        let addresses: Vec<_> = (0..3).map(|_| (own_address(), own_address())).collect();
        let seeds: Vec<_> = addresses.iter().map(|(peers, _)| peers.to_string()).collect();
        let config = |(name, (peers, gossip)): (&str, &(SocketAddr, SocketAddr))| {
            let mut cluster = ClusterConfig::new("test", data.path().join(name), seeds.clone());
            cluster.node = Some(name.to_owned());
            cluster.peers.listen = *peers;
            cluster.gossip.listen = *gossip;
            cluster.shards = 4;
            let mut config =
                Config { rules: Some(path.clone()), cluster: Some(cluster), ..Config::default() };
            config.clients.listen.set_port(0);
            config.admin.listen.set_port(0);
            config
        };
        let configs = ["a", "b", "c"].into_iter().zip(&addresses).map(config).collect();
        Self { configs, nodes: vec![None, None, None], _data: data, _permit: permit }
    }

    pub(super) async fn start(rules: &str) -> Self {
        Self::start_with(rules, |_, _| {}).await
    }

    /// Like `start`, with a change to each node's configuration.
    pub(super) async fn start_with(rules: &str, change: impl Fn(usize, &mut ClusterConfig)) -> Self {
        let mut three = Self::configured(rules).await;
        for index in 0..3 {
            let cluster = three.configs[index].cluster.as_mut().expect("it is of one");
            change(index, cluster);
            three.start_node(index).await;
        }
        three.ready().await;
        three
    }

    async fn start_node(&mut self, index: usize) {
        let node = Node::start(self.configs[index].clone()).await.expect("it starts");
        self.nodes[index] = Some(node);
    }

    fn running(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().flatten()
    }

    /// Waits until every running node is ready.
    async fn ready(&self) {
        wait_until_nothing_missing(async || self.running().find_map(Node::not_ready)).await;
    }

    pub(super) async fn admin_request(
        &self,
        index: usize,
        method: &str,
        path: &str,
        body: &str,
    ) -> (u16, String) {
        let node = self.nodes[index].as_ref().expect("it runs");
        http_request(node.admin_addr(), method, path, body).await
    }

    pub(super) async fn move_leader(&self, ShardId(shard): ShardId, to: &str) {
        let (path, body) = (format!("/v1/shards/{shard}/leader"), format!(r#"{{"to":"{to}"}}"#));
        // A move is refused during an election.
        wait_until_nothing_missing(async || {
            let (status, answer) = self.admin_request(0, "POST", &path, &body).await;
            assert!(status == 200 || status == 409, "{answer}");
            (status != 200).then_some(answer)
        })
        .await;
    }

    async fn check(&self, index: usize, user: &str) -> u16 {
        let node = self.nodes[index].as_ref().expect("it runs");
        let body = format!(r#"{{"domain":"d","attributes":{{"user":"{user}"}}}}"#);
        http_request(node.client_addr(), "POST", "/v1/check", &body).await.0
    }

    /// Polls the cluster status until `wanted` accepts it.
    async fn wait_for_status(&self, index: usize, wanted: impl Fn(&str) -> bool) {
        wait_until_nothing_missing(async || {
            let (_, body) = self.admin_request(index, "GET", "/v1/cluster", "").await;
            (!wanted(&body)).then_some(body)
        })
        .await;
    }

    pub(super) async fn stop(mut self) {
        for node in self.nodes.iter_mut().filter_map(Option::take) {
            assert!(node.drain().await);
        }
    }
}

/// Polls `missing`, which describes what has not happened yet.
pub(super) async fn wait_until_nothing_missing(missing: impl AsyncFn() -> Option<String>) {
    let started = crate::clock::boot();
    while let Some(missing) = missing().await {
        let waited = crate::clock::boot().since(started);
        assert!(u128::from(waited.0) < WAIT_TIMEOUT.as_nanos(), "after {waited} still: {missing}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Leasing is off, so counts are exact through any node and immediately after a reset.
fn daily_limit_per_user(limit: u64) -> String {
    format!(
        "domain: d\nlimits:\n  - {{ name: a, per: [user], limit: {limit}/day, on_unavailable: deny, lease: never }}\n"
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_share_one_counter() {
    let three = ThreeNodes::start(&daily_limit_per_user(10)).await;
    for user in ["u", "v", "w", "x"] {
        let mut statuses = Vec::new();
        for round in 0..12 {
            statuses.push(three.check(round % 3, user).await);
        }
        assert_eq!(statuses, [[200; 10].as_slice(), &[429; 2]].concat(), "{user}");
    }
    let node = three.nodes[0].as_ref().expect("it runs");
    let peek = r#"{"domain":"d","attributes":{"user":"u"}}"#;
    assert_eq!(http_request(node.client_addr(), "POST", "/v1/peek", peek).await.0, 429);
    assert!(http_request(node.client_addr(), "POST", "/v1/reset", peek).await.1.contains(r#""reset":1"#));
    assert_eq!(three.check(1, "u").await, 200);
    let lines = [
        "leasehold_cluster_member 1",
        "leasehold_cluster_replicas 4",
        "leasehold_cluster_shards_leaderless 0",
        "leasehold_cluster_shards_misplaced 0",
        "leasehold_cluster_members_unreachable 0",
        "leasehold_cluster_log_full 0",
        r#"leasehold_cluster_gossip_dropped_total{reason="forged"} 0"#,
    ];
    wait_until_nothing_missing(async || {
        let (_, page) = three.admin_request(2, "GET", "/metrics", "").await;
        let missing = lines.iter().find(|line| !page.lines().any(|found| found == **line));
        missing.map(|line| format!("{line} is not on\n{page}"))
    })
    .await;
    three.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_quorum_shows_that_in_its_metrics() {
    let mut three = ThreeNodes::start(&daily_limit_per_user(1)).await;
    for node in three.nodes[..2].iter_mut().filter_map(Option::take) {
        node.drain().await;
    }
    wait_until_nothing_missing(async || {
        let (_, page) = three.admin_request(2, "GET", "/metrics", "").await;
        let lines = ["leasehold_cluster_shards_leaderless 4", "leasehold_cluster_members_unreachable 2"];
        (!lines.iter().all(|line| page.lines().any(|found| found == *line))).then_some(page)
    })
    .await;
    three.nodes[2].take().expect("it runs").drain().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rule_changes_reach_all_nodes_in_order_and_a_stale_version_conflicts() {
    let three = ThreeNodes::start(&daily_limit_per_user(1)).await;
    for (index, n) in (0..3).zip(2_u64..) {
        let (status, answer) =
            three.admin_request(index, "PUT", "/v1/rules/d", &daily_limit_per_user(n)).await;
        assert!(status == 200 && answer.contains(&format!("etag: \"{n}\"")), "{answer}");
        let (_, here) = three.admin_request(index, "GET", "/v1/rules/d", "").await;
        assert!(here.contains(&format!("limit: {n}/day")), "not in force where it was put: {here}");
    }
    wait_until_nothing_missing(async || {
        let versions: Vec<_> = three.running().map(|node| node.rules().version.0).collect();
        (versions != [4, 4, 4]).then(|| format!("{versions:?}"))
    })
    .await;
    let wrong = daily_limit_per_user(5).replace("/day", "/fortnight");
    assert_eq!(three.admin_request(1, "PUT", "/v1/rules/d", &wrong).await.0, 400);
    let late = put_rules_if_version(three.nodes[1].as_ref().expect("it runs").admin_addr(), "3").await;
    assert!(late.starts_with("HTTP/1.1 412"), "{late}");
    let in_time = put_rules_if_version(three.nodes[1].as_ref().expect("it runs").admin_addr(), "4").await;
    assert!(in_time.starts_with("HTTP/1.1 200"), "{in_time}");
    let (_, audit) = three.admin_request(2, "GET", "/v1/audit", "").await;
    assert!(
        audit.contains("operator at 127.0.0.1") && audit.contains("rules of d set, version 4"),
        "{audit}"
    );
    three.stop().await;
}

/// Puts other rules if a version is in force.
async fn put_rules_if_version(admin: SocketAddr, version: &str) -> String {
    let text = daily_limit_per_user(9);
    let mut stream = TcpStream::connect(admin).await.expect("it accepts");
    let request = format!(
        "PUT /v1/rules/d HTTP/1.1\r\nhost: node\r\nconnection: close\r\nif-match: \"{version}\"\r\n\
         content-length: {}\r\n\r\n{text}",
        text.len()
    );
    stream.write_all(request.as_bytes()).await.expect("it reads");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.expect("it answers");
    answer
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bootstrapping_node_names_the_missing_seeds_and_decides_nothing() {
    let mut three = ThreeNodes::configured(&daily_limit_per_user(10)).await;
    three.start_node(0).await;
    let node = three.nodes[0].as_ref().expect("it runs");
    wait_until_nothing_missing(async || match http_request(node.client_addr(), "GET", "/readyz", "").await {
        (503, answer) if answer.contains("waiting") => None,
        (_, answer) => Some(answer),
    })
    .await;
    assert_eq!(three.check(0, "u").await, 503);
    assert_eq!(three.admin_request(0, "GET", "/v1/cluster", "").await.0, 503);
    assert_eq!(three.admin_request(0, "PUT", "/v1/rules/d", &daily_limit_per_user(3)).await.0, 503);
    three.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standalone_node_refuses_the_directory_of_a_clusters_node() {
    let mut three = ThreeNodes::start(&daily_limit_per_user(1)).await;
    assert!(three.nodes[0].take().expect("it runs").drain().await);
    let mut config = three.configs[0].clone();
    config.data = config.cluster.take().map(|cluster| cluster.data);
    let error = Node::start(config).await.expect_err("refused").to_string();
    assert!(error.starts_with("data: ") && error.contains("belongs to a node of a cluster"), "{error}");
    three.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_proposes_its_rules_to_a_cluster_bootstrapped_without_any() {
    let mut three = ThreeNodes::configured(&daily_limit_per_user(1)).await;
    let rules_path = three.configs[2].rules.clone();
    for index in 0..3 {
        three.configs[index].rules = None;
        three.start_node(index).await;
    }
    three.ready().await;
    assert!(three.nodes[2].take().expect("it runs").drain().await);
    three.configs[2].rules = rules_path;
    three.start_node(2).await;
    three.ready().await;
    wait_until_nothing_missing(async || {
        let versions: Vec<_> = three.running().map(|node| node.rules().version.0).collect();
        (versions != [1, 1, 1]).then(|| format!("{versions:?}"))
    })
    .await;
    assert_eq!([three.check(0, "u").await, three.check(1, "u").await], [200, 429]);
    three.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn looking_up_a_request_id_reports_its_outcome_and_charges_nothing() {
    let three = ThreeNodes::start(&daily_limit_per_user(1)).await;
    let client = three.nodes[0].as_ref().expect("it runs").client_addr();
    let check = async |id: &str| {
        let body = format!(r#"{{"domain":"d","attributes":{{"user":"u"}},"request_id":"{id}"}}"#);
        http_request(client, "POST", "/v1/check", &body).await.0
    };
    // Any node can answer, whichever leads the shard. Looking up an unknown id charges nothing.
    let look_up = async |index: usize, id: &str| {
        let found = async || {
            let (_, answer) =
                three.admin_request(index, "GET", &format!("/v1/requests/{id}?domain=d"), "").await;
            let (_, body) = answer.split_once("\r\n\r\n").expect("a head and a body");
            let body: serde_json::Value = serde_json::from_str(body).expect("JSON");
            (body["shards_unanswered"] == 0).then(|| body["parts"].clone())
        };
        for _ in 0..100 {
            if let Some(parts) = found().await {
                return parts;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        panic!("some shard has no leader");
    };
    assert_eq!(look_up(1, "first").await, serde_json::json!([]));
    assert_eq!([check("first").await, check("second").await], [200, 429]);
    for index in 0..3 {
        let (first, second) = (look_up(index, "first").await, look_up(index, "second").await);
        assert_eq!((&first[0]["admitted"], &first[0]["counters"]), (&true.into(), &1.into()), "{first}");
        assert_eq!(second[0]["admitted"], false, "{second}");
    }
    three.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_sees_moves_and_drains() {
    let three = ThreeNodes::start(&daily_limit_per_user(10)).await;
    three.wait_for_status(1, |body| !body.contains(r#""leader":null"#)).await;
    let (status, body) = three.admin_request(2, "GET", "/v1/cluster?hashes=true", "").await;
    assert!(status == 200 && body.matches(r#""standing":"active""#).count() == 3, "{body}");
    assert!(body.contains(r#""hash":{"#), "{body}");
    assert_eq!(three.admin_request(0, "POST", "/v1/shards/1/leader", "").await.0, 400);
    let (status, answer) = post(&three, "/v1/shards/9/leader", r#"{"to":"b"}"#).await;
    assert!(status == 404 && answer.contains("0 to 3"), "{answer}");
    assert_eq!(post(&three, "/v1/shards/1/leader", r#"{"to":"nobody"}"#).await.0, 404);
    three.move_leader(ShardId(1), "b").await;
    let (status, answer) = three.admin_request(0, "DELETE", "/v1/members/c", "").await;
    assert!(status == 409 && answer.contains("c still holds"), "{answer}");
    assert_eq!(post(&three, "/v1/members/c", r#"{"standing":"draining"}"#).await.0, 200);
    three.wait_for_status(1, |body| body.contains(r#""standing":"draining""#)).await;
    assert_eq!(post(&three, "/v1/members/c", r#"{"standing":"active"}"#).await.0, 200);
    three.wait_for_status(1, |body| !body.contains(r#""standing":"draining""#)).await;
    three.stop().await;
}

async fn post(three: &ThreeNodes, path: &str, body: &str) -> (u16, String) {
    let node = three.nodes[0].as_ref().expect("it runs");
    http_request(node.admin_addr(), "POST", path, body).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drained_node_causes_no_outage_and_restarts_with_its_counters() {
    let mut three = ThreeNodes::start(&daily_limit_per_user(10)).await;
    for _ in 0..4 {
        assert_eq!(three.check(0, "u").await, 200);
    }
    for index in 0..3 {
        let node = three.nodes[index].take().expect("it runs");
        assert!(node.drain().await);
        let others: Vec<_> = (0..3).filter(|other| *other != index).collect();
        let user = format!("v{index}");
        assert_eq!([three.check(others[0], &user).await, three.check(others[1], &user).await], [200, 200]);
        let started = tokio::time::Instant::now();
        three.start_node(index).await;
        // Its port opens once it can decide.
        assert!(started.elapsed() >= crate::node::REJOIN_TIMEOUT || three.check(index, &user).await == 200);
        three.ready().await;
    }
    let mut statuses = Vec::new();
    for round in 0..7 {
        statuses.push(three.check(round % 3, "u").await);
    }
    assert_eq!(statuses, [200, 200, 200, 200, 200, 200, 429]);
    three.stop().await;
}
