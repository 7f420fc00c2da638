//! One node's bootstrap decisions. `model` tests several nodes together.

mod model;

use std::collections::BTreeMap;

use leasehold_control::{Cluster, ClusterId, NodeRecord};
use leasehold_model::NodeId;
use leasehold_placement::NodeState;
use leasehold_wire::peer::{BootstrapRecord, BootstrapStateReply, BootstrapStateRequest};

use super::{SeedResponse, Step, next};

/// The node behind `place`, with the id `id`.
pub(in crate::membership::bootstrap) fn request(
    place: usize,
    id: u64,
    founders: usize,
) -> BootstrapStateRequest {
    let record = NodeRecord {
        id: NodeId(id),
        name: format!("n{place}").into(),
        peer_address: seed(place).into(),
        gossip_address: format!("h{place}:2").into(),
        client_address: format!("h{place}:3").into(),
        zone: "".into(),
        region: "".into(),
        weight: 100,
        standing: NodeState::Active,
        levels: leasehold_control::FeatureLevels::SUPPORTED,
    };
    BootstrapStateRequest {
        cluster: "main".to_owned(),
        seeds: (0..founders).map(seed).collect(),
        shards: 8,
        replicas: 3,
        record,
        nonce: u128::from(id),
    }
}

pub(super) fn seed(place: usize) -> String {
    format!("h{place}:1")
}

pub(super) fn bootstrap_record(id: u128, founders: Vec<NodeRecord>) -> BootstrapRecord {
    let cluster = Cluster { id: ClusterId(id), secret: [1; 16], shards: 8, replicas: 3 };
    BootstrapRecord { cluster, name: "main".to_owned(), founders }
}

/// The responses that seed `place` gets from all three seeds, modified by `change`.
fn judged(place: usize, change: impl FnOnce(&mut BTreeMap<String, SeedResponse>)) -> Step {
    let mut heard: BTreeMap<String, SeedResponse> = (0..3)
        .map(|other| {
            (
                seed(other),
                SeedResponse::Reply(BootstrapStateReply::Forming(request(other, other as u64 + 1, 3))),
            )
        })
        .collect();
    change(&mut heard);
    next(&request(place, place as u64 + 1, 3), &heard)
}

fn check_waits(place: usize, change: impl FnOnce(&mut BTreeMap<String, SeedResponse>), expected: &str) {
    assert_eq!(judged(place, change), Step::Wait(expected.to_owned()));
}

/// The case in which the third seed's response differs.
fn third(
    change: impl FnOnce(&mut BootstrapStateRequest),
) -> impl FnOnce(&mut BTreeMap<String, SeedResponse>) {
    let mut other = request(2, 3, 3);
    change(&mut other);
    move |heard| {
        heard.insert(seed(2), SeedResponse::Reply(BootstrapStateReply::Forming(other)));
    }
}

fn says(place: usize, reply: BootstrapStateReply) -> impl FnOnce(&mut BTreeMap<String, SeedResponse>) {
    move |heard| {
        heard.insert(seed(place), SeedResponse::Reply(reply));
    }
}

#[test]
fn the_smallest_seed_bootstraps_when_all_agree() {
    let records = (0..3).map(|place| request(place, place as u64 + 1, 3).record).collect();
    assert_eq!(judged(0, |_| {}), Step::Bootstrap(records));
}

#[test]
fn other_seeds_wait_for_the_smallest() {
    check_waits(1, |_| {}, "waiting for h0:1 to bootstrap the cluster");
}

#[test]
fn who_is_missing_is_said() {
    let missing = |heard: &mut BTreeMap<String, SeedResponse>| {
        heard.insert(seed(1), SeedResponse::Failed("unreachable".to_owned()));
        heard.remove(&seed(2));
    };
    check_waits(0, missing, "waiting for seed nodes: h1:1 (unreachable), h2:1 (not contacted yet)");
}

#[test]
fn another_name_is_said() {
    let change = third(|other| other.cluster = "x".to_owned());
    check_waits(0, change, "waiting for seed nodes: h2:1 (says cluster name \"x\")");
}

