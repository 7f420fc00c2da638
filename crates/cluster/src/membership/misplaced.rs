//! Detects a misplaced data directory: one that belongs to a different cluster than the seeds, as after mounting the wrong
//! volume.
//!
//! Invariant: a directory is misplaced only if a majority of the other seeds are in another cluster and no member of its
//! own cluster replies. Unreachable seeds never count against it.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use leasehold_consensus::transport::{Identity, Transport};
use leasehold_wire::peer::BootstrapStateRequest;
use tokio::task::JoinSet;

use crate::peers::calls::DISCOVER;
use crate::peers::resolve::is_own_loopback;

/// Startup is delayed by this long if packets to a seed are dropped.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// What to do about a second cluster. No node can tell which one has the right data, so no step deletes any.
pub(crate) const TWO_CLUSTERS_ADVICE: &str = "delete nothing yet. If this node has the right data, as after \
    `snapshot restore` here, stop the other cluster's nodes, move their data directories aside, and once this node is \
    ready, start them with its address in `cluster.seeds`. If the other cluster has the right data, stop this node, move \
    its directory aside, and give it the one that it had there, or an empty one, with which it joins as a new node. If \
    both clusters are wanted, correct `cluster.seeds`";

/// Finds out which cluster the seeds and the last known peers belong to.
#[derive(Clone, Debug)]
pub(crate) struct ClusterProbe {
    /// The node, and the cluster that its directory belongs to.
    pub(crate) me: Identity,
    /// This node's discovery request.
    pub(crate) request: BootstrapStateRequest,
    /// The last known peer addresses in the directory.
    pub(crate) known_peers: BTreeSet<String>,
}

/// The result of probing one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ProbeResult {
    pub(crate) address: String,
    /// Whether that is a seed.
    pub(crate) seed: bool,
    /// The member that replied. `None` if there was no reply, or the node has no cluster.
    pub(crate) responder: Option<Identity>,
}

impl ProbeResult {
    fn is_from_peer_of(&self, me: Identity) -> bool {
        self.responder.is_some_and(|other| other != me && other.cluster == me.cluster)
    }
}

impl ClusterProbe {
    /// Probes all addresses concurrently. If the directory is misplaced, returns the seeds that are in another cluster.
    pub(crate) async fn find_foreign_seeds(&self, transport: &Transport) -> Option<Vec<String>> {
        let mut calls = JoinSet::new();
        let payload = self.request.clone().encode();
        let seeds = &self.request.seeds;
        let is_other = |address: &&String| !is_own_loopback(address, transport.address());
        for address in seeds.union(&self.known_peers).filter(is_other).cloned() {
            let (transport, payload, seed) = (transport.clone(), payload.clone(), seeds.contains(&address));
            calls.spawn(async move {
                let answer = transport.call_address(&address, DISCOVER, payload, PROBE_TIMEOUT).await;
                ProbeResult { seed, responder: answer.ok().and_then(|(responder, _)| responder), address }
            });
        }
        let mut answers = Vec::new();
        while let Some(Ok(answer)) = calls.join_next().await {
            // One member settles it, so a silent seed need not delay the start.
            if answer.is_from_peer_of(self.me) {
                return None;
            }
            answers.push(answer);
        }
        foreign_seeds_if_misplaced(self.me, answers)
    }
}

/// The seeds where another cluster answers, if that makes the directory of `me` misplaced.
pub(crate) fn foreign_seeds_if_misplaced(me: Identity, answers: Vec<ProbeResult>) -> Option<Vec<String>> {
    // Ignore this node's own reply.
    let others: Vec<_> = answers.into_iter().filter(|answer| answer.responder != Some(me)).collect();
    if others.iter().any(|answer| answer.is_from_peer_of(me)) {
        return None;
    }
    let (foreign, silent): (Vec<_>, Vec<_>) =
        others.into_iter().filter(|answer| answer.seed).partition(|answer| answer.responder.is_some());
    let mut foreign_seeds: Vec<_> = foreign.into_iter().map(|answer| answer.address).collect();
    foreign_seeds.sort();
    (foreign_seeds.len() > silent.len()).then_some(foreign_seeds)
}

pub(crate) fn misplaced_message(data: &Path, name: &str, foreign_seeds: &[String]) -> String {
    format!(
        "the data directory {} belongs to another cluster than the nodes at {}, although both are named {name:?}: \
         {TWO_CLUSTERS_ADVICE}",
        data.display(),
        foreign_seeds.join(", ")
    )
}

#[cfg(test)]
mod tests;
