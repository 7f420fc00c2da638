//! When an accepted bootstrap record applies.

use leasehold_model::WallTime;

use super::agree::tests::discovery_request;
use super::*;

fn bootstrap_record(id: u128) -> BootstrapRecord {
    let cluster = leasehold_control::Cluster { id: ClusterId(id), secret: [3; 16], shards: 4, replicas: 3 };
    BootstrapRecord { cluster, name: "main".to_owned(), founders: Vec::new() }
}

#[tokio::test]
async fn a_bootstrap_record_applies_only_to_its_own_cluster() {
    for (joined_cluster, applies) in [(1, true), (2, false)] {
        let dir = tempfile::tempdir().unwrap();
        let data = Arc::new(
            DataDir::open(dir.path(), "main", leasehold_control::FeatureLevels::SUPPORTED, WallTime(1))
                .unwrap(),
        );
        let (seed_index, node_id, initial_members) = (0, 1, 3);
        let state =
            BootstrapState::read(data, discovery_request(seed_index, node_id, initial_members)).unwrap();
        state.store_record_if_absent(bootstrap_record(1)).await.unwrap();
        assert_eq!(state.bootstrap_record_of_joined_cluster(), None, "it belongs to nobody yet");
        state.set_cluster(ClusterId(joined_cluster)).await.unwrap();
        assert_eq!(state.bootstrap_record_of_joined_cluster(), applies.then(|| bootstrap_record(1)));
        assert_eq!(state.bootstrap_record(), Some(bootstrap_record(1)));
    }
}
