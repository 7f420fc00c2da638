//! A cluster in several regions, with delays between them and a sidecar in each.

use std::ops::Range;
use std::time::Duration;

use crate::cluster::Plan;
use crate::{Deadline, ProcessSetup, TestCluster, TestEdge};

/// The regions' names, of which a cluster uses the first few.
pub const NAMES: [&str; 3] = ["ap", "eu", "us"];
/// The round trips between them, in milliseconds.
const ROUND_TRIPS: [(usize, usize, u64); 3] = [(0, 1, 150), (0, 2, 100), (1, 2, 60)];
const TIMEOUT: Duration = Duration::from_secs(60);

/// A multi-region test cluster. Nodes are numbered region by region.
#[derive(Debug)]
pub struct Regions {
    /// One for each region.
    pub sidecars: Vec<TestEdge>,
    /// All nodes.
    pub cluster: TestCluster,
    regions: usize,
    nodes_each: usize,
}

impl Regions {
    /// Writes the files of `regions` regions of `nodes_each` nodes, and starts none. A shard has a replica on each node of
    /// its region.
    pub async fn prepare(regions: usize, nodes_each: u32, shards: Option<u32>, rules: &str) -> Self {
        let setup = |name: &&str| ProcessSetup {
            cluster_config: format!("  region: {name}\n"),
            ..ProcessSetup::on_loopback()
        };
        let seats: Vec<_> = NAMES.iter().flat_map(|name| (0..nodes_each).map(move |_| setup(name))).collect();
        let (replicas, nodes_each) = (nodes_each, seats.len() / NAMES.len());
        let plan = Plan {
            founders: regions * nodes_each,
            shards,
            replicas,
            links: true,
            seats,
            ..Plan::of_three(rules)
        };
        Self { sidecars: Vec::new(), cluster: TestCluster::prepare(plan).await, regions, nodes_each }
    }

    /// Starts the nodes and the sidecars, and then adds latency between the regions.
    pub async fn start(&mut self) {
        (0..self.regions * self.nodes_each).for_each(|node| self.cluster.restart(node));
        self.cluster.wait_until_all_ready().await;
        self.cluster.wait_for_leaders(TIMEOUT).await;
        self.connect();
    }

    /// Lets the nodes of the next region join, and starts its sidecar.
    pub async fn add_region(&mut self) {
        for _ in 0..self.nodes_each {
            self.cluster.add_node().await;
        }
        self.regions += 1;
        self.connect();
    }

    fn connect(&mut self) {
        for (region, name) in NAMES.iter().enumerate().take(self.regions).skip(self.sidecars.len()) {
            let nodes: Vec<_> = self.nodes(region).map(|node| self.cluster.clients(node)).collect();
            self.sidecars.push(TestEdge::launch(&nodes, &format!("region: {name}")));
        }
        self.sidecars.iter_mut().for_each(TestEdge::wait_until_ready);
        for (one, other, round_trip_ms) in
            ROUND_TRIPS.into_iter().filter(|&(_, other, _)| other < self.regions)
        {
            for (from, to) in self.nodes(one).flat_map(|from| self.nodes(other).map(move |to| (from, to))) {
                self.cluster.links().delay(from, to, Duration::from_millis(round_trip_ms / 2));
                self.cluster.links().delay(to, from, Duration::from_millis(round_trip_ms / 2));
            }
        }
    }

    /// Waits until the control group may reassign each region's refill.
    ///
    /// # Panics
    /// If that takes over a minute.
    pub async fn wait_until_refill_is_leased(&self) {
        let deadline = Deadline::after(TIMEOUT);
        let leases = |name: &&str| format!("refill of region {name} leased");
        loop {
            let audit = self.cluster.admin_http(0).get("/v1/audit").await;
            if NAMES.iter().take(self.regions).all(|name| audit.text().contains(&leases(name))) {
                return;
            }
            assert!(!deadline.passed(), "{}", audit.text());
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// The nodes of a region.
    #[must_use]
    pub const fn nodes(&self, region: usize) -> Range<usize> {
        region * self.nodes_each..(region + 1) * self.nodes_each
    }

    /// Cuts a region's nodes off from all others.
    pub fn cut_off(&self, region: usize) {
        self.cluster.links().isolate(&self.nodes(region).collect::<Vec<_>>());
    }

    /// The requests that running nodes have sent to shards in other regions.
    pub async fn cross_region_calls(&self) -> u64 {
        self.sum("leasehold_cluster_far_calls_total").await
    }

    /// Waits until every region has acknowledged all usage.
    ///
    /// # Panics
    /// If that takes over a minute.
    pub async fn wait_until_replicated(&self) {
        let deadline = Deadline::after(TIMEOUT);
        while self.sum("leasehold_replication_backlog").await > 0 {
            assert!(!deadline.passed(), "usage is not replicated");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// A metric, added up over the running nodes.
    pub async fn sum(&self, metric: &str) -> u64 {
        let mut sum = 0;
        for node in self.cluster.running() {
            sum += self.cluster.admin_http(node).get("/metrics").await.metric(metric);
        }
        sum
    }
}
