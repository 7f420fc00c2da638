//! Credits that race with charges, retries and resets in other regions.

use super::schedules::Schedule;
use super::schedules::Step::{self, Check, Deliver, Refund, Reset, Wait};
use super::*;

/// Requests 0, 1 and 2 cost 10, 30 and 70 tokens.
#[track_caller]
fn check(algorithms: &[Algorithm], seconds: u64, steps: &[Step], expected: u64) {
    for algorithm in algorithms {
        for consistency in [Consistency::Eventual, Consistency::Strict] {
            let limit = limit(algorithm.clone(), schedules::N, seconds);
            let used = Schedule { regions: 3, limit, consistency, steps: steps.into() }.run().used();
            assert_eq!(used, [expected; 3], "{algorithm:?}, {consistency:?}");
        }
    }
}

const SLIDING: [Algorithm; 2] = [Algorithm::SlidingLog, Algorithm::SlidingCounter];

#[test]
fn a_refund_of_a_charge_that_has_expired_since_leaves_other_usage() {
    let steps = [
        Check { request: 0, region: 0 },
        Deliver { from: 0, to: 1 },
        Wait { seconds: 19 },
        Refund { request: 0, region: 0 },
        Wait { seconds: 1 },
        Check { request: 1, region: 1 },
    ];
    check(&SLIDING, 10, &steps, 30);
    check(&SLIDING[..1], 20, &steps, 30);
}

#[test]
fn a_reset_whose_charges_have_partly_expired_leaves_the_usage_that_it_had_not_seen() {
    let steps = [
        Check { request: 0, region: 0 },
        Wait { seconds: 25 },
        Check { request: 1, region: 0 },
        Check { request: 2, region: 1 },
        Reset { region: 0 },
        Wait { seconds: 11 },
    ];
    check(&SLIDING[..1], 30, &steps, 70);
}

#[test]
fn a_repeated_reset_does_not_remove_the_expired_usage_of_the_first_again() {
    let steps = [
        Check { request: 0, region: 0 },
        Reset { region: 0 },
        Wait { seconds: 25 },
        Check { request: 2, region: 1 },
        Reset { region: 0 },
        Wait { seconds: 11 },
    ];
    check(&SLIDING[..1], 30, &steps, 70);
}

#[test]
fn a_refund_in_a_backlog_keeps_the_date_of_the_usage_that_it_removed() {
    let mut peers = Peers::new(2, limit(Algorithm::SlidingLog, 10_000, 60), Consistency::Eventual);
    peers.key.high += 1;
    for _ in 0..8_200 {
        peers.check(0, 1);
    }
    peers.key = KEY;
    peers.check(0, 10);
    peers.pass(20_000);
    peers.check(1, 30);
    peers.round(|from, _| from == 1);
    peers.perform(0, Operation::Refund, 10);
    peers.round(|_, _| false);
    peers.heal();
    peers.pass(40_000);
    assert_eq!([0, 1].map(|region| peers.check(region, 0)), [10_000 - 20; 2]);
}

#[test]
fn a_retried_check_counts_once_although_a_refund_has_emptied_its_counter() {
    let steps = [
        Check { request: 0, region: 2 },
        Check { request: 0, region: 1 },
        Check { request: 2, region: 1 },
        Refund { request: 2, region: 2 },
    ];
    check(&schedules::ALGORITHMS, YEAR, &steps, 10);
}

#[test]
fn a_refund_that_waits_for_its_charge_and_is_retried_credits_once() {
    for (charged, first, second) in [(1, 0, 1), (0, 0, 1), (2, 0, 1)] {
        let steps = [
            Check { request: 0, region: first },
            Check { request: 2, region: charged },
            Refund { request: 2, region: first },
            Refund { request: 2, region: second },
            Check { request: 1, region: charged },
            Deliver { from: charged, to: (charged + 1) % 3 },
            Deliver { from: charged, to: (charged + 2) % 3 },
        ];
        check(&schedules::ALGORITHMS, YEAR, &steps, 40);
    }
}

#[test]
fn a_retried_check_that_a_reset_has_cleared_is_not_credited_again() {
    let [first, retry] = [0, 1].map(|region| Check { request: 0, region });
    let later = Check { request: 2, region: 1 };
    for steps in [
        [first, retry, Deliver { from: 1, to: 0 }, Reset { region: 0 }, later],
        [first, Reset { region: 0 }, retry, Reset { region: 1 }, later],
    ] {
        check(&schedules::ALGORITHMS, YEAR, &steps, 70);
    }
}

