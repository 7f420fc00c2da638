//! Reading a node's gauges while another thread writes its phase (waiting for a cluster, or member of one).

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use super::support::{limit_concurrent_clusters, seed_setups, stop_all};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gauges_do_not_deadlock_with_a_change_of_phase() {
    let _permit = limit_concurrent_clusters().await;
    let setups = seed_setups(3);
    let node = setups[0].start().await;
    let (done, finished) = mpsc::channel();
    let reader = thread::spawn({
        let node = node.clone();
        move || done.send((0..100_000).all(|_| !node.gauges().member))
    });
    let writer = thread::spawn({
        let node = node.clone();
        move || {
            while !reader.is_finished() {
                node.0.phase.send_if_modified(|_| false);
            }
        }
    });
    assert_eq!(finished.recv_timeout(Duration::from_secs(60)), Ok(true));
    writer.join().unwrap();
    stop_all(&[node]).await;
}
