//! Chooses the next bootstrap step from the seeds' responses. Pure.
//!
//! Invariant: a node bootstraps only if every seed has replied since the node started, all have the same settings, none has
//! a bootstrap record, and its own seed is the smallest. At most one record therefore reaches a majority of the initial
//! members while a majority keep their disks (see [`super`]).
//!
//! A seed replies `Forming` if it has no cluster, `Founding` with a bootstrap record that names the sender,
//! and otherwise `Formed`. A request's `nonce` identifies its process, and its `record` is that node's
//! registration.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use leasehold_control::{ClusterId, NodeRecord};
use leasehold_wire::peer::{BootstrapRecord, BootstrapStateReply, BootstrapStateRequest};

/// The result of querying one seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SeedResponse {
    /// The call failed or the reply was invalid, for this reason.
    Failed(String),
    Reply(BootstrapStateReply),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Accept this bootstrap record, which names this node.
    Accept(BootstrapRecord),
    /// Join an existing cluster through one of these seeds. Any of them may be cut off from its leader.
    Join { seeds: Vec<String>, cluster: ClusterId },
    /// Bootstrap a cluster with these initial members.
    Bootstrap(Vec<NodeRecord>),
    /// Retry later. The message says what the node is waiting for.
    Wait(String),
}

/// The next step for `me`. Seeds without a response have not been queried yet.
pub(crate) fn next_bootstrap_step(
    me: &BootstrapStateRequest,
    responses: &BTreeMap<String, SeedResponse>,
) -> Step {
    if let Some(bootstrap_record) = record_naming(me, responses) {
        return Step::Accept(bootstrap_record);
    }
    let formed = formed(responses);
    match formed.as_slice() {
        [] => forming(me, responses),
        [(_, cluster), others @ ..] if others.iter().all(|(_, other)| other == cluster) => {
            Step::Join { seeds: formed.iter().map(|(seed, _)| seed.clone()).collect(), cluster: *cluster }
        }
        several => Step::Wait(conflicting_clusters(several)),
    }
}

/// Finds a bootstrap record that names this node.
fn record_naming(
    me: &BootstrapStateRequest,
    responses: &BTreeMap<String, SeedResponse>,
) -> Option<BootstrapRecord> {
    responses.values().find_map(|response| match response {
        SeedResponse::Reply(BootstrapStateReply::Founding(bootstrap_record))
            if lists_as_initial_member(bootstrap_record, me) =>
        {
            Some(bootstrap_record.clone())
        }
        SeedResponse::Reply(
            BootstrapStateReply::Founding(_)
            | BootstrapStateReply::Formed(_)
            | BootstrapStateReply::Forming(_),
        )
        | SeedResponse::Failed(_) => None,
    })
}

/// Whether the record has the cluster name of `me`, and lists it as an initial member.
pub(crate) fn lists_as_initial_member(
    bootstrap_record: &BootstrapRecord,
    me: &BootstrapStateRequest,
) -> bool {
    bootstrap_record.name == me.cluster
        && bootstrap_record.founders.iter().any(|initial_member| initial_member.id == me.record.id)
}

/// Answers a discovery request. The bootstrap record is sent only to the nodes that it names.
pub(crate) fn answer_discovery(
    own: &BootstrapStateRequest,
    bootstrap_record: Option<&BootstrapRecord>,
    cluster: Option<ClusterId>,
    sender: &BootstrapStateRequest,
) -> BootstrapStateReply {
    match (bootstrap_record, cluster) {
        (Some(bootstrap_record), _) if lists_as_initial_member(bootstrap_record, sender) => {
            BootstrapStateReply::Founding(bootstrap_record.clone())
        }
        (_, Some(cluster)) => BootstrapStateReply::Formed(cluster),
        (Some(bootstrap_record), None) => BootstrapStateReply::Formed(bootstrap_record.cluster.id),
        (None, None) => BootstrapStateReply::Forming(own.clone()),
    }
}

fn formed(responses: &BTreeMap<String, SeedResponse>) -> Vec<(String, ClusterId)> {
    let cluster = |response: &SeedResponse| match response {
        SeedResponse::Reply(BootstrapStateReply::Formed(cluster)) => Some(*cluster),
        SeedResponse::Reply(BootstrapStateReply::Founding(bootstrap_record)) => {
            Some(bootstrap_record.cluster.id)
        }
        SeedResponse::Reply(BootstrapStateReply::Forming(_)) | SeedResponse::Failed(_) => None,
    };
    responses.iter().filter_map(|(seed, response)| Some((seed.clone(), cluster(response)?))).collect()
}

