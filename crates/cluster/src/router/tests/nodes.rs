//! A test cluster whose nodes can be started, killed and cut off, and helpers that build requests.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use leasehold_consensus::log::{Log, LogConfig};
use leasehold_consensus::runner::{OnFatal, RunnerConfig};
use leasehold_consensus::transport::{ClusterId, Identity, TransportConfig};
use leasehold_control::FeatureLevels;
use leasehold_control::{Cluster, Command as ControlCommand, Reply as ControlReply};
use leasehold_limit::{Algorithm, Limit, TokenRequest};
use leasehold_model::{BootTime, Epoch, Key, Nanos, RequestId, RulesVersion, Stamp, TenantId, WallTime};
use leasehold_placement::{Placement, ShardMap};
use leasehold_shard::{Acquire, Acquired, Bounds, Command, Demand, LimitSpec};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::time::sleep;

use super::super::*;
use super::net::NetworkStall;
use crate::machine::ShardMachine;
use crate::{Count, SystemClock, machines};

/// How long a test waits for what has to happen.
pub(super) const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// A node that no group knows.
pub(super) const NODE_WITHOUT_REPLICAS: u64 = 4;

/// The machine's clock, but fast or slow, and with another wall time.
#[derive(Debug, Default)]
pub(super) struct TestClock {
    pub(super) wall_offset_nanos: AtomicI64,
    pub(super) fast_ppm: AtomicI64,
}

impl TestClock {
    pub(super) fn set_offset_and_drift_ppm(&self, wall_offset_nanos: i64, fast_ppm: i64) {
        self.wall_offset_nanos.store(wall_offset_nanos, Ordering::SeqCst);
        self.fast_ppm.store(fast_ppm, Ordering::SeqCst);
    }
}

impl Clock for TestClock {
    fn boot(&self) -> BootTime {
        let BootTime(real) = SystemClock.boot();
        let fast = i128::from(real) * i128::from(self.fast_ppm.load(Ordering::SeqCst)) / 1_000_000;
        BootTime(u64::try_from(i128::from(real) + fast).unwrap())
    }

    fn wall(&self) -> WallTime {
        WallTime(SystemClock.wall().0.strict_add_signed(self.wall_offset_nanos.load(Ordering::SeqCst)))
    }
}

pub(super) struct Node {
    pub(super) router: Router,
    pub(super) runner: Runner,
    pub(super) network_stall: NetworkStall,
    pub(super) clock: Arc<TestClock>,
    control: watch::Receiver<Arc<Control>>,
    transport: Transport,
    log: Log,
}

pub(super) struct TestCluster {
    dirs: BTreeMap<u64, TempDir>,
    pub(super) nodes: BTreeMap<u64, Node>,
    shards: u32,
    bounds: Bounds,
}

impl TestCluster {
    /// Three nodes that hold every shard. Shard `s` wants to be led by node `s % 3 + 1`.
    pub(super) async fn with_shards(shards: u32) -> Self {
        Self::with_bounds_and_clocks(shards, Bounds::default(), |_, _| {}).await
    }

    pub(super) async fn with_bounds_and_clocks(
        shards: u32,
        bounds: Bounds,
        set_clock: fn(u64, &TestClock),
    ) -> Self {
        let cluster = Self::at_feature_level_one(shards, bounds, set_clock).await;
        cluster.raise_level(FeatureLevels::SUPPORTED.max).await;
        cluster
    }

    pub(super) async fn raise_level(&self, level: u32) {
        let raise = ControlCommand::RaiseLevel { level, by: "a test".into() };
        assert_eq!(
            self.router(2).command(raise, Instant::now() + TEST_TIMEOUT).await,
            Ok(ControlReply::Done)
        );
        for node in self.nodes.values() {
            node.control.clone().wait_for(|control| control.feature_level() == level).await.unwrap();
        }
    }

    pub(super) async fn at_feature_level_one(
        shards: u32,
        bounds: Bounds,
        set_clock: fn(u64, &TestClock),
    ) -> Self {
        let mut cluster = Self { dirs: BTreeMap::new(), nodes: BTreeMap::new(), shards, bounds };
        for id in 1..=3 {
            let clock = Arc::new(TestClock::default());
            set_clock(id, &clock);
            cluster.start(id, clock).await;
        }
        let voters = [1, 2, 3].map(NodeId).into();
        for node in cluster.nodes.values() {
            for group in (0..=shards).map(GroupId) {
                node.runner.create_group(group, &voters).await.unwrap();
            }
        }
        cluster.set_preferred_leaders();
        cluster.create().await;
        cluster
    }

