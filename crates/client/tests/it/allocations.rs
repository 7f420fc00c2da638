//! What a decision in process costs the allocator.

use std::time::Duration;

use allocation_counter::measure;
use leasehold_client::LocalDecision;

use crate::owner::Faults;
use crate::support::World;

/// Enough spends that more than a hundred are sampled for the top-keys list.
const SPENDS: u64 = 10_000;

#[tokio::test(start_paused = true)]
async fn spending_from_a_live_lease_allocates_nothing() {
    let world = World::new("  - { name: some, per: [user], limit: 100000000/s }", Faults::default());
    let client = world.client(1);
    let handle = client.handle("api", &[("user", "a")]).expect("a handle");
    // Raise the demand until the lease is so large that the spends below trigger no prefetch.
    let mut held = 0;
    for _ in 0..1_000 {
        assert!(handle.is_allowed(1_000).await.expect("an answer"));
        tokio::time::sleep(Duration::from_millis(1)).await;
        if let LocalDecision::Allowed { left } = handle.spend(1) {
            held = left;
        }
        if held > 4 * SPENDS {
            break;
        }
    }
    assert!(held > 4 * SPENDS, "{held} held");

    let asks = client.counts();
    let mut allowed = 0;
    let spending = measure(|| {
        for _ in 0..SPENDS {
            allowed += u64::from(matches!(handle.spend(1), LocalDecision::Allowed { .. }));
        }
    });
    assert_eq!(allowed, SPENDS);
    assert_eq!(
        (spending.count_total, spending.bytes_total),
        (0, 0),
        "allocations and bytes of {SPENDS} spends"
    );
    assert_eq!(client.counts().wallet.asks, asks.wallet.asks, "the lease didn't last");
    // Checks the measurement itself: resolving a new handle does allocate.
    let resolving = measure(|| drop(client.handle("api", &[("user", "a")])));
    assert!(resolving.count_total > 0);
}
