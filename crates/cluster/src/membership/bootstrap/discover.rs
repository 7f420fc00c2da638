//! Identifies the distinct nodes behind the seeds, from the responses at all their addresses. Pure.
//!
//! Invariant: a node counts once, however many addresses and names it has, and any sign of an existing cluster comes first.
//!
//! A node replies `Forming` if it has no cluster, `Founding` with a bootstrap record, and `Formed` with its
//! cluster's id. Its `nonce` identifies its process.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use leasehold_wire::peer::{BOOTSTRAP_NODES_MAX, BootstrapStateReply, BootstrapStateRequest};

use super::agree::{self, SeedResponse, Step};

/// By seed, the response at each of its addresses.
pub(super) type Responses = BTreeMap<String, Vec<(SocketAddr, SeedResponse)>>;

/// The result of querying all seeds once.
#[derive(Debug, Default)]
pub(super) struct Discovered {
    /// The node with the lowest id behind each seed under the seed's name, and the others under their addresses.
    by_seed: BTreeMap<String, SeedResponse>,
    /// The nodes without a cluster, by nonce.
    pub(super) nodes: BTreeMap<u128, SocketAddr>,
    /// Addresses at which a further node may be down.
    silent: BTreeSet<SocketAddr>,
}

impl Discovered {
    pub(super) fn from(responses: Responses) -> Self {
        let mut found = Self::default();
        for (seed, responses) in responses {
            found.add(seed, &responses);
        }
        found
    }

    fn add(&mut self, seed: String, responses: &[(SocketAddr, SeedResponse)]) {
        let (mut forming, mut silent) = (Vec::new(), Vec::new());
        let mut first = SeedResponse::Failed("its name has no address".to_owned());
        for (address, response) in responses {
            match response {
                SeedResponse::Reply(BootstrapStateReply::Forming(node)) => {
                    forming.push((*address, node, response))
                }
                SeedResponse::Reply(BootstrapStateReply::Formed(_) | BootstrapStateReply::Founding(_)) => {
                    self.by_seed.insert(address.to_string(), response.clone());
                }
                SeedResponse::Failed(_) => {
                    silent.push(*address);
                    first = response.clone();
                }
            }
        }
        if !forming.iter().any(|(_, node, _)| is_single_node_seed(&seed, node)) {
            // The nodes of a dual-stack name may listen on one family only.
            let is_served =
                |at: &SocketAddr| forming.iter().any(|(address, ..)| address.is_ipv4() == at.is_ipv4());
            self.silent.extend(silent.into_iter().filter(is_served));
        }
        forming.sort_by_key(|(_, node, _)| (self.nodes.contains_key(&node.nonce), node.record.id));
        for (index, (address, node, response)) in forming.into_iter().enumerate() {
            let is_new = self.nodes.insert(node.nonce, address).is_none();
            if index == 0 {
                first = response.clone();
            } else if is_new {
                self.by_seed.insert(address.to_string(), response.clone());
            }
        }
        self.by_seed.entry(seed).or_insert(first);
    }

    /// What `me` does next, if a new cluster needs `expected` nodes.
    pub(super) fn next(&self, me: &BootstrapStateRequest, expected: usize) -> Step {
        let step = agree::next_bootstrap_step(me, &self.by_seed);
        let all_forming = self
            .by_seed
            .values()
            .all(|response| matches!(response, SeedResponse::Reply(BootstrapStateReply::Forming(_))));
        // If discovery is incomplete, the step already has a more specific reason to wait.
        let is_complete = all_forming && self.nodes.len() >= self.by_seed.len();
        self.shortfall(expected).filter(|_| is_complete).map_or(step, Step::Wait)
    }

    /// Why these nodes may not bootstrap a cluster of `expected` nodes yet.
    fn shortfall(&self, expected: usize) -> Option<String> {
        let found = self.nodes.len();
        if found < expected {
            return Some(format!(
                "waiting for seed nodes: found {found} of the {expected} in `cluster.bootstrap_expect`"
            ));
        }
        if found > BOOTSTRAP_NODES_MAX {
            return Some(format!(
                "waiting: the seeds name {found} nodes; start at most {BOOTSTRAP_NODES_MAX} at first"
            ));
        }
        // They may be the members of an existing cluster.
        let silent: Vec<String> =
            self.silent.iter().map(|address| format!("{address} (unreachable)")).collect();
        (silent.len() >= found).then(|| format!("waiting for seed nodes: {}", silent.join(", ")))
    }
}

/// Whether `seed`, at which `node` answered, evidently stands for no other node.
pub(super) fn is_single_node_seed(seed: &str, node: &BootstrapStateRequest) -> bool {
    let host = seed.rsplit_once(':').map_or(seed, |(host, _)| host);
    let labels = [host, host.split('.').next().unwrap_or(host)];
    seed.parse::<SocketAddr>().is_ok()
        || *node.record.peer_address == *seed
        || host.eq_ignore_ascii_case("localhost")
        || labels.iter().any(|label| label.eq_ignore_ascii_case(&node.record.name))
}