    async fn create(&self) {
        let placement = |shard| Placement {
            home: None,
            replicas: vec![NodeId(1), NodeId(2), NodeId(3)],
            leader: Some(NodeId(u64::from(shard % 3) + 1)),
        };
        let map = ShardMap { epoch: Epoch(1), shards: (0..self.shards).map(placement).collect() };
        let id = leasehold_control::ClusterId(1);
        let cluster = Cluster { id, secret: [7; 16], shards: self.shards, replicas: 3 };
        let create = ControlCommand::Create { cluster, nodes: Vec::new(), map };
        let deadline = Instant::now() + TEST_TIMEOUT;
        assert_eq!(self.nodes[&2].router.command(create, deadline).await, Ok(ControlReply::Done));
        self.await_control_state().await;
        for shard in 0..self.shards {
            // After a stall, another node may have won the first election.
            let preferred = u64::from(shard % 3) + 1;
            self.move_leader(shard, preferred).await;
            let (leader, group) = (self.router(preferred), GroupId::of_shard(ShardId(shard)));
            let local = &leader.leaders().local_groups;
            until("the shard clock runs", || local.term_and_stamp(group).is_some() || !local.serves(group))
                .await;
        }
    }

    /// Waits until every node knows its cluster.
    pub(super) async fn await_control_state(&self) {
        for node in self.nodes.values() {
            let mut control = node.control.clone();
            control.wait_for(|control| control.cluster().is_some()).await.unwrap();
        }
    }

    fn set_preferred_leaders(&self) {
        for (id, node) in &self.nodes {
            for group in node.runner.groups() {
                node.runner.prefer(group, u64::from(group.0.wrapping_sub(1) % 3) + 1 == *id);
            }
        }
    }

    /// Starts a node, with its old data directory if it has run before.
    pub(super) async fn start(&mut self, id: u64, clock: Arc<TestClock>) {
        let dir = self.dirs.entry(id).or_insert_with(|| tempfile::tempdir().unwrap()).path().to_owned();
        let node = open(id, &dir, self.bounds, clock).await;
        for (other, known) in &self.nodes {
            known.transport.set_peer(NodeId(id), &node.transport.address().to_string());
            node.transport.set_peer(NodeId(*other), &known.transport.address().to_string());
        }
        self.nodes.insert(id, node);
        self.set_preferred_leaders();
    }

    /// A router of a node that has connections to all and no replicas, which sees this control state and these hints.
    pub(super) async fn router_without_replicas(
        &mut self,
        control: watch::Receiver<Arc<Control>>,
        hint: impl Fn(GroupId) -> Option<NodeId> + Send + Sync + 'static,
    ) -> Router {
        self.start(NODE_WITHOUT_REPLICAS, Arc::default()).await;
        let Node { runner, transport, clock, .. } = &self.nodes[&NODE_WITHOUT_REPLICAS];
        Router::new(RouterParts {
            node: NodeId(NODE_WITHOUT_REPLICAS),
            runner: runner.clone(),
            transport: transport.clone(),
            clock: Arc::<TestClock>::clone(clock),
            control,
            hint: Arc::new(hint),
        })
    }

    /// The control state as a node follows it.
    pub(super) fn control(&self, id: u64) -> watch::Receiver<Arc<Control>> {
        self.nodes[&id].control.clone()
    }

    /// Ends a node as `kill -9` does, as far as the others can tell: its connections break at once.
    pub(super) async fn kill(&mut self, id: u64) -> Arc<TestClock> {
        let node = self.nodes.remove(&id).unwrap();
        node.transport.shutdown();
        node.router.stop();
        node.runner.shutdown().await;
        node.log.close();
        node.clock
    }

    pub(super) fn router(&self, id: u64) -> Router {
        self.nodes[&id].router.clone()
    }

    pub(super) fn routers(&self) -> Vec<Router> {
        self.nodes.values().map(|node| node.router.clone()).collect()
    }

    pub(super) async fn move_leader(&self, shard: u32, to: u64) {
        let (group, deadline) = (GroupId::of_shard(ShardId(shard)), Instant::now() + TEST_TIMEOUT);
        loop {
            let from = self.leader_of_shard(shard).await;
            if from == to {
                return;
            }
            let moved = self.nodes[&from].runner.transfer(group, NodeId(to), Duration::from_secs(3)).await;
            assert!(Instant::now() < deadline, "{moved:?}");
        }
    }

    /// Waits until a node serves the shard, and returns its id.
    pub(super) async fn leader_of_shard(&self, shard: u32) -> u64 {
        self.leader_other_than(shard, 0).await
    }

    /// Waits until a node other than `not` serves the shard, and returns its id.
    pub(super) async fn leader_other_than(&self, shard: u32, not: u64) -> u64 {
        let group = GroupId::of_shard(ShardId(shard));
        let mut found = 0;
        until("a leader", || {
            let leads = |(id, node): &(&u64, &Node)| **id != not && node.runner.is_leader(group);
            found = self.nodes.iter().find(leads).map_or(0, |(id, _)| *id);
            found != 0
        })
        .await;
        found
    }

    pub(super) fn key_and_reply_counts(&self, id: u64, shard: u32) -> (usize, usize) {
        let read = |machine: &ShardMachine| (machine.shard.keys(), machine.shard.replies());
        self.nodes[&id].runner.with_machine(GroupId::of_shard(ShardId(shard)), read).unwrap()
    }

