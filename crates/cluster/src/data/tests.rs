//! The metadata of a data directory, and the checks when it is opened.

use std::path::Path;
use std::sync::Arc;

use leasehold_consensus::log::{Change, Entry, EntryId};
use leasehold_consensus::types::GroupId;
use leasehold_control::{Cluster, ClusterId, FeatureLevels};
use leasehold_model::{NodeId, WallTime};
use leasehold_wire::peer::BootstrapRecord;

use super::DataDir;
use crate::StartError;

const LEVELS: FeatureLevels = FeatureLevels { min: 1, max: 2 };
const WALL: WallTime = WallTime(5_000_000_000);

fn open(path: &Path) -> DataDir {
    DataDir::open(path, "main", LEVELS, WALL).unwrap()
}

fn bootstrap_record(id: u128) -> BootstrapRecord {
    let cluster = Cluster { id: ClusterId(id), secret: [3; 16], shards: 4, replicas: 3 };
    BootstrapRecord { cluster, name: "main".to_owned(), founders: Vec::new() }
}

#[test]
fn a_start_that_fails_does_not_count_as_the_first() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    assert_eq!([(); 2].map(|()| open(dir.path()).begin_serving().unwrap()), [true, false]);
}

#[test]
fn the_node_id_is_stable_and_the_boot_counter_increases() {
    let dir = tempfile::tempdir().unwrap();
    let (node, boot_counter) = {
        let data = open(dir.path());
        (data.node(), data.boot_counter())
    };
    assert!(node.0 > 0 && node.0 < 1 << 48);
    assert_eq!(boot_counter, 5_000);
    let again = open(dir.path());
    assert_eq!((again.node(), again.boot_counter()), (node, 65_000));
    drop(again);
    let later = DataDir::open(dir.path(), "main", LEVELS, WallTime(900_000_000_000)).unwrap();
    assert_eq!(later.boot_counter(), 900_000);
}

#[test]
fn after_a_clock_step_back_the_boot_counter_skips_the_generations_of_gossip_restarts() {
    let dir = tempfile::tempdir().unwrap();
    // A gossip task that fails for a day restarts every 5 s.
    let restarts = 86_400 / 5;
    let mut last = open(dir.path()).boot_counter();
    for wall in [WALL, WallTime(1_000_000_000), WallTime(9_000_000_000)] {
        let next = DataDir::open(dir.path(), "main", LEVELS, wall).unwrap().boot_counter();
        assert!(next > last + restarts, "{next} after {last}");
        last = next;
    }
}

#[test]
fn two_directories_are_two_nodes() {
    let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    assert_ne!(open(one.path()).node(), open(other.path()).node());
}

#[test]
fn the_first_bootstrap_record_is_never_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let data = open(dir.path());
    assert_eq!(data.bootstrap_record().unwrap(), None);
    assert_eq!(data.store_record_if_absent(bootstrap_record(1)).unwrap(), bootstrap_record(1));
    assert_eq!(data.store_record_if_absent(bootstrap_record(2)).unwrap(), bootstrap_record(1));
    drop(data);
    assert_eq!(open(dir.path()).bootstrap_record().unwrap(), Some(bootstrap_record(1)));
}

#[test]
fn a_directory_of_another_cluster_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    open(dir.path()).set_cluster(ClusterId(9), "main").unwrap();
    let refused = DataDir::open(dir.path(), "other", LEVELS, WALL).unwrap_err().to_string();
    let start =
        format!("cluster.name: the data directory {} belongs to the cluster \"main\"", dir.path().display());
    assert!(refused.starts_with(&start), "{refused}");
    let data = open(dir.path());
    assert_eq!(data.cluster().unwrap(), Some(ClusterId(9)));
    data.set_cluster(ClusterId(9), "main").unwrap();
    let refused = data.set_cluster(ClusterId(8), "main").unwrap_err().to_string();
    assert!(refused.contains("give the node a data directory of its own"), "{refused}");
}

