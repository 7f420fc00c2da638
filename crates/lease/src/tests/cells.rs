//! Allocating and releasing cells: a key is found until it is released, and never sees another key's state.

use std::collections::BTreeMap;

use leasehold_model::{BootTime, Key};
use proptest::prelude::*;

use crate::cell::Cell;
use crate::cells::{CellAllocator, CellHandle};
use crate::{CounterEstimate, Spend};

/// Maps many keys to few buckets, to force collisions.
fn key(number: u64) -> Key {
    Key { high: number << 60, low: number % 5 }
}

fn is_taken(spend: Spend) -> bool {
    matches!(spend, Spend::Taken { .. })
}

proptest! {
    #[test]
    fn keys_are_found_as_long_as_they_are_held(steps in prop::collection::vec(0..40_u64, 1..200)) {
        let mut allocator = CellAllocator::new();
        let mut held: BTreeMap<u64, CellHandle> = BTreeMap::new();
        for number in steps {
            match held.remove(&number) {
                Some(held) => allocator.release(&held),
                None => drop(held.insert(number, allocator.allocate(key(number)).expect("room"))),
            }
            for number in 0..40 {
                // `hold` looks a key up like `find`, but returns an owned handle.
                let found: Option<CellHandle> = allocator.cells().hold(key(number));
                prop_assert_eq!(found.is_some(), held.contains_key(&number));
                prop_assert!(found.iter().all(|found| found.is_same(&held[&number])));
            }
        }
    }
}

#[test]
fn a_cell_is_one_line_of_the_cache() {
    assert_eq!((size_of::<Cell>(), align_of::<Cell>()), (64, 64));
}

#[test]
fn a_reused_cell_keeps_no_state_of_its_previous_key() {
    let mut allocator = CellAllocator::new();
    let (one, two) = (key(1), key(2));
    let now = BootTime(5);
    let held = allocator.allocate(one).expect("room");
    let (tokens, expires_at, low_water) = (3, BootTime(10), 1);
    held.cell().fill(tokens, expires_at, low_water);
    let (tokens_at_owner, reset_at) = (7, BootTime(9));
    held.cell().set_estimate(tokens_at_owner, reset_at);
    held.cell().cache_denial(BootTime(8));
    let cached_denial = held.cell().refuse(1, now);
    assert!(cached_denial.is_some());
    let _unspent_tokens = held.cell().withdraw();
    allocator.release(&held);
    let next = allocator.allocate(two).expect("room");
    assert_eq!((next.cell().refuse(1, now), next.cell().estimate(now)), (None, CounterEstimate::default()));
    assert_eq!(next.cell().take_denied_tokens(), 0);
    assert!(!is_taken(next.cell().spend(1, now)));
}

#[test]
fn a_stale_reference_spends_nothing_from_a_reassigned_cell() {
    let mut allocator = CellAllocator::new();
    let (one, two) = (key(1), key(2));
    let now = BootTime(5);
    let stale = allocator.allocate(one).expect("room");
    allocator.release(&stale);
    allocator.allocate(two).expect("room").cell().fill(3, BootTime(10), 0);
    // The stale handle behaves as if its lease were over, and finds no cached denial.
    assert_eq!((stale.cell().spend(1, now), stale.cell().refuse(1, now)), (Spend::Over, None));
    assert!(is_taken(allocator.cells().find(two).expect("held").spend(1, now)));
}
