//! Polls the processes' admin APIs during a run, and records their states.
//!
//! A replica may be behind under load, so each state hash is recorded with its log index.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::kit::Http;
use crate::kit::cluster::Status;
use bytes::Bytes;
use http::Method;

use crate::check::reached::{DIRECT_STREAM_OPEN, SLOW_NODE_DRAINED};
use crate::history::{Event, LeaseTotals, Shard, State};
use crate::recorder::HistoryRecorder;

const POLL_INTERVAL: Duration = Duration::from_millis(1_500);

/// A process that does not answer within this is skipped.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);

/// The name and admin address of each process.
#[derive(Clone, Debug)]
pub(crate) struct StatePoller {
    pub(crate) nodes: Vec<(String, SocketAddr)>,
    pub(crate) edges: Vec<(String, SocketAddr)>,
}

impl StatePoller {
    /// Polls until the future is dropped.
    pub(crate) async fn watch(self, recorder: HistoryRecorder) {
        loop {
            self.poll(&recorder).await;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Records one sample of every process.
    pub(crate) async fn poll(&self, recorder: &HistoryRecorder) {
        let mut replicas = self.replicas().await;
        for (index, (name, admin)) in self.nodes.iter().enumerate() {
            let Some(page) = get(*admin, "/metrics").await else { continue };
            if metric(&page, "leasehold_cluster_alarm", "kind=\"slow\"") == Some(1)
                && metric(&page, "leasehold_cluster_shards_led", "") == Some(0)
            {
                recorder.reached(SLOW_NODE_DRAINED, name.clone());
            }
            let shards = replicas.remove(&index).unwrap_or_default();
            // Each node routes by its own copy of the map, so each is queried.
            let (epoch, replicas_by_node) =
                status(*admin, "/v1/cluster").await.map(|status| map(&status)).unzip();
            let (replicas_by_node, lease_totals) =
                (replicas_by_node.unwrap_or_default(), Some(lease_totals(&page)));
            recorder.write(&Event::State(State {
                epoch,
                replicas_by_node,
                shards,
                lease_totals,
                ..state(recorder, name, &page)
            }));
        }
        for (name, admin) in &self.edges {
            if let Some(page) = get(*admin, "/metrics").await {
                recorder.write(&Event::State(state(recorder, name, &page)));
                if metric(&page, "leasehold_upstream_direct_streams", "") > Some(0) {
                    recorder.reached(DIRECT_STREAM_OPEN, name.clone());
                }
            }
        }
    }

    /// The replicas by node index, according to the first node that answers.
    async fn replicas(&self) -> BTreeMap<usize, Vec<Shard>> {
        let mut found: BTreeMap<usize, Vec<Shard>> = BTreeMap::new();
        for (_, admin) in &self.nodes {
            let Some(status) = status(*admin, "/v1/cluster?hashes=true").await else { continue };
            for shard in &status.shards {
                for replica in &shard.group.replicas {
                    // `place` converts a node's id to its index.
                    let Some(index) = status.place(replica.node) else { continue };
                    // The hash is of the state after an entry that may be newer than the other fields.
                    let hash =
                        replica.hash.as_ref().and_then(|hash| Some((hash.applied?, hash.hash.clone())));
                    let Some(applied) = hash.as_ref().map(|(applied, _)| *applied).or(replica.applied) else {
                        continue;
                    };
                    found.entry(index).or_default().push(Shard {
                        shard: shard.shard,
                        applied,
                        hash: hash.map(|(_, hash)| hash),
                        leader: shard.group.leader == Some(replica.node),
                    });
                }
            }
            break;
        }
        found
    }
}

async fn status(admin: SocketAddr, path: &str) -> Option<Status> {
    serde_json::from_str(&get(admin, path).await?).ok()
}

/// The epoch of the shard map that a node has, and the replicas that it gives each node.
fn map(status: &Status) -> (u64, Vec<(u64, u64)>) {
    let members = status.members.iter().filter(|member| member.replicas > 0);
    let mut replicas_by_node: Vec<(u64, u64)> = members.map(|member| (member.id, member.replicas)).collect();
    replicas_by_node.sort_unstable();
    (status.epoch, replicas_by_node)
}

/// The body of a successful response, if it arrives in time.
pub(crate) async fn get(endpoint: SocketAddr, path: &str) -> Option<String> {
    let http = Http::new(endpoint);
    let answer = http.try_send(Method::GET, path, &[], Bytes::new());
    let reply = tokio::time::timeout(ANSWERS_WITHIN, answer).await.ok()?.ok()?;
    (reply.status == 200).then(|| reply.text())
}

fn state(recorder: &HistoryRecorder, name: &str, page: &str) -> State {
    State {
        at: recorder.now_ns(),
        node: name.to_owned(),
        // 0: it has none yet.
        rules_version: metric(page, "leasehold_rules_version", "").filter(|version| *version > 0),
        // Calls to owners.
        hops: metric(page, "leasehold_wallet_hops_total", ""),
        memory: metric(page, "process_resident_memory_bytes", ""),
        open_fds: metric(page, "process_open_fds", ""),
        ..State::default()
    }
}

fn lease_totals(page: &str) -> LeaseTotals {
    let ended = |state: &str| {
        metric(page, "leasehold_lease_ended_units_total", &format!("state=\"{state}\"")).unwrap_or(0)
    };
    LeaseTotals {
        granted: metric(page, "leasehold_lease_granted_units_total", "").unwrap_or(0),
        spent: ended("spent"),
        returned: ended("returned"),
        wasted: ended("lapsed"),
        outstanding: metric(page, "leasehold_lease_out_units", "").unwrap_or(0),
        violations: metric(page, "leasehold_lease_violations_total", "").unwrap_or(0),
    }
}

/// The sum of a metric's series whose labels contain `labels`. `None` if there is none.
pub(crate) fn metric(page: &str, name: &str, labels: &str) -> Option<u64> {
    let value = |line: &str| {
        let rest = line.strip_prefix(name)?;
        let (found, value) = rest.rsplit_once(' ')?;
        let is_it = (found.is_empty() || found.starts_with('{')) && found.contains(labels);
        is_it.then(|| value.parse::<u64>().ok())?
    };
    let mut values = page.lines().filter_map(value).peekable();
    values.peek().is_some().then(|| values.sum())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metric_is_summed_over_matching_series() {
        let page = "# HELP x_total x\nx_total{shard=\"0\",state=\"a\"} 2\nx_total{shard=\"1\",state=\"a\"} 3\n\
                    x_total{shard=\"1\",state=\"b\"} 7\nx_totally 9\ny 4\n";
        assert_eq!(metric(page, "x_total", "state=\"a\""), Some(5));
        assert_eq!(metric(page, "x_total", ""), Some(12));
        assert_eq!(metric(page, "y", ""), Some(4));
        assert_eq!(metric(page, "z", ""), None);
    }
}