    /// Entries and commands that all nodes put into their logs.
    pub(super) fn logged_entries_and_commands(&self) -> (u64, u64) {
        let counts = self.nodes.values().map(|node| node.router.counts());
        counts.fold((0, 0), |(entries, commands), counts| {
            (entries + counts.of(Count::Entries), commands + counts.of(Count::Commands))
        })
    }

    /// Waits until all replicas of a shard have the same state.
    pub(super) async fn await_equal_replicas(&self, shard: u32) {
        let group = GroupId::of_shard(ShardId(shard));
        let mut states = Vec::new();
        until("all have the same state", || {
            states = self.nodes.values().map(|node| node.runner.state_hash(group)).collect();
            states.iter().all(|state| state.is_some() && *state == states[0])
        })
        .await;
    }
}

pub(super) async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !holds() {
        assert!(Instant::now() < deadline, "never: {what}");
        sleep(Duration::from_millis(2)).await;
    }
}

async fn open(id: u64, dir: &Path, bounds: Bounds, clock: Arc<TestClock>) -> Node {
    let identity = Some(Identity { cluster: ClusterId(1), node: NodeId(id) });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let network_stall = NetworkStall::default();
    let config = TransportConfig { identity, seed: id, secure: Arc::new(network_stall.clone()) };
    let transport = Transport::start(listener, config).unwrap();
    let on_disk_fatal = Arc::new(|error: &io::Error| panic!("{error}"));
    let log = Log::open(&dir.join("log"), LogConfig::default(), on_disk_fatal).unwrap();
    let on_fatal: OnFatal = Arc::new(|group, reason| panic!("{group}: {reason}"));
    let config = RunnerConfig::new(NodeId(id), dir.join("groups"), id, on_fatal);
    let (reported, control) = watch::channel(Arc::default());
    let shard_clock: Arc<dyn Clock> = clock.clone();
    let machines = machines(bounds, FeatureLevels::SUPPORTED, Arc::clone(&shard_clock), reported);
    let runner = Runner::open(config, log.clone(), transport.clone(), machines).await.unwrap();
    let router = Router::new(RouterParts {
        node: NodeId(id),
        runner: runner.clone(),
        transport: transport.clone(),
        clock: shard_clock,
        control: control.clone(),
        hint: Arc::new(|_| None),
    });
    router.serve();
    Node { router, runner, network_stall, clock, control, transport, log }
}

/// The `n`th counter of a shard.
pub(super) fn key_on_shard(shard: u32, n: u64) -> Key {
    Key { high: n.wrapping_mul(0x9e37_79b9_7f4a_7c15), low: (n << 32) | u64::from(shard) }
}

/// `n` tokens per hour, so that nothing refills during a test.
pub(super) fn hourly_limit(n: u64) -> LimitSpec {
    spec(Algorithm::SlidingLog, n, Nanos::from_secs(3600))
}

pub(super) fn spec(algorithm: Algorithm, n: u64, period: Nanos) -> LimitSpec {
    let limit = Limit::new(algorithm, n, period).unwrap();
    LimitSpec { tenant: TenantId(1), version: RulesVersion(1), since: Stamp::ZERO, limit }
}

pub(super) fn demand(key: Key, limit: u32, cost: u64) -> Demand {
    Demand { key, limit, ask: TokenRequest::exactly(cost), shadow: false }
}

/// One unit of each counter, all under one limit.
pub(super) fn one_token_per_key(id: Option<RequestId>, limit: &LimitSpec, keys: &[Key]) -> Batch {
    let demands = keys.iter().map(|key| demand(*key, 0, 1)).collect();
    let acquire = Acquire { id, remember_denial: false, demands };
    Batch { limits: vec![limit.clone()], commands: vec![Command::Acquire(acquire)], ..Batch::default() }
}

/// The answer to the only acquire of a batch.
pub(super) async fn acquire(router: &Router, batch: Batch) -> Acquired {
    acquire_within(router, batch, TEST_TIMEOUT).await.unwrap()
}

pub(super) async fn acquire_within(
    router: &Router,
    batch: Batch,
    within: Duration,
) -> Result<Acquired, RequestError> {
    let reply = router.propose(batch, Instant::now() + within).await?.pop();
    let Some(Reply::Acquired(acquired)) = reply else { panic!("{reply:?}") };
    Ok(acquired)
}

/// What a counter has left.
pub(super) async fn remaining(router: &Router, limit: &LimitSpec, key: Key) -> u64 {
    let previewed = Acquire { demands: vec![demand(key, 0, 0)], ..Acquire::default() };
    let reply =
        router.preview(std::slice::from_ref(limit), &previewed, Instant::now() + TEST_TIMEOUT).await.unwrap();
    let Reply::Acquired(previewed) = reply else { panic!("{reply:?}") };
    previewed.decisions[0].remaining
}

/// Polls until `expected` tokens remain or time is up, because a refusal can be answered before its rollback.
pub(super) async fn remaining_after_rollback(
    router: &Router,
    limit: &LimitSpec,
    key: Key,
    expected: u64,
) -> u64 {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let left = remaining(router, limit, key).await;
        if left >= expected || Instant::now() >= deadline {
            return left;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
