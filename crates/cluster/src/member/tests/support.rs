//! Test nodes, whose ports stay the same across restarts.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use leasehold_control::Control;
use leasehold_shard::Bounds;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout};

use crate::{Cluster, ClusterConfig, FatalHandler, GossipKey, Phase, StartError, SystemClock};

/// The timeout for every wait.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The argument of [`Cluster::report`].
pub(crate) const WITHOUT_STATE_HASHES: bool = false;

/// Clusters at a time: more would starve each other.
static CLUSTER_PERMITS: Semaphore = Semaphore::const_new(3);

pub(crate) async fn limit_concurrent_clusters() -> SemaphorePermit<'static> {
    CLUSTER_PERMITS.acquire().await.expect("never closed")
}

/// An address that stays free while its server is down: a loopback IP unique to this process, with a port below the
/// ephemeral range.
fn own_address() -> SocketAddr {
    static NEXT: AtomicU16 = AtomicU16::new(10_000);
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    ([127, 0x40 | (high & 0x3f), middle, low], NEXT.fetch_add(1, Ordering::Relaxed)).into()
}

/// A test node's configuration and data directory.
#[derive(Debug)]
pub(crate) struct NodeSetup {
    pub(crate) config: ClusterConfig,
    dir: TempDir,
    fatal: Arc<Mutex<Option<String>>>,
}

pub(crate) fn seed_setups(count: usize) -> Vec<NodeSetup> {
    seed_and_joiner_setups(count, 0)
}

/// First the nodes that are each other's seeds, then those that join through them.
pub(crate) fn seed_and_joiner_setups(seed_count: usize, joiner_count: usize) -> Vec<NodeSetup> {
    let addresses: Vec<_> = (0..seed_count + joiner_count).map(|_| (own_address(), own_address())).collect();
    let seeds: Vec<String> = addresses[..seed_count].iter().map(|(peers, _)| peers.to_string()).collect();
    addresses.iter().enumerate().map(|(index, addresses)| setup(index, *addresses, &seeds)).collect()
}

fn setup(index: usize, (peers, gossip): (SocketAddr, SocketAddr), seeds: &[String]) -> NodeSetup {
    let dir = tempfile::tempdir().unwrap();
    let config = ClusterConfig {
        name: "main".to_owned(),
        node: format!("n{index}"),
        data: dir.path().join("0"),
        seeds: seeds.to_vec(),
        peers_listen: peers,
        peers_advertise: None,
        gossip_listen: gossip,
        gossip_advertise: None,
        clients_advertise: format!("127.0.0.1:{}", 40_000 + index),
        credentials: None,
        gossip_key: GossipKey::from_bytes([7; 32]),
        // No key rotation is under way.
        gossip_key_other: None,
        zone: String::new(),
        region: String::new(),
        // No artificial latency between regions.
        delays: BTreeMap::new(),
        weight: 100,
        shards: 4,
        replicas: 3,
        rules: vec![("api".into(), "domain: api\n".into())],
        replace_after: Duration::from_secs(600),
        bounds: Bounds::default(),
        snapshot_every: 1_000,
        keep_entries: 500,
        levels: leasehold_control::FeatureLevels::SUPPORTED,
        disk_free_min_bytes: 0,
        clock_offset_max: Duration::from_secs(1),
    };
    NodeSetup { config, dir, fatal: Arc::default() }
}

impl NodeSetup {
    pub(crate) fn peer_address(&self) -> String {
        self.config.peers_listen.to_string()
    }

    /// The node's fatal error, if any.
    pub(crate) fn fatal_error(&self) -> Option<String> {
        self.fatal.lock().clone()
    }

    /// Gives the node an empty data directory.
    pub(crate) fn wipe_data(&mut self) {
        let next: u32 = self.config.data.file_name().unwrap().to_str().unwrap().parse().unwrap();
        self.config.data = self.dir.path().join((next + 1).to_string());
    }

    pub(crate) async fn try_start(&self) -> Result<Cluster, StartError> {
        let reported = Arc::clone(&self.fatal);
        let fatal = FatalHandler(Arc::new(move |reason: &str| *reported.lock() = Some(reason.to_owned())));
        Cluster::start(self.config.clone(), Arc::new(SystemClock), fatal).await
    }

    pub(crate) async fn start(&self) -> Cluster {
        self.try_start().await.unwrap()
    }
}

/// Starts all of them, in order.
pub(crate) async fn start_all(setups: &[NodeSetup]) -> Vec<Cluster> {
    let mut nodes = Vec::new();
    for setup in setups {
        nodes.push(setup.start().await);
    }
    nodes
}

/// Waits until the node is a member and its control state meets the condition.
pub(crate) async fn await_control_state(
    node: &Cluster,
    what: &str,
    holds: impl Fn(&Control) -> bool,
) -> Arc<Control> {
    let mut phase = node.phase();
    let found = timeout(TEST_TIMEOUT, async {
        loop {
            if let Phase::Member(control) = &*phase.borrow_and_update()
                && holds(control)
            {
                return Arc::clone(control);
            }
            phase.changed().await.unwrap();
        }
    });
    found.await.unwrap_or_else(|_| panic!("never: {what}; it is {:?}", *node.phase().borrow()))
}

/// Waits until the node's waiting message contains the given text.
pub(crate) async fn await_waiting_message(node: &Cluster, words: &str) {
    let mut phase = node.phase();
    let found = timeout(
        TEST_TIMEOUT,
        phase.wait_for(|phase| matches!(phase, Phase::Waiting(why) if why.contains(words))),
    );
    if found.await.is_err() {
        panic!("never waited for {words:?}; it is {:?}", *node.phase().borrow());
    }
}

/// Waits until the condition holds.
pub(crate) async fn until(what: &str, holds: impl AsyncFn() -> bool) {
    let began = Instant::now();
    while !holds().await {
        assert!(began.elapsed() < TEST_TIMEOUT, "never: {what}");
        sleep(Duration::from_millis(20)).await;
    }
}

pub(crate) async fn await_healthy(nodes: &[Cluster]) {
    for node in nodes {
        until("all are healthy", async || node.health().is_ok()).await;
    }
}

pub(crate) async fn stop_all(nodes: &[Cluster]) {
    for node in nodes {
        node.shutdown().await;
    }
}
