//! The arithmetic of shares, and of usage that moves between them.

use leasehold_model::Stamp;

use super::*;
use crate::{Operation, Outstanding, State, TokenRequest, Window};

const AT: Stamp = Stamp(6_000_000_000_000);

fn bucket(n: u64, secs: u64, burst: u64) -> Limit {
    Limit::new(Algorithm::TokenBucket { burst }, n, Nanos::from_secs(secs)).unwrap()
}

fn window(n: u64) -> Limit {
    Limit::new(Algorithm::FixedWindow(Window::Epoch), n, Nanos::from_secs(60)).unwrap()
}

fn share(limit: &Limit, region: u8) -> Limit {
    limit.clone().with_region_share(RegionShare::new(region, 3).unwrap()).unwrap()
}

fn left(limit: &Limit, state: &State, at: Stamp) -> u64 {
    limit.decide(state, at, TokenRequest::PEEK).remaining
}

fn used(limit: &Limit, units: u64) -> State {
    let mut state = limit.fresh();
    limit.charge(&mut state, AT, units);
    state
}

#[test]
fn shares_add_up_to_the_capacity_and_the_rate() {
    for n in [3, 5, 100, 1_000_001] {
        for limit in [bucket(n, 60, n), window(n)] {
            assert_eq!((0..3).map(|region| share(&limit, region).cap()).sum::<u64>(), n);
        }
    }
    let third = share(&bucket(90, 60, 90), 1);
    assert_eq!(left(&third, &used(&third, 30), AT.after(Nanos::from_secs(20))), 10);
}

#[test]
fn limits_that_need_one_owner_are_not_divided() {
    let of = |algorithm| Limit::new(algorithm, 100, Nanos::from_secs(60)).unwrap();
    for limit in [
        bucket(2, 60, 2),
        bucket(1_000, 1, 999),
        bucket(100, 60, 100).with_block_for(Nanos(1)),
        Limit::new(Algorithm::FixedWindow(Window::Epoch), 100, Nanos::from_millis(999)).unwrap(),
        Limit::new(Algorithm::FixedWindow(Window::Epoch), 100, Nanos::MAX).unwrap(),
        of(Algorithm::SlidingLog),
        of(Algorithm::SlidingCounter),
        of(Algorithm::Shaper { queue: 100 }),
    ] {
        assert_eq!(limit.clone().with_region_share(RegionShare::new(0, 3).unwrap()), None, "{limit:?}");
    }
}

#[test]
fn a_transfer_takes_no_more_than_the_counter_can_spare() {
    let limit = share(&window(99), 0);
    // The share has 23 of 33 tokens left. It takes over up to `units` of usage, but leaves `keep` tokens available.
    for (keep, units, expected) in [(0, 50, 23), (20, 50, 3), (23, 50, 0), (0, 4, 4)] {
        let mut state = used(&limit, 10);
        let decision = limit.perform(
            Operation::TransferIn { keep },
            &mut state,
            AT,
            TokenRequest { min: 1, max: units },
            Outstanding::NONE,
        );
        assert_eq!((decision.granted, decision.allowed), (expected, expected > 0));
        assert_eq!((decision.remaining, left(&limit, &state, AT)), (23 - expected, 23 - expected));
    }
}

#[test]
fn only_usage_that_stayed_throughout_a_transfer_is_credited() {
    // One unit every 2 s.
    let limit = share(&bucket(90, 60, 90), 0);
    let mut state = used(&limit, 10);
    // The usage at the start of the transfer, which is the most that it may credit.
    let mut movable = limit.movable(&state, AT, 0);
    let later = AT.after(Nanos::from_secs(5));
    limit.charge(&mut state, later, 20);
    // `TransferOut` credits whole units less the refill of the given time: 8, less half a unit for 1 s.
    let (operation, units) = limit.take_movable(&mut movable, later, 10);
    assert_eq!(
        (operation, units),
        (Operation::TransferOut(Nanos::from_secs(1)), 8),
        "7.5 units are left of 10"
    );
    limit.perform(operation, &mut state, later, TokenRequest::exactly(units), Outstanding::NONE);
    assert_eq!(left(&limit, &state, later), 10);
    assert_eq!(limit.take_movable(&mut movable, later, 10).1, 0);
}

#[test]
fn leased_tokens_and_usage_of_a_past_window_do_not_move() {
    let limit = share(&window(99), 0);
    let leased = 12;
    let movable = limit.movable(&used(&limit, 30), AT, leased);
    assert_eq!(limit.movable_units(&movable, AT), 18);
    assert_eq!(limit.movable_units(&movable, AT.after(Nanos::from_secs(60))), 0);
}

#[test]
fn a_rollback_allows_for_the_refill_of_all_regions() {
    let limit = share(&bucket(90, 60, 90), 0);
    let mut state = used(&limit, 10);
    assert_eq!(limit.refund(&mut state, AT.after(Nanos::from_secs(2)), 10, AT), 7);
}
