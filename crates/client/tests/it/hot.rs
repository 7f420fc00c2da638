//! Keys that are asked for often.

use std::time::Duration;

use leasehold_limit::check::{Source, Verdict};

use crate::owner::Faults;
use crate::support::{World, allowed, check, sources};

#[tokio::test(start_paused = true)]
async fn of_a_hot_key_less_than_one_decision_in_a_hundred_asks_the_owner() {
    let delay = Duration::from_millis(5);
    let world =
        World::new("  - { name: hot, per: [user], limit: 100000/s }", Faults { delay, ..Faults::default() });
    let client = world.client(1);
    let checks = 30_000_u64;
    for _ in 0..checks / 10 {
        for _ in 0..10 {
            assert!(allowed(&client, "a").await);
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let counts = client.counts();
    assert!(counts.by_lease * 100 > checks * 99, "{counts:?}");
    assert!(counts.hops * 100 < checks, "{counts:?}");
    assert!(counts.waited * 100 < checks, "{counts:?}");
}

#[tokio::test(start_paused = true)]
async fn an_idle_key_is_returned_and_forgotten() {
    let world = World::new("  - { name: some, per: [user], limit: 1000/8760h }", Faults::default());
    let client = world.client(1);
    for _ in 0..100 {
        assert!(allowed(&client, "a").await);
    }
    assert_eq!(client.counts().keys, 1);
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!((client.counts().keys, world.owner.leases()), (0, 0));
    assert_eq!(world.left("some", &[("user", "a")]), 900);
}

#[tokio::test(start_paused = true)]
async fn a_near_owner_decides_a_key_until_it_is_hot() {
    let world = World::new(
        "  - { name: some, per: [user], limit: 1000/s }",
        Faults { near: true, ..Faults::default() },
    );
    let client = world.client(1);
    for _ in 0..3 {
        assert_eq!(sources(&check(&client, "a").await), [Source::Owner]);
    }
    assert_eq!((client.counts().keys, world.left("some", &[("user", "a")])), (0, 997));
    for _ in 0..100 {
        assert!(allowed(&client, "a").await);
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert!(client.counts().by_lease > 0, "{:?}", client.counts());
}

#[tokio::test(start_paused = true)]
async fn the_long_tail_of_a_quota_takes_no_leases() {
    let world = World::new(
        "  - { name: some, per: [user], limit: 1000/8760h }",
        Faults { near: true, ..Faults::default() },
    );
    let client = world.client(1);
    for user in 0..100 {
        assert_eq!(sources(&check(&client, &user.to_string()).await), [Source::Owner]);
    }
    assert_eq!((client.counts().keys, world.owner.leases()), (0, 0));
    for _ in 0..20 {
        assert!(allowed(&client, "a").await);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(client.counts().by_lease > 0, "{:?}", client.counts());
}

#[tokio::test(start_paused = true)]
async fn a_near_owners_denial_of_a_quiet_key_is_cached() {
    let world = World::new(
        "  - { name: some, per: [user], limit: 100/min }",
        Faults { near: true, ..Faults::default() },
    );
    let (spender, client) = (world.client(1), world.client(2));
    assert!(spender.check("api", &[("user", "a")], 100).await.expect("an answer").is_allowed());
    for source in [Source::Owner, Source::DenyCache] {
        let answer = check(&client, "a").await;
        assert_eq!((answer.verdict, sources(&answer)), (Verdict::OverLimit, vec![source]));
    }
}
