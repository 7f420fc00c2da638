//! A sidecar that is cut off from its node, and limits that say what it may do then: a fallback reserve exceeds
//! nothing, and `max_overshoot` no more than it says.

use std::time::Duration;

use leasehold_tests::bound::Bound;
use leasehold_tests::load::{Fate, Source};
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

/// (1 + x)(b + r·w), with x of a quarter.
const OVER: Bound = Bound::bucket(100, Duration::from_secs(1));

/// Until each sidecar has its number, and its share has filled.
const BEFORE: Duration = Duration::from_millis(2_500);

const CUT_OFF_FOR: Duration = Duration::from_secs(5);

/// A sidecar that was cut off has noticed.
const NOTICED_WITHIN: Duration = Duration::from_secs(4);

const AFTER: Duration = Duration::from_secs(1);

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_sidecar_that_is_cut_off_spends_its_share_or_what_a_limit_may_be_exceeded_by_and_no_more() {
    let node = TestNode::start(RULES);
    let fleet = Fleet::start(&[node.clients], 2).await;
    let clock = Timeline::start();
    // Above the limit of each, through each sidecar.
    let [own, over] =
        ["own", "over"].map(|attribute| load(attribute, 1, 4, 15).start(fleet.servers(), clock));
    tokio::time::sleep(BEFORE).await;
    let cut_at = clock.now_ns();
    fleet.cut_off(1);
    let noticed = Deadline::after(NOTICED_WITHIN);
    while fleet.degraded(1).await.is_none() {
        assert!(!noticed.passed(), "the sidecar doesn't notice that it is alone");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(fleet.degraded(0).await, None, "the other one was cut off too");
    tokio::time::sleep(CUT_OFF_FOR).await;
    let healed_at = clock.now_ns();
    fleet.heal();
    let recovered = fleet.wait_until_none_is_degraded().await;
    let recovered_at = clock.now_ns();
    tokio::time::sleep(AFTER).await;
    let ended_at = clock.now_ns();
    let (own, over) = (own.stop().await, over.stop().await);

    println!("not degraded {recovered:?} after the cut was healed");
    for (recording, bound) in [(&own, OWN), (&over, OVER)] {
        recording.assert_within(bound);
        assert!(recording.count(Fate::Denied) > 0, "the counter wasn't at its limit: {recording}");
        assert!(recording.admitted_by(Source::Fallback, cut_at..healed_at) > 0, "no fallback: {recording}");
    }
    let late = own.admitted_by(Source::Fallback, recovered_at..ended_at);
    assert_eq!(late, 0, "the share is used although the owner is back");
}
