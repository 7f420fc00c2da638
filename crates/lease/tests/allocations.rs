//! The hot path of a wallet: taking units from a key's cell, and refusing what it knows isn't there, allocates nothing.

use allocation_counter::measure;
use leasehold_lease::{EdgeId, LeaseId, LeaseReply, Settings, Spend, Wallet};
use leasehold_limit::RetryAfter;
use leasehold_model::{BootTime, Key, Nanos, Stamp};

const NOW: BootTime = BootTime(1_000_000_000);
const FAR: BootTime = BootTime(u64::MAX);
const SPENDS: u64 = 10_000;

/// A wallet with one lease of `granted` tokens.
fn wallet(key: Key, granted: u64) -> Wallet<()> {
    let mut wallet = Wallet::new(EdgeId(1), 1, Settings::default());
    let _waits = wallet.handle_check(key, &(), SPENDS, FAR, NOW);
    let asked = wallet.poll_request(NOW).expect("it asks");
    let wait = Nanos::from_secs(1);
    let leased = LeaseReply {
        lease: (granted > 0).then_some(LeaseId(1)),
        granted,
        sync: if granted > 0 { asked.ask.need } else { 0 },
        lifetime: Nanos::from_secs(5),
        gate: (granted == 0).then_some(wait),
        retry_after: (granted == 0).then_some(RetryAfter::In(wait)),
        remaining: 0,
        reset_after: wait,
        slot: None,
        at: Stamp(NOW.0),
    };
    assert!(wallet.handle_leased(asked.id, &leased, NOW));
    wallet
}

#[test]
fn units_are_taken_and_refused_without_an_allocation() {
    let [rich, poor] = [1, 2].map(|low| Key { high: 1, low });
    let (lender, denier) = (wallet(rich, 4 * SPENDS), wallet(poor, 0));
    let (mut taken, mut refused) = (0, 0);
    let spending = measure(|| {
        for _ in 0..SPENDS {
            let cell = lender.cells().find(rich).expect("it is held");
            taken += u64::from(matches!(cell.spend(1, NOW), Spend::Taken { .. }));
            let cell = denier.cells().find(poor).expect("it is held");
            refused += u64::from(cell.refuse(1, NOW).is_some());
        }
    });
    assert_eq!((taken, refused), (SPENDS, SPENDS));
    assert_eq!((spending.count_total, spending.bytes_total), (0, 0), "allocations and bytes");
    // Checks the measurement itself.
    assert!(measure(|| drop(wallet(rich, 1))).count_total > 0);
}