fn conflicting_clusters(formed: &[(String, ClusterId)]) -> String {
    let each: Vec<String> = formed.iter().map(|(seed, cluster)| format!("{seed} ({cluster})")).collect();
    format!("waiting: the seeds belong to different clusters: {}; correct `cluster.seeds`", each.join(", "))
}

/// No seed has a cluster, so either bootstrap one or report what is missing.
fn forming(me: &BootstrapStateRequest, responses: &BTreeMap<String, SeedResponse>) -> Step {
    let mut others: BTreeMap<&str, &BootstrapStateRequest> = BTreeMap::new();
    let mut missing: Vec<String> = Vec::new();
    for seed in me.seeds.iter().chain(responses.keys()).collect::<BTreeSet<_>>() {
        match responses.get(seed) {
            None => missing.push(format!("{seed} (not contacted yet)")),
            Some(SeedResponse::Failed(why)) => missing.push(format!("{seed} ({why})")),
            Some(SeedResponse::Reply(BootstrapStateReply::Forming(other))) => match disagreement(me, other) {
                Some(differences) => missing.push(format!("{seed} (says {differences})")),
                None => {
                    others.insert(seed, other);
                }
            },
            // Handled by `next_bootstrap_step`.
            Some(SeedResponse::Reply(BootstrapStateReply::Formed(_) | BootstrapStateReply::Founding(_))) => {}
        }
    }
    if !missing.is_empty() {
        return Step::Wait(format!("waiting for seed nodes: {}", missing.join(", ")));
    }
    if let Some(conflict) = conflict(&others) {
        return Step::Wait(format!("waiting: {conflict}"));
    }
    let own = others.iter().find(|(_, other)| other.nonce == me.nonce).map(|(seed, _)| *seed);
    match (own, me.seeds.first()) {
        (Some(own), Some(first)) if own == first => {
            Step::Bootstrap(others.values().map(|other| other.record.clone()).collect())
        }
        (Some(_), Some(first)) => Step::Wait(format!("waiting for {first} to bootstrap the cluster")),
        _ => Step::Wait(
            "waiting for the seeds to form the cluster; this node isn't one of them and joins it then"
                .to_owned(),
        ),
    }
}

/// Describes the settings in which `other` differs from `me`.
fn disagreement(me: &BootstrapStateRequest, other: &BootstrapStateRequest) -> Option<String> {
    let mut differences = Vec::new();
    if other.cluster != me.cluster {
        differences.push(format!("cluster name {:?}", other.cluster));
    }
    if other.seeds != me.seeds {
        differences.push(format!("seeds {}", list(&other.seeds)));
    }
    if other.shards != me.shards {
        differences.push(format!("{} shards", other.shards));
    }
    if other.replicas != me.replicas {
        differences.push(format!("{} replicas", other.replicas));
    }
    (!differences.is_empty()).then(|| differences.join(" and "))
}

fn list(seeds: &BTreeSet<String>) -> String {
    let mut text = String::new();
    for (index, seed) in seeds.iter().enumerate() {
        let _ = write!(text, "{}{seed}", if index == 0 { "" } else { "," });
    }
    text
}

/// Finds two seeds that are the same node, or that share an id, a name or an address.
fn conflict(others: &BTreeMap<&str, &BootstrapStateRequest>) -> Option<String> {
    let others: Vec<(&&str, &&BootstrapStateRequest)> = others.iter().collect();
    let pairs = others
        .iter()
        .enumerate()
        .flat_map(|(index, one)| others.iter().skip(index + 1).map(move |other| (*one, *other)));
    for ((seed, one), (other_seed, other)) in pairs {
        if one.nonce == other.nonce {
            return Some(format!(
                "{seed} and {other_seed} are the same node; name each seed once in `cluster.seeds`"
            ));
        }
        if one.record.id == other.record.id {
            return Some(format!(
                "{seed} and {other_seed} have the same node id {}: one data directory was copied from \
                 the other; empty one of them",
                one.record.id
            ));
        }
        if one.record.name == other.record.name {
            return Some(format!(
                "{seed} and {other_seed} are both named {:?}; give each node a name of its own",
                one.record.name
            ));
        }
        if one.record.peer_address == other.record.peer_address {
            return Some(format!(
                "{seed} and {other_seed} both advertise {}; \
                 let each advertise its own address",
                one.record.peer_address
            ));
        }
    }
    None
}

#[cfg(test)]
pub(super) mod tests;
