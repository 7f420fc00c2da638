//! Reads and waits for a cluster's status at `GET /v1/cluster`.

use std::time::Duration;

use bytes::Bytes;
use http::Method;
use serde::Deserialize;
use serde_json::Value;

use super::{Cluster, POLL_INTERVAL};
use crate::kit::clock::Deadline;

const STATUS_WITHIN: Duration = Duration::from_secs(10);

/// The response of `GET /v1/cluster`. [`Status::place`] converts its node ids to indexes.
#[derive(Clone, Debug, Deserialize)]
pub struct Status {
    /// The shard map's version.
    pub epoch: u64,
    /// The version of the rules.
    pub rules_version: u64,
    /// The feature level that the cluster runs at.
    pub feature_level: u32,
    /// The highest level that all its nodes support.
    pub feature_level_max: u32,
    /// All nodes, dead ones included.
    pub members: Vec<Member>,
    /// All shards.
    pub shards: Vec<ShardStatus>,
    /// The control group.
    pub control: GroupStatus,
}

/// One node.
#[derive(Clone, Debug, Deserialize)]
pub struct Member {
    /// Its id.
    pub id: u64,
    /// `n` followed by the node's index.
    pub name: String,
    /// `active`, `draining`, `leaving` or `dead`.
    pub standing: String,
    /// Whether the reporting node could reach this one.
    pub answers: bool,
    /// Whether gossip considers it alive.
    pub live: bool,
    /// Whether it votes in the control group.
    pub votes: bool,
    /// The number of replicas that the shard map assigns to it.
    pub replicas: u64,
    /// Shards that it leads.
    pub leads: u64,
    /// The version of its rules.
    pub rules_version: Option<u64>,
    /// The node's warnings.
    pub warnings: Vec<String>,
}

/// One shard.
#[derive(Clone, Debug, Deserialize)]
pub struct ShardStatus {
    /// The shard's number.
    pub shard: u32,
    /// Its home region.
    pub home: Option<String>,
    /// Its Raft group.
    #[serde(flatten)]
    pub group: GroupStatus,
}

/// A Raft group.
#[derive(Clone, Debug, Deserialize)]
pub struct GroupStatus {
    /// The leader's id.
    pub leader: Option<u64>,
    /// Counters that its leader holds.
    pub keys: Option<u64>,
    /// Its replicas.
    pub replicas: Vec<Replica>,
    /// The replica move in progress, if any.
    #[serde(rename = "move")]
    pub moving: Option<Value>,
}

/// One replica. Unknown values are `None`.
#[derive(Clone, Debug, Deserialize)]
pub struct Replica {
    /// The node's id.
    pub node: u64,
    /// `learner`, `follower`, `candidate` or `leader`.
    pub role: Option<String>,
    /// The index of the last applied entry.
    pub applied: Option<u64>,
    /// The state hash, if requested.
    pub hash: Option<StateHash>,
}

/// The hash of a replica's state.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct StateHash {
    /// The index of the last applied entry.
    pub applied: Option<u64>,
    /// 16 hexadecimal digits.
    pub hash: String,
}

impl Status {
    /// The index of the node with this id, if the test started it.
    #[must_use]
    pub fn place(&self, id: u64) -> Option<usize> {
        let member = self.members.iter().find(|member| member.id == id)?;
        member.name.strip_prefix('n')?.parse().ok()
    }

    /// The indexes of the nodes that replicate a shard.
    #[must_use]
    pub fn replicas_of(&self, shard: u32) -> Vec<usize> {
        let shard = self.shards.iter().find(|status| status.shard == shard);
        let replicas = shard.into_iter().flat_map(|status| &status.group.replicas);
        replicas.filter_map(|replica| self.place(replica.node)).collect()
    }

    /// The shards whose replicas differ in their hash or applied index. Under load a replica may only be behind, so this
    /// shows a fault only in an idle cluster.
    #[must_use]
    pub fn unequal(&self) -> Vec<u32> {
        let equal = |status: &ShardStatus| {
            let mut hashes = status.group.replicas.iter().map(|replica| &replica.hash);
            let first = hashes.next().and_then(Option::as_ref);
            first.is_some() && hashes.all(|hash| hash.as_ref() == first)
        };
        self.shards.iter().filter(|status| !equal(status)).map(|status| status.shard).collect()
    }
}

impl Cluster {
    /// The cluster's status from one node, if it answers.
    pub async fn status_from(&self, index: usize) -> Option<Status> {
        self.fetch_status(index, "/v1/cluster").await
    }

