//! Rules that change.

use std::time::Duration;

use leasehold_limit::check::Source;

use crate::owner::Faults;
use crate::support::{World, allowed, check, sources};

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
async fn a_hit_that_is_in_flight_does_not_bring_back_the_old_limit_of_a_ratelimit_file() {
    let file =
        |n| format!("descriptors: [{{ key: user, rate_limit: {{ unit: second, requests_per_unit: {n} }} }}]");
    for checks_before in 1..12 {
        let faults = Faults { near: true, delay: Duration::from_millis(2), ..Faults::default() };
        let world = World::new(&file(100_000), faults);
        let (client, pause) = (world.client(1), Duration::from_millis(1));
        for _ in 0..checks_before {
            assert!(allowed(&client, "a").await);
        }
        let lower = async {
            tokio::time::sleep(pause).await;
            world.change_rules(2, &file(200));
        };
        tokio::join!(allowed(&client, "a"), lower);
        let (end, mut admitted) = (tokio::time::Instant::now() + Duration::from_secs(2), 0);
        while tokio::time::Instant::now() < end {
            tokio::time::sleep(pause).await;
            admitted += u32::from(allowed(&client, "a").await);
        }
        assert!(admitted <= 3 * 200, "{admitted} after {checks_before} checks");
    }
}

/// `limits` with an override of the rule `some` for this user, as the API stores it.
fn with_override(limits: &str, user: &str) -> String {
    format!("{limits}\n#leasehold:overrides:1\n# some 10/h - - user={user}\n")
}

#[tokio::test(start_paused = true)]
async fn an_override_returns_only_the_leases_of_its_counter() {
    let alone = "  - { name: some, per: [user], limit: 10000/s }";
    // Each check then waits for its owner, so that one is in flight at every change.
    let beside_exact = format!("{alone}\n  - {{ name: exact, limit: 1000/s, lease: never }}");
    for limits in [alone, &beside_exact] {
        let faults = Faults { near: true, delay: Duration::from_millis(2), ..Faults::default() };
        let world = World::new(limits, faults);
        let (client, pause) = (world.client(1), Duration::from_millis(5));
        let check_during = async |version, user: &str| {
            let change = async {
                tokio::time::sleep(Duration::from_millis(1)).await;
                world.change_rules(version, &with_override(limits, user));
            };
            let answer = tokio::join!(check(&client, "a"), change).0;
            tokio::time::sleep(pause).await;
            answer
        };
        for _ in 0..200 {
            assert!(allowed(&client, "a").await);
            tokio::time::sleep(pause).await;
        }
        for version in 2..100 {
            let answer = check_during(version, &format!("other-{version}")).await;
            assert_eq!(sources(&answer)[0], Source::Lease, "version {version} of {limits}");
        }
        check_during(100, "a").await;
        let mut admitted = 0;
        for _ in 0..200 {
            admitted += u32::from(allowed(&client, "a").await);
            tokio::time::sleep(pause).await;
        }
        assert!(admitted <= 10, "{admitted} under {limits}");
    }
}

/// The owner may have refused under an override that this client never saw.
#[tokio::test(start_paused = true)]
async fn no_cached_denial_outlasts_a_change_of_other_counters() {
    let limits = "  - { name: some, per: [user], limit: 1/h }";
    let world = World::new(limits, Faults { near: true, ..Faults::default() });
    let client = world.client(1);
    for source in [Source::Owner, Source::Owner, Source::DenyCache] {
        assert_eq!(sources(&check(&client, "a").await), [source]);
    }
    world.change_rules(3, &with_override(limits, "b"));
    tokio::time::sleep(Duration::from_millis(10)).await;
    assert_eq!(sources(&check(&client, "a").await), [Source::Owner]);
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

#[tokio::test(start_paused = true)]
async fn a_settlement_waits_for_the_rules_that_its_reservation_was_made_under() {
    let rules = "  - { name: some, per: [user], limit: 100/8760h }";
    let world = World::new(rules, Faults::default());
    let reserved = world.client(1).reserve("api", &[("user", "a")], 9).await.expect("an answer");
    let reservation = reserved.reservation.expect("admitted");
    world.remove_rules(2);
    let lagging = world.client(2);
    let catch_up = async {
        tokio::time::sleep(Duration::from_millis(150)).await;
        world.change_rules(3, rules);
    };

    let (settled, ()) = tokio::join!(lagging.settle(&reservation, 1), catch_up);

    assert_eq!((settled, world.left("some", &[("user", "a")])), (Ok(true), 99));
}

#[tokio::test(start_paused = true)]
async fn a_settlement_charges_its_excess_under_the_current_limit() {
    for algorithm in ["token_bucket", "fixed_window", "sliding_log", "sliding_counter"] {
        let rules =
            |limit| format!("  - {{ name: some, per: [user], limit: {limit}, algorithm: {algorithm} }}");
        let world = World::new(&rules("10/1m"), Faults::default());
        let client = world.client(1);
        let reserved = client.reserve("api", &[("user", "a")], 2).await.expect("an answer");
        world.change_rules(2, &rules("1000/8760h"));
        tokio::time::sleep(Duration::from_millis(10)).await;

        assert_eq!(client.settle(&reserved.reservation.expect("admitted"), 902).await, Ok(true));

        tokio::time::sleep(Duration::from_secs(600)).await;
        assert_eq!(world.left("some", &[("user", "a")]), 98, "{algorithm}");
    }
}
