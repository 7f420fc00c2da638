//! Returning all leases at shutdown.

use std::time::Duration;

use leasehold_limit::check::Source;
use tokio::time::Instant;

use crate::owner::Faults;
use crate::support::{World, allowed, check, sources};

const RULES: &str = "  - { name: some, per: [user], limit: 1000/8760h }";

#[tokio::test(start_paused = true)]
async fn after_returning_all_leases_the_owner_decides() {
    let delay = Duration::from_millis(20);
    let world = World::new(RULES, Faults { delay, ..Faults::default() });
    let client = world.client(1);
    for user in ["a", "b", "c"] {
        for _ in 0..50 {
            assert!(allowed(&client, user).await);
        }
    }
    assert!(world.owner.leases() > 0);
    assert!(client.return_all(Instant::now() + Duration::from_secs(1)).await);
    assert_eq!(world.owner.leases(), 0);
    for user in ["a", "b", "c"] {
        assert_eq!(world.left("some", &[("user", user)]), 950);
    }
    assert_eq!(sources(&check(&client, "a").await), [Source::Owner]);
    assert_eq!(world.owner.leases(), 0);
}

#[tokio::test(start_paused = true)]
async fn leases_that_expire_during_the_wait_do_not_count_as_returned() {
    let world = World::new(RULES, Faults::default());
    let client = world.client(1);
    for _ in 0..50 {
        assert!(allowed(&client, "a").await);
    }
    world.owner.set(|faults| faults.silent = true);
    assert!(!client.return_all(Instant::now() + Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn unconfirmed_returns_expire_with_their_leases() {
    let world = World::new(RULES, Faults::default());
    let client = world.client(1);
    for _ in 0..50 {
        assert!(allowed(&client, "a").await);
    }
    world.owner.set(|faults| faults.silent = true);
    let started = Instant::now();
    assert!(!client.return_all(started + Duration::from_secs(1)).await);
    assert!(started.elapsed() < Duration::from_millis(1_100));
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(world.owner.leases(), 0);
    assert!(world.left("some", &[("user", "a")]) <= 950);
}