    /// The same with the hashes of all states.
    pub async fn hashes_from(&self, index: usize) -> Option<Status> {
        self.fetch_status(index, "/v1/cluster?hashes=true").await
    }

    async fn fetch_status(&self, index: usize, path: &str) -> Option<Status> {
        let http = self.admin_http(index);
        let request = http.try_send(Method::GET, path, &[], Bytes::new());
        let reply = tokio::time::timeout(STATUS_WITHIN, request).await.ok()?.ok()?;
        (reply.status == 200).then(|| {
            serde_json::from_slice(&reply.body).unwrap_or_else(|error| panic!("{error}: {}", reply.text()))
        })
    }

    /// The cluster's status from the first running node that answers.
    pub async fn status(&self) -> Option<Status> {
        // A paused node would hold the caller up until the request times out.
        for index in self.running().into_iter().filter(|&index| !self.nodes[index].is_paused) {
            if let Some(status) = self.status_from(index).await {
                return Some(status);
            }
        }
        None
    }

    /// The index of a shard's leader.
    pub async fn leader_of(&self, shard: u32) -> Option<usize> {
        let status = self.status().await?;
        let leader = status.shards.iter().find(|status| status.shard == shard)?.group.leader?;
        status.place(leader)
    }

    /// Waits until a running node leads the shard, and returns its index.
    ///
    /// # Panics
    /// On a timeout.
    pub async fn wait_for_leader_of(&self, shard: u32, within: Duration) -> usize {
        let running = self.running();
        let leader = |status: &Status| {
            let shard = status.shards.iter().find(|status| status.shard == shard)?;
            status.place(shard.group.leader?).filter(|index| running.contains(index))
        };
        self.wait_for("the shard has a leader", within, leader).await
    }

    /// Polls the status until `wanted` returns a value.
    ///
    /// # Panics
    /// On a timeout, with `what` in the message.
    pub async fn wait_for<T>(
        &self,
        what: &str,
        within: Duration,
        wanted: impl Fn(&Status) -> Option<T>,
    ) -> T {
        self.wait_for_one(None, what, within, wanted).await
    }

    /// Like [`Self::wait_for`], but polls only one node.
    ///
    /// # Panics
    /// On a timeout.
    pub async fn wait_for_on_node<T>(
        &self,
        index: usize,
        what: &str,
        within: Duration,
        wanted: impl Fn(&Status) -> Option<T>,
    ) -> T {
        self.wait_for_one(Some(index), what, within, wanted).await
    }

    async fn wait_for_one<T>(
        &self,
        index: Option<usize>,
        what: &str,
        within: Duration,
        wanted: impl Fn(&Status) -> Option<T>,
    ) -> T {
        let found = self.poll_status(index, within, wanted).await;
        found.unwrap_or_else(|status| panic!("{what}: not within {within:?}; {status:#?}"))
    }

    /// Polls one node, or any, until `wanted` finds something. A timeout returns the last status.
    pub(crate) async fn poll_status<T>(
        &self,
        index: Option<usize>,
        within: Duration,
        wanted: impl Fn(&Status) -> Option<T>,
    ) -> Result<T, Option<Status>> {
        let deadline = Deadline::after(within);
        loop {
            let status = match index {
                Some(index) => self.status_from(index).await,
                None => self.status().await,
            };
            if let Some(found) = status.as_ref().and_then(&wanted) {
                return Ok(found);
            }
            if deadline.passed() {
                return Err(status);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until all replicas of every shard have the same state. Only while no load runs.
    pub async fn wait_until_equal(&self, within: Duration) {
        let deadline = Deadline::after(within);
        loop {
            let asked = self.running().first().copied().expect("a node runs");
            let unequal = self.hashes_from(asked).await.map(|status| status.unequal());
            if unequal.as_ref().is_some_and(Vec::is_empty) {
                return;
            }
            assert!(!deadline.passed(), "replicas of shards {unequal:?} differ after {within:?}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until every shard has a leader that runs.
    pub async fn wait_for_leaders(&self, within: Duration) {
        let running = self.running();
        let led = |status: &Status| {
            let leader = |shard: &ShardStatus| shard.group.leader.and_then(|leader| status.place(leader));
            let runs = |index: usize| running.contains(&index);
            status.shards.iter().all(|shard| leader(shard).is_some_and(runs)).then_some(())
        };
        self.wait_for("every shard has a leader", within, led).await;
    }
}
