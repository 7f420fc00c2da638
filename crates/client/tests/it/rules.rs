//! Rules that change.

use std::time::Duration;

use crate::owner::Faults;
use crate::support::{World, allowed};

#[tokio::test(start_paused = true)]
async fn a_refusal_is_forgotten_when_rules_change() {
    let world = World::new("  - { name: few, per: [user], limit: 1/h }", Faults::default());
    let client = world.client(1);
    assert!(allowed(&client, "a").await);
    assert!(!allowed(&client, "a").await);
    world.change_rules(2, "  - { name: few, per: [user], limit: 10/h }");
    tokio::time::sleep(Duration::from_millis(10)).await;
    assert!(allowed(&client, "a").await);
}

#[tokio::test(start_paused = true)]
async fn a_denial_that_is_in_flight_during_a_raise_does_not_last() {
    // Only a distant owner's checks wait for a lease.
    for near in [true, false] {
        let faults = Faults { near, delay: Duration::from_millis(50), ..Faults::default() };
        let world = World::new("  - { name: few, per: [user], limit: 1/h }", faults);
        assert!(allowed(&world.client(1), "a").await);
        let client = world.client(2);
        let raise = async {
            tokio::time::sleep(Duration::from_millis(20)).await;
            world.change_rules(2, "  - { name: few, per: [user], limit: 10/h }");
        };
        tokio::join!(allowed(&client, "a"), raise);
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert!(allowed(&client, "a").await, "near: {near}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_admission_that_is_in_flight_does_not_bring_back_the_old_limit() {
    for checks_before in 1..12 {
        let faults = Faults { near: true, delay: Duration::from_millis(2), ..Faults::default() };
        let world = World::new("  - { name: some, per: [user], limit: 1000/s }", faults);
        let (client, pause) = (world.client(1), Duration::from_millis(20));
        for _ in 0..checks_before {
            assert!(allowed(&client, "a").await);
            tokio::time::sleep(pause).await;
        }
        let lower = async {
            tokio::time::sleep(Duration::from_millis(1)).await;
            world.change_rules(2, "  - { name: some, per: [user], limit: 10/h }");
        };
        tokio::join!(allowed(&client, "a"), lower);
        let mut admitted = 0;
        for _ in 0..200 {
            tokio::time::sleep(pause).await;
            admitted += u32::from(allowed(&client, "a").await);
        }
        assert!(admitted <= 10, "{admitted} after {checks_before} checks");
    }
}

#[tokio::test(start_paused = true)]
async fn used_units_stay_used_when_rules_change() {
    let world = World::new("  - { name: some, per: [user], limit: 100/8760h }", Faults::default());
    let client = world.client(1);
    for _ in 0..60 {
        assert!(allowed(&client, "a").await);
    }
    world.change_rules(2, "  - { name: some, per: [user], limit: 80/8760h }");
    tokio::time::sleep(Duration::from_millis(10)).await;
    let mut admitted = 0;
    for _ in 0..60 {
        admitted += u32::from(allowed(&client, "a").await);
    }
    assert_eq!(admitted, 20);
}

#[tokio::test(start_paused = true)]
async fn a_lease_is_returned_when_its_rule_stops_leasing() {
    let world = World::new("  - { name: some, per: [user], limit: 100/8760h }", Faults::default());
    let client = world.client(1);
    for _ in 0..50 {
        assert!(allowed(&client, "a").await);
    }
    world.change_rules(2, "  - { name: some, per: [user], limit: 100/8760h, lease: never }");
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(world.owner.leases(), 0);
    assert_eq!(world.left("some", &[("user", "a")]), 50);
}

#[tokio::test(start_paused = true)]
async fn a_domain_without_rules_is_logged_once() {
    // With a single subscriber, another test's thread could disable the event for all threads.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let (log, writer) = std::io::pipe().expect("a pipe");
    let subscriber = tracing_subscriber::fmt().with_writer(std::sync::Mutex::new(writer)).finish();
    let capture = tracing::subscriber::set_default(subscriber);
    let client = World::new("  - { name: some, per: [user], limit: 9/s }", Faults::default()).client(1);
    for domain in ["api", "apj", "apj"] {
        assert!(client.check(domain, &[("path", "/")], 1).await.expect("an answer").is_allowed());
    }
    drop(capture);
    let log = std::io::read_to_string(log).expect("text");
    let warnings: Vec<_> = log.lines().filter(|line| line.contains("nothing is limited")).collect();
    assert!(matches!(warnings[..], [only] if only.contains("apj")), "{log}");
}