#[test]
fn a_late_reset_of_a_long_log_leaves_the_usage_that_it_had_not_seen() {
    for consistency in [Consistency::Eventual, Consistency::Strict] {
        for is_before_reset in [false, true] {
            let mut peers = Peers::new(2, limit(Algorithm::SlidingLog, 320, 3_600), consistency);
            for _ in 0..159 {
                peers.check(0, 1);
                peers.heal();
                peers.pass(16_400);
            }
            peers.check(1, if is_before_reset { 5 } else { 0 });
            peers.partition(1_000);
            peers.check(0, 1);
            peers.reset(0);
            peers.partition(5_000);
            peers.check(1, if is_before_reset { 0 } else { 5 });
            // Most of the ten oldest entries, which are sent under one date, expire meanwhile.
            peers.partition(195_000);
            peers.heal();
            assert_eq!(peers.total(), 165);
            let remaining = [0, 1].map(|region| peers.check(region, 0));
            assert_eq!(remaining, [315; 2], "{consistency:?}, before the reset: {is_before_reset}");
        }
    }
}

/// Two regions that have both settled a reservation of 10 tokens at 4, some 20 s later and in a partition.
fn settled_twice(consistency: Consistency) -> Peers {
    let mut peers = Peers::new(2, limit(Algorithm::SlidingLog, 100, 60), consistency);
    peers.reserve(0, 10);
    peers.heal();
    peers.pass(14_000);
    for region in [0, 1] {
        peers.perform(region, Operation::Settle { hold: 8, cost: 4 }, 10);
    }
    peers.partition(1_000);
    peers
}

#[test]
fn a_reset_removes_a_reservation_that_two_regions_settled() {
    for consistency in [Consistency::Eventual, Consistency::Strict] {
        let mut peers = settled_twice(consistency);
        peers.reset(0);
        peers.partition(10_000);
        peers.heal();
        assert_eq!([0, 1].map(|region| peers.check(region, 0)), [100; 2], "{consistency:?}");
    }
}

#[test]
fn a_reservation_that_two_regions_settled_expires_with_its_charge() {
    for consistency in [Consistency::Eventual, Consistency::Strict] {
        let mut peers = settled_twice(consistency);
        peers.heal();
        assert_eq!([0, 1].map(|region| peers.check(region, 0)), [96; 2], "{consistency:?}");
        peers.pass(35_000);
        assert_eq!([0, 1].map(|region| peers.check(region, 0)), [100; 2], "{consistency:?}");
    }
}

#[test]
fn a_waiting_refund_that_is_retried_behind_a_backlog_credits_once() {
    // Only the lower index holds back acknowledgements, so only its backlog may exceed a frame.
    for (waiting, charged, backlog) in [(0, 1, 1_000), (1, 0, 1_100)] {
        let mut peers = Peers::new(2, quota(9_000), Consistency::Eventual);
        peers.check(charged, 100);
        for _ in 0..backlog {
            peers.check(charged, 1);
        }
        for region in [waiting, charged] {
            peers.perform_as(Some(ID), region, Operation::Refund, 100);
        }
        peers.rounds(40, |from, _| from == waiting);
        peers.heal();
        assert_eq!(
            [0, 1].map(|region| peers.check(region, 0)),
            [9_000 - backlog; 2],
            "region {waiting} waits"
        );
    }
}

#[test]
fn a_refund_that_overtakes_its_charge_counts_although_the_usage_that_it_took_is_refunded_too() {
    let steps = [
        Check { request: 1, region: 0 },
        Deliver { from: 0, to: 1 },
        Deliver { from: 0, to: 2 },
        Refund { request: 1, region: 0 },
        Check { request: 0, region: 0 },
        Refund { request: 0, region: 1 },
        Check { request: 2, region: 0 },
        Deliver { from: 1, to: 2 },
    ];
    check(&schedules::ALGORITHMS, YEAR, &steps, 70);
}

#[test]
fn a_retried_refund_of_a_refused_check_credits_nothing() {
    let refund_id = RequestId { session: ID.session ^ leasehold_shard::REFUND_SALT, ..ID };
    for refunding in [[0, 2], [2, 0]] {
        // The regions that have heard of each other's refund when the refusal arrives.
        for informed in [&[][..], &[0], &[2], &[0, 2]] {
            let mut peers = Peers::new(3, quota(1_000), Consistency::Eventual);
            peers.check(0, 200);
            peers.heal();
            peers.perform_as(Some(ID), 1, Operation::Check, 900);
            for region in refunding {
                peers.pass(1);
                peers.perform_as(Some(refund_id), region, Operation::Refund, 900);
            }
            peers.rounds(20, |from, to| from != 1 && informed.contains(&to));
            peers.heal();
            let remaining = [0, 1, 2].map(|region| peers.check(region, 0));
            assert_eq!(remaining, [800; 3], "{refunding:?}, {informed:?}");
        }
    }
}
