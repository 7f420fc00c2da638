//! Keys that come and go: each is found as long as it is held, in a cell of its own.

use std::collections::BTreeMap;

use leasehold_model::{BootTime, Key};
use proptest::prelude::*;

use crate::cell::Cell;
use crate::cells::{CellHandle, Slab};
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
        let mut slab = Slab::new();
        let mut held: BTreeMap<u64, CellHandle> = BTreeMap::new();
        for number in steps {
            match held.remove(&number) {
                Some(held) => slab.close(&held),
                None => drop(held.insert(number, slab.open(key(number)).expect("room"))),
            }
            for number in 0..40 {
                let found = slab.cells().hold(key(number));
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
    let mut slab = Slab::new();
    let (one, two) = (key(1), key(2));
    let now = BootTime(5);
    let held = slab.open(one).expect("room");
    held.cell().fill(3, BootTime(10), 1);
    held.cell().set_estimate(7, BootTime(9));
    held.cell().deny(BootTime(8));
    assert!(held.cell().refuse(1, now).is_some());
    held.cell().withdraw();
    slab.close(&held);
    let next = slab.open(two).expect("room");
    assert_eq!((next.cell().refuse(1, now), next.cell().estimate(now)), (None, CounterEstimate::default()));
    assert_eq!(next.cell().take_refused(), 0);
    assert!(!is_taken(next.cell().spend(1, now)));
}

#[test]
fn a_stale_reference_spends_nothing_from_a_reassigned_cell() {
    let mut slab = Slab::new();
    let (one, two) = (key(1), key(2));
    let now = BootTime(5);
    let kept = slab.open(one).expect("room");
    slab.close(&kept);
    slab.open(two).expect("room").cell().fill(3, BootTime(10), 0);
    assert_eq!((kept.cell().spend(1, now), kept.cell().refuse(1, now)), (Spend::Over, None));
    assert!(is_taken(slab.cells().find(two).expect("held").spend(1, now)));
}