#[test]
fn other_seeds_are_said() {
    let change = third(|other| {
        other.seeds.pop_first();
    });
    check_waits(0, change, "waiting for seed nodes: h2:1 (says seeds h1:1,h2:1)");
}

#[test]
fn another_shape_is_said() {
    let change = third(|other| (other.shards, other.replicas) = (16, 5));
    check_waits(1, change, "waiting for seed nodes: h2:1 (says 16 shards and 5 replicas)");
}

#[test]
fn one_node_behind_two_seeds_blocks_bootstrap() {
    let change = says(2, BootstrapStateReply::Forming(request(1, 2, 3)));
    let expected = "waiting: h1:1 and h2:1 are the same node; name each seed once in `cluster.seeds`";
    check_waits(0, change, expected);
}

#[test]
fn a_copied_data_directory_is_reported() {
    let change = third(|other| other.record.id = NodeId(2));
    let expected = "waiting: h1:1 and h2:1 have the same node id 2: one data directory was copied from the other; \
                    empty one of them";
    check_waits(0, change, expected);
}

#[test]
fn duplicate_names_block_bootstrap() {
    let change = third(|other| other.record.name = "n1".into());
    check_waits(0, change, "waiting: h1:1 and h2:1 are both named \"n1\"; give each node a name of its own");
}

#[test]
fn duplicate_addresses_block_bootstrap() {
    let change = third(|other| other.record.peer_address = "h1:1".into());
    let expected = "waiting: h1:1 and h2:1 both advertise h1:1; \
                    let each advertise its own address";
    check_waits(0, change, expected);
}

#[test]
fn a_non_seed_waits_for_the_seeds() {
    let me = BootstrapStateRequest { nonce: 9, ..request(3, 9, 3) };
    let heard = (0..3)
        .map(|place| {
            (
                seed(place),
                SeedResponse::Reply(BootstrapStateReply::Forming(request(place, place as u64 + 1, 3))),
            )
        })
        .collect();
    let expected = "waiting for the seeds to form the cluster; this node isn't one of them and joins it then";
    assert_eq!(next(&me, &heard), Step::Wait(expected.to_owned()));
}

#[test]
fn an_existing_cluster_is_joined_despite_missing_seeds() {
    let change = |heard: &mut BTreeMap<String, SeedResponse>| {
        heard.clear();
        heard.insert(seed(1), SeedResponse::Reply(BootstrapStateReply::Formed(ClusterId(5))));
    };
    assert_eq!(judged(0, change), Step::Join { seed: seed(1), cluster: ClusterId(5) });
}

#[test]
fn seeds_in_two_clusters_are_reported() {
    let change = |heard: &mut BTreeMap<String, SeedResponse>| {
        heard.insert(seed(1), SeedResponse::Reply(BootstrapStateReply::Formed(ClusterId(5))));
        heard.insert(seed(2), SeedResponse::Reply(BootstrapStateReply::Formed(ClusterId(6))));
    };
    let expected = "waiting: the seeds belong to different clusters: \
                    h1:1 (00000000000000000000000000000005), h2:1 (00000000000000000000000000000006); \
                    correct `cluster.seeds`";
    check_waits(0, change, expected);
}

#[test]
fn a_bootstrap_record_naming_the_node_takes_precedence() {
    let bootstrap_record = bootstrap_record(5, vec![request(0, 1, 3).record]);
    let change = |heard: &mut BTreeMap<String, SeedResponse>| {
        heard.insert(seed(1), SeedResponse::Reply(BootstrapStateReply::Formed(ClusterId(6))));
        heard.insert(seed(2), SeedResponse::Reply(BootstrapStateReply::Founding(bootstrap_record.clone())));
    };
    assert_eq!(judged(0, change), Step::Accept(bootstrap_record.clone()));
}

#[test]
fn a_node_missing_from_the_bootstrap_record_joins() {
    let change = says(2, BootstrapStateReply::Founding(bootstrap_record(5, vec![request(0, 77, 3).record])));
    assert_eq!(judged(0, change), Step::Join { seed: seed(2), cluster: ClusterId(5) });
}