#[test]
fn a_bootstrap_record_alone_fixes_the_cluster_name() {
    let dir = tempfile::tempdir().unwrap();
    open(dir.path()).store_record_if_absent(bootstrap_record(1)).unwrap();
    assert!(DataDir::open(dir.path(), "other", LEVELS, WALL).is_err());
}

#[test]
fn the_cluster_name_may_change_before_joining() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    DataDir::open(dir.path(), "other", LEVELS, WALL).unwrap();
}

#[test]
fn peers_are_stored_up_to_the_size_limit() {
    let dir = tempfile::tempdir().unwrap();
    let data = open(dir.path());
    assert_eq!(data.peers().unwrap(), []);
    let peers: Vec<_> = (1..=10_000).map(|id| (NodeId(id), Arc::from(format!("host-{id}:7601")))).collect();
    data.set_peers(&peers).unwrap();
    let known = data.peers().unwrap();
    assert!(known.len() > 1_000 && known.len() < 10_000);
    assert_eq!(known, peers[..known.len()]);
}

#[test]
fn closing_releases_the_lock_and_fails_later_calls() {
    let dir = tempfile::tempdir().unwrap();
    let data = open(dir.path());
    data.close();
    let again = open(dir.path());
    assert_eq!(again.node(), data.node());
    assert!(data.bootstrap_record().unwrap_err().to_string().contains("was closed"));
}

#[tokio::test]
async fn empty_replicas_are_removed() {
    let dir = tempfile::tempdir().unwrap();
    let data = open(dir.path());
    let log = data.open_log(Arc::new(|error| panic!("{error}"))).unwrap();
    let id = EntryId { term: 0, node: 0, index: 0 };
    log.write(GroupId(2), Change::Append(vec![Entry { id, data: b"x".as_slice().into() }])).await.unwrap();
    for group in ["1", "2", "3", "4.removed"] {
        std::fs::create_dir_all(data.replicas_dir().join(group)).unwrap();
    }
    std::fs::write(data.replicas_dir().join("3/unfinished"), b"x").unwrap();
    data.remove_empty_replicas(&log).unwrap();
    let mut left: Vec<_> =
        std::fs::read_dir(data.replicas_dir()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    left.sort();
    assert_eq!(left, ["2", "3", "4.removed"]);
}

/// Whether the log of a directory opens.
fn check_log(path: &Path, opens: bool) {
    match open(path).open_log(Arc::new(|error| panic!("{error}"))) {
        Ok(log) => {
            log.close();
            assert!(opens);
        }
        Err(StartError::LogGone { path: named }) => assert!(!opens && named == path),
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn a_directory_with_a_missing_log_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    check_log(dir.path(), true);
    open(dir.path()).store_record_if_absent(bootstrap_record(1)).unwrap();
    check_log(dir.path(), true);
    let log = dir.path().join("log");
    for segment in std::fs::read_dir(&log).unwrap() {
        std::fs::remove_file(segment.unwrap().path()).unwrap();
    }
    check_log(dir.path(), false);
    std::fs::remove_dir(&log).unwrap();
    check_log(dir.path(), false);
    check_log(dir.path(), false);
}

#[test]
fn a_crash_before_the_log_is_created_is_recoverable() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    std::fs::create_dir(dir.path().join("log")).unwrap();
    open(dir.path()).store_record_if_absent(bootstrap_record(1)).unwrap();
    check_log(dir.path(), true);
    check_log(dir.path(), true);
}

#[test]
fn a_program_that_does_not_support_the_clusters_level_is_refused_before_anything_is_opened() {
    let dir = tempfile::tempdir().unwrap();
    open(dir.path()).set_level(2).unwrap();
    let older = FeatureLevels { min: 1, max: 1 };
    let refused = DataDir::open(dir.path(), "main", older, WALL).unwrap_err();
    assert!(matches!(refused, StartError::Level { level: 2, .. }), "{refused}");
    drop(open(dir.path()));
}
