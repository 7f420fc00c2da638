//! A share refills at the rate of its shard's lease, and at the floor from the lease's expiry on.

use leasehold_lease::recall::Recalls;
use leasehold_limit::{RegionShare, Window};
use leasehold_model::RefillRate;
use leasehold_shard::{Entry, RefillLease, Transfers};

use super::*;

/// A third of 3,000 tokens that refill at 30 a second.
fn share() -> Bench {
    let limit = Limit::new(Algorithm::TokenBucket { burst: 3_000 }, 30, secs(1)).expect("valid");
    let limit = limit.with_region_share(RegionShare::new(0, 3).expect("valid")).expect("valid");
    let mut bench = Bench::new([LimitSpec { limit, ..bucket(1) }]);
    renew(&mut bench, 0, 100, 10);
    assert!(bench.acquire(secs(0), [take(1, 1_000)]).admitted);
    bench
}

fn renew(bench: &mut Bench, at: u64, percent: u32, until: u64) {
    let lease =
        RefillLease { regions: 3, rate: RefillRate::from_percent(percent), until: START.after(secs(until)) };
    bench.shard.apply_entry(&Entry { at: START.after(secs(at)), refill: Some(lease), ..Entry::default() });
}

#[test]
fn each_rate_counts_for_its_own_time() {
    let mut bench = share();
    renew(&mut bench, 5, 140, 20);
    renew(&mut bench, 15, 20, 0);
    renew(&mut bench, 25, 100, 40);
    assert_eq!(bench.left(secs(30), 1), 50 + 140 + 20 + 50);
}

#[test]
fn a_shard_that_was_down_refilled_at_the_floor_after_its_lease() {
    let mut bench = share();
    renew(&mut bench, 110, 100, 120);
    assert_eq!(bench.left(secs(110), 1), 100 + 200);
}

#[test]
fn a_lease_runs_out_if_entries_carry_none() {
    let mut bench = share();
    bench.shard.apply_entry(&Entry { at: START.after(secs(60)), ..Entry::default() });
    assert_eq!(bench.left(secs(110), 1), 100 + 200);
}

#[test]
fn the_retry_time_is_that_of_the_current_rate() {
    let mut bench = share();
    renew(&mut bench, 0, 20, 0);
    let refused = bench.acquire(secs(0), [take(1, 10)]).decisions[0];
    assert_eq!(refused.retry_after, Some(leasehold_limit::RetryAfter::In(secs(5))));
    assert!(!bench.acquire(Nanos(secs(5).0 - 1), [take(1, 10)]).admitted);
    assert!(bench.acquire(secs(5), [take(1, 10)]).admitted);
}

#[test]
fn a_new_counter_and_a_restored_one_have_the_shards_rate() {
    let mut bench = share();
    renew(&mut bench, 0, 140, 100);
    assert!(bench.acquire(secs(0), [take(2, 1_000)]).admitted);
    let (hash, standing) = (bench.shard.state_hash(), bench.shard.standing().clone());
    bench.restart();
    bench.shard = bench.shard.with_standing(standing);
    assert_eq!(
        (bench.left(secs(10), 1), bench.left(secs(10), 2), bench.shard.state_hash()),
        (140, 140, hash)
    );
}

#[test]
fn other_limits_are_not_affected() {
    let mut bench = share();
    let window = spec(Algorithm::FixedWindow(Window::Epoch), 90);
    let shared = |spec: LimitSpec, regions| LimitSpec {
        limit: spec.limit.with_region_share(RegionShare::new(0, regions).unwrap()).unwrap(),
        ..spec
    };
    bench.limits = vec![bucket(60), shared(bucket(120), 2), shared(window, 3)];
    assert!(bench.acquire(secs(0), [take(2, 60), under(1, take(3, 60)), under(2, take(4, 30))]).admitted);
    renew(&mut bench, 0, 20, 0);
    assert!(bench.acquire(secs(60), [take(2, 60), under(1, take(3, 60)), under(2, take(4, 30))]).admitted);
}

#[test]
fn a_standing_lease_ends_with_the_refill_lease() {
    let mut bench = share();
    let at = START.after(secs(10)).before(Nanos::from_millis(100));
    bench.shard.apply_entry(&Entry { at, holder: Some(1), renew: true, ..Entry::default() });
    assert_eq!(bench.shard.standing().lease.map(|lease| lease.until), Some(START.after(secs(10))));
}

#[test]
fn a_copy_without_the_lease_keeps_what_was_used_at_the_floor() {
    let mut bench = share();
    renew(&mut bench, 0, 20, 0);
    renew(&mut bench, 50, 20, 0);
    bench.shard.end_refill_lease();
    bench.restart();
    assert_eq!(bench.left(secs(50), 1), 100);
}

#[test]
fn a_higher_rate_does_not_speed_up_the_past_of_a_takeover_or_repeat_it() {
    let mut bench = share();
    renew(&mut bench, 0, 20, 0);
    bench.shard.apply_entry(&Entry { at: START, holder: Some(1), renew: true, ..Entry::default() });
    renew(&mut bench, 1, 20, 0);
    let at_floor = bench.left(secs(10), 2);
    renew(&mut bench, 10, 100, 100);
    assert_eq!((at_floor, bench.left(secs(10), 2)), (989, 989), "30 were charged, and 2 a second refilled");
    bench.limits = vec![bucket(600)];
    assert_eq!(bench.left(secs(10), 3), 600);
}

#[test]
fn a_transfer_is_credited_across_a_change_of_rate_without_its_refill() {
    // After the transfer of everything has begun, the share refills for a second at each rate, and 10 tokens are used.
    for (percent, left) in [(20, 990), (140, 986)] {
        let (mut bench, mut transfers, mut recalls) = (share(), Transfers::default(), Recalls::default());
        let check = Acquire { demands: vec![take(1, 1)], ..Acquire::default() };
        let mut refused = bench.acquire(secs(0), [take(1, 1)]);
        transfers.review_acquire(&bench.shard, &mut recalls, &bench.limits, &check, &mut refused, START);
        let at = START.after(secs(2));

        renew(&mut bench, 1, percent, 10);
        transfers.refill_rate_changed(&bench.shard);
        assert!(bench.acquire(secs(2), [take(1, 10)]).admitted);
        for transfer in transfers.take_started() {
            let granted = Bench::new([transfer.spec.clone()]).acquire(secs(2), [take(1, transfer.ask.max)]);
            transfers.answered(&mut recalls, &transfer, Some(&Reply::Acquired(granted)), at);
        }
        let mut entry = Entry { at, ..Entry::default() };
        transfers.start_entry(&mut entry.batch, at, true);
        bench.shard.apply_entry(&entry);

        assert_eq!(bench.left(secs(2), 1), left, "{percent} %");
    }
}
