//! One node's bootstrap decisions. `model` tests several nodes together.
//!
//! A seed replies `Forming` without a cluster, `Founding` with a bootstrap record, or `Formed` with a cluster id.

mod model;

use std::collections::BTreeMap;

use leasehold_control::{Cluster, ClusterId, NodeRecord};
use leasehold_model::NodeId;
use leasehold_placement::NodeState;
use leasehold_wire::peer::{BootstrapRecord, BootstrapStateReply, BootstrapStateRequest};

use super::{SeedResponse, Step, next_bootstrap_step};

/// The discovery request of the seed at `index`, with the id `id`.
pub(in crate::membership::bootstrap) fn discovery_request(
    index: usize,
    id: u64,
    founders: usize,
) -> BootstrapStateRequest {
    let record = NodeRecord {
        id: NodeId(id),
        name: format!("n{index}").into(),
        peer_address: seed_address(index).into(),
        gossip_address: format!("h{index}:2").into(),
        client_address: format!("h{index}:3").into(),
        zone: "".into(),
        region: "".into(),
        weight: 100,
        standing: NodeState::Active,
        levels: leasehold_control::FeatureLevels::SUPPORTED,
    };
    BootstrapStateRequest {
        cluster: "main".to_owned(),
        seeds: (0..founders).map(seed_address).collect(),
        shards: 8,
        replicas: 3,
        record,
        nonce: u128::from(id),
    }
}

pub(super) fn seed_address(index: usize) -> String {
    format!("h{index}:1")
}

pub(super) fn bootstrap_record(id: u128, founders: Vec<NodeRecord>) -> BootstrapRecord {
    let cluster = Cluster { id: ClusterId(id), secret: [1; 16], shards: 8, replicas: 3 };
    BootstrapRecord { cluster, name: "main".to_owned(), founders }
}

/// The next step of seed `index`, after `change` has modified the responses of all three seeds.
fn next_step(index: usize, change: impl FnOnce(&mut BTreeMap<String, SeedResponse>)) -> Step {
    let mut responses: BTreeMap<String, SeedResponse> = (0..3)
        .map(|other| {
            (
                seed_address(other),
                SeedResponse::Reply(BootstrapStateReply::Forming(discovery_request(
                    other,
                    other as u64 + 1,
                    3,
                ))),
            )
        })
        .collect();
    change(&mut responses);
    next_bootstrap_step(&discovery_request(index, index as u64 + 1, 3), &responses)
}

fn check_waits(index: usize, change: impl FnOnce(&mut BTreeMap<String, SeedResponse>), expected: &str) {
    assert_eq!(next_step(index, change), Step::Wait(expected.to_owned()));
}

/// The case in which the third seed's response differs.
fn change_third_seed(
    change: impl FnOnce(&mut BootstrapStateRequest),
) -> impl FnOnce(&mut BTreeMap<String, SeedResponse>) {
    let mut other = discovery_request(2, 3, 3);
    change(&mut other);
    move |responses| {
        responses.insert(seed_address(2), SeedResponse::Reply(BootstrapStateReply::Forming(other)));
    }
}

fn seed_replies(
    index: usize,
    reply: BootstrapStateReply,
) -> impl FnOnce(&mut BTreeMap<String, SeedResponse>) {
    move |responses| {
        responses.insert(seed_address(index), SeedResponse::Reply(reply));
    }
}

#[test]
fn the_smallest_seed_bootstraps_when_all_agree() {
    let records = (0..3).map(|index| discovery_request(index, index as u64 + 1, 3).record).collect();
    assert_eq!(next_step(0, |_| {}), Step::Bootstrap(records));
}

#[test]
fn other_seeds_wait_for_the_smallest() {
    check_waits(1, |_| {}, "waiting for h0:1 to bootstrap the cluster");
}

#[test]
fn missing_seeds_are_reported() {
    let missing = |responses: &mut BTreeMap<String, SeedResponse>| {
        responses.insert(seed_address(1), SeedResponse::Failed("unreachable".to_owned()));
        responses.remove(&seed_address(2));
    };
    check_waits(0, missing, "waiting for seed nodes: h1:1 (unreachable), h2:1 (not contacted yet)");
}

#[test]
fn another_cluster_name_is_reported() {
    let change = change_third_seed(|other| other.cluster = "x".to_owned());
    check_waits(0, change, "waiting for seed nodes: h2:1 (says cluster name \"x\")");
}

