//! Fixtures shared by this crate's tests.

mod log;

use leasehold_control::{FeatureLevels, NodeRecord};
use leasehold_model::NodeId;
use leasehold_placement::NodeState;

pub(crate) use log::CapturedLog;

/// An active node without a region.
pub(crate) fn active_node(id: u64, name: &str) -> NodeRecord {
    NodeRecord {
        id: NodeId(id),
        name: name.into(),
        peer_address: "127.0.0.1:1".into(),
        gossip_address: "127.0.0.1:2".into(),
        client_address: "127.0.0.1:3".into(),
        zone: "".into(),
        region: "".into(),
        weight: 100,
        standing: NodeState::Active,
        levels: FeatureLevels::SUPPORTED,
    }
}
