//! A partitioned sidecar stays within the limit with `local`, and within the declared excess with `max_overshoot`.

use std::time::Duration;

use leasehold_tests::bound::Bound;
use leasehold_tests::load::{Outcome, Source};
use leasehold_tests::{Deadline, TestNode, Timeline};

use super::fleet::Fleet;
use super::traffic::load;

const RULES: &str = "
domain: shop
limits:
  - { name: own, per: [own], limit: 80/second, on_unavailable: local, local_share: 0.5, edges: 2 }
  - { name: over, per: [over], limit: 80/second, on_unavailable: deny, max_overshoot: 0.25, edges: 2 }
";

/// The fallback reserve is part of the limit.
const OWN: Bound = Bound::bucket(80, Duration::from_secs(1));

/// The limit plus its `max_overshoot` of 25 %.
const OVER: Bound = Bound::bucket(100, Duration::from_secs(1));

/// Time for each sidecar to get a fallback slot, and for its share to fill.
const WARM_UP: Duration = Duration::from_millis(2_500);

const CUT_OFF_FOR: Duration = Duration::from_secs(5);

/// The timeout for a sidecar to detect the partition.
const NOTICED_WITHIN: Duration = Duration::from_secs(4);

const AFTER_RECOVERY: Duration = Duration::from_secs(1);

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_partitioned_sidecar_stays_within_its_fallback_reserve() {
    let node = TestNode::start(RULES);
    let fleet = Fleet::start(&[node.clients], 2).await;
    let clock = Timeline::start();
    // Each sidecar alone receives more than each rule's limit.
    let [own, over] =
        ["own", "over"].map(|attribute| load(attribute, 1, 4, 15).start(fleet.servers(), clock));
    tokio::time::sleep(WARM_UP).await;
    let cut_at = clock.now_ns();
    fleet.cut_off(1);
    let noticed = Deadline::after(NOTICED_WITHIN);
    while fleet.degraded(1).await.is_none() {
        assert!(!noticed.passed(), "the sidecar did not detect the partition");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(fleet.degraded(0).await, None, "the other one was cut off too");
    tokio::time::sleep(CUT_OFF_FOR).await;
    let healed_at = clock.now_ns();
    fleet.heal();
    let recovered = fleet.wait_until_none_is_degraded().await;
    let recovered_at = clock.now_ns();
    tokio::time::sleep(AFTER_RECOVERY).await;
    let ended_at = clock.now_ns();
    let (own, over) = (own.stop().await, over.stop().await);

    println!("not degraded {recovered:?} after the cut was healed");
    for (recording, bound) in [(&own, OWN), (&over, OVER)] {
        recording.assert_within(bound);
        assert!(recording.count(Outcome::Denied) > 0, "the counter wasn't at its limit: {recording}");
        assert!(recording.admitted_by(Source::Fallback, cut_at..healed_at) > 0, "no fallback: {recording}");
    }
    let late = own.admitted_by(Source::Fallback, recovered_at..ended_at);
    assert_eq!(late, 0, "the share is used although the owner is back");
}