#[test]
fn another_seed_list_is_reported() {
    let change = change_third_seed(|other| {
        other.seeds.pop_first();
    });
    check_waits(0, change, "waiting for seed nodes: h2:1 (says seeds h1:1,h2:1)");
}

#[test]
fn other_shard_and_replica_counts_are_reported() {
    let change = change_third_seed(|other| (other.shards, other.replicas) = (16, 5));
    check_waits(1, change, "waiting for seed nodes: h2:1 (says 16 shards and 5 replicas)");
}

#[test]
fn one_node_behind_two_seeds_blocks_bootstrap() {
    let change = seed_replies(2, BootstrapStateReply::Forming(discovery_request(1, 2, 3)));
    let expected = "waiting: h1:1 and h2:1 are the same node; name each seed once in `cluster.seeds`";
    check_waits(0, change, expected);
}

#[test]
fn a_copied_data_directory_is_reported() {
    let change = change_third_seed(|other| other.record.id = NodeId(2));
    let expected = "waiting: h1:1 and h2:1 have the same node id 2: one data directory was copied from the other; \
                    empty one of them";
    check_waits(0, change, expected);
}

#[test]
fn duplicate_names_block_bootstrap() {
    let change = change_third_seed(|other| other.record.name = "n1".into());
    check_waits(0, change, "waiting: h1:1 and h2:1 are both named \"n1\"; give each node a name of its own");
}

#[test]
fn duplicate_addresses_block_bootstrap() {
    let change = change_third_seed(|other| other.record.peer_address = "h1:1".into());
    let expected = "waiting: h1:1 and h2:1 both advertise h1:1; \
                    let each advertise its own address";
    check_waits(0, change, expected);
}

#[test]
fn a_non_seed_waits_for_the_seeds() {
    let me = BootstrapStateRequest { nonce: 9, ..discovery_request(3, 9, 3) };
    let responses = (0..3)
        .map(|index| {
            (
                seed_address(index),
                SeedResponse::Reply(BootstrapStateReply::Forming(discovery_request(
                    index,
                    index as u64 + 1,
                    3,
                ))),
            )
        })
        .collect();
    let expected = "waiting for the seeds to form the cluster; this node isn't one of them and joins it then";
    assert_eq!(next_bootstrap_step(&me, &responses), Step::Wait(expected.to_owned()));
}

#[test]
fn an_existing_cluster_is_joined_despite_missing_seeds() {
    let change = |responses: &mut BTreeMap<String, SeedResponse>| {
        responses.clear();
        responses.insert(seed_address(1), SeedResponse::Reply(BootstrapStateReply::Formed(ClusterId(5))));
    };
    assert_eq!(next_step(0, change), Step::Join { seeds: vec![seed_address(1)], cluster: ClusterId(5) });
}

#[test]
fn seeds_in_two_clusters_are_reported() {
    let change = |responses: &mut BTreeMap<String, SeedResponse>| {
        responses.insert(seed_address(1), SeedResponse::Reply(BootstrapStateReply::Formed(ClusterId(5))));
        responses.insert(seed_address(2), SeedResponse::Reply(BootstrapStateReply::Formed(ClusterId(6))));
    };
    let expected = "waiting: the seeds belong to different clusters: \
                    h1:1 (00000000000000000000000000000005), h2:1 (00000000000000000000000000000006); \
                    correct `cluster.seeds`";
    check_waits(0, change, expected);
}

#[test]
fn a_bootstrap_record_naming_the_node_takes_precedence() {
    let bootstrap_record = bootstrap_record(5, vec![discovery_request(0, 1, 3).record]);
    let change = |responses: &mut BTreeMap<String, SeedResponse>| {
        responses.insert(seed_address(1), SeedResponse::Reply(BootstrapStateReply::Formed(ClusterId(6))));
        responses.insert(
            seed_address(2),
            SeedResponse::Reply(BootstrapStateReply::Founding(bootstrap_record.clone())),
        );
    };
    assert_eq!(next_step(0, change), Step::Accept(bootstrap_record.clone()));
}

#[test]
fn a_node_missing_from_the_bootstrap_record_joins() {
    let change = seed_replies(
        2,
        BootstrapStateReply::Founding(bootstrap_record(5, vec![discovery_request(0, 77, 3).record])),
    );
    assert_eq!(next_step(0, change), Step::Join { seeds: vec![seed_address(2)], cluster: ClusterId(5) });
}
