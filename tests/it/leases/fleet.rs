//! A set of sidecars that a test can kill, pause and partition from the nodes.

use std::net::SocketAddr;
use std::time::Duration;

use leasehold_tests::load::Servers;
use leasehold_tests::{Deadline, Http, Links, TestEdge, own_port};
use rustix::process::Signal;

/// The timeout for a sidecar to reconnect after a partition heals.
const RECOVERED_WITHIN: Duration = Duration::from_secs(20);

/// Keeps idle leases for two seconds, so that even on a busy machine a partition can start before they are returned.
const CONFIG: &str = "wallet: { idle_ms: 2000 }";

/// Sidecars are addressed by index. A replacement takes the index of the killed sidecar.
#[derive(Debug)]
pub(super) struct Fleet {
    edges: Vec<TestEdge>,
    servers: Servers,
    links: Links,
    /// The nodes' proxied addresses.
    nodes: Vec<SocketAddr>,
    /// The owner calls of sidecars that have been killed.
    hops_before: u64,
}

impl Fleet {
    pub(super) async fn start(nodes: &[SocketAddr], count: usize) -> Self {
        let mut links = Links::new();
        let mut proxied = Vec::new();
        for node in nodes {
            proxied.push(links.add(*node).await);
        }
        let mut edges = Vec::new();
        for _ in 0..count {
            // This link only gives the sidecar an index for partitions. Its address is unused.
            links.add(own_port()).await;
            edges.push(launch(&links, proxied.len() + edges.len(), &proxied));
        }
        for edge in &mut edges {
            tokio::task::block_in_place(|| edge.wait_until_ready());
        }
        let servers = Servers::from(addresses(&edges));
        Self { edges, servers, links, nodes: proxied, hops_before: 0 }
    }

    pub(super) fn servers(&self) -> Servers {
        self.servers.clone()
    }

    /// Kills a sidecar, which loses its leases, and starts a replacement.
    pub(super) async fn replace(&mut self, index: usize) {
        self.hops_before += hops(&self.edges[index]).await;
        self.edges[index].process.kill();
        self.edges[index] = launch(&self.links, self.nodes.len() + index, &self.nodes);
        tokio::task::block_in_place(|| self.edges[index].wait_until_ready());
        self.servers.set(addresses(&self.edges));
    }

    pub(super) fn pause(&self, index: usize) {
        self.edges[index].process.pause();
    }

    pub(super) fn resume(&self, index: usize) {
        self.edges[index].process.signal(Signal::CONT);
    }

    /// Partitions a sidecar from all nodes, and drops the data in flight.
    pub(super) fn cut_off(&self, index: usize) {
        self.links.isolate(&[self.nodes.len() + index]);
        self.links.drop_cut();
    }

    /// Ends all partitions, and drops the data that they held back.
    pub(super) fn heal(&self) {
        self.links.drop_cut();
        self.links.heal();
    }

    /// The total calls to owners, including those of killed sidecars.
    pub(super) async fn hops(&self) -> u64 {
        let mut sum = self.hops_before;
        for edge in &self.edges {
            sum += hops(edge).await;
        }
        sum
    }

    pub(super) fn address(&self, index: usize) -> SocketAddr {
        addresses(&self.edges)[index]
    }

    pub(super) fn http(&self, index: usize) -> Http {
        self.edges[index].http()
    }

    /// The tokens that a sidecar has returned, whether or not the owner received them.
    pub(super) async fn returned_tokens(&self, index: usize) -> u64 {
        self.edges[index].admin_http().get("/metrics").await.metric("leasehold_wallet_returned_units_total")
    }

    /// The reason why a sidecar is degraded, if it is.
    pub(super) async fn degraded(&self, index: usize) -> Option<String> {
        let status = self.edges[index].admin_http().get("/v1/status").await.json();
        status["degraded"].as_str().map(str::to_owned)
    }

    /// Returns how long the recovery took.
    ///
    /// # Panics
    /// On timeout.
    pub(super) async fn wait_until_none_is_degraded(&self) -> Duration {
        let deadline = Deadline::after(RECOVERED_WITHIN);
        for index in 0..self.edges.len() {
            while let Some(why) = self.degraded(index).await {
                assert!(!deadline.passed(), "sidecar {index} is still degraded: {why}");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
        deadline.elapsed()
    }
}

fn addresses(edges: &[TestEdge]) -> Vec<SocketAddr> {
    edges.iter().map(|edge| edge.clients).collect()
}

fn launch(links: &Links, link: usize, nodes: &[SocketAddr]) -> TestEdge {
    links.start(link, || TestEdge::launch(nodes, CONFIG), |edge| edge.process.id())
}

async fn hops(edge: &TestEdge) -> u64 {
    edge.admin_http().get("/metrics").await.metric("leasehold_wallet_hops_total")
}
