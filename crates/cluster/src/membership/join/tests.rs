//! Decisions on join requests. To *reinstate* a node is to make it active again after it was declared dead.

use leasehold_control::{Cluster, ClusterId, Command, Control, NodeRecord};
use leasehold_model::{NodeId, Stamp};
use leasehold_placement::{NodeState, ShardMap};

use super::{Admission, decide_admission};

fn record(id: u64, name: &str) -> NodeRecord {
    NodeRecord {
        id: NodeId(id),
        name: name.into(),
        peer_address: format!("h{id}:1").into(),
        gossip_address: format!("h{id}:2").into(),
        client_address: format!("h{id}:3").into(),
        zone: "".into(),
        region: "".into(),
        weight: 100,
        standing: NodeState::Active,
        levels: leasehold_control::FeatureLevels::SUPPORTED,
    }
}

fn control() -> Control {
    let cluster = Cluster { id: ClusterId(1), secret: [0; 16], shards: 1, replicas: 3 };
    let mut control = Control::new();
    let nodes = vec![record(1, "a"), record(2, "b")];
    control.apply(Command::Create { cluster, nodes, map: ShardMap::default() }, Stamp(1));
    control
        .apply(Command::SetStanding { node: NodeId(2), standing: NodeState::Dead, by: "x".into() }, Stamp(1));
    control
}

fn admission(name: &str, record: &NodeRecord) -> Admission {
    decide_admission("main", &control(), name, record)
}

#[test]
fn a_new_name_is_registered() {
    assert_eq!(admission("main", &record(3, "c")), Admission::Register);
}

#[test]
fn a_node_that_asks_again_is_registered_again() {
    assert_eq!(admission("main", &record(1, "a")), Admission::Register);
}

#[test]
fn the_name_of_a_dead_node_is_free() {
    assert_eq!(admission("main", &record(3, "b")), Admission::Register);
}

#[test]
fn a_node_with_the_same_name_is_probed_first() {
    assert_eq!(admission("main", &record(3, "a")), Admission::NameInUse(record(1, "a")));
}

#[test]
fn another_cluster_name_is_refused() {
    let expected = "this cluster is named \"main\", not \"other\"";
    assert_eq!(admission("other", &record(3, "c")), Admission::Refuse(expected.to_owned()));
}

#[test]
fn an_invalid_node_name_is_refused() {
    for name in ["", "a\nb", &"x".repeat(65)] {
        assert!(matches!(admission("main", &record(3, name)), Admission::Refuse(_)), "{name:?}");
    }
}

#[test]
fn a_dead_node_is_reinstated_but_never_displaces_a_living_one() {
    assert_eq!(admission("main", &record(2, "b")), Admission::Reinstate);
    assert!(matches!(admission("main", &record(2, "a")), Admission::Refuse(_)));
}
