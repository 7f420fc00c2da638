//! Failure modes while the owner is unreachable.

use std::time::Duration;

use leasehold_limit::check::{Source, Verdict};
use tokio::time::Instant;

use crate::owner::Faults;
use crate::support::{TestClient, World, allowed, check, sources};

async fn cut_off(rule: &str) -> (World, TestClient) {
    let world = World::new(&format!("  - {{ name: some, per: [user], {rule} }}"), Faults::default());
    let client = world.client(1);
    allowed(&client, "warm").await;
    // Let the idle lease be returned.
    tokio::time::sleep(Duration::from_secs(3)).await;
    world.owner.set(|faults| faults.away = true);
    (world, client)
}

async fn declared(rule: &str, verdict: Verdict) {
    let (world, client) = cut_off(&format!("limit: 100/s, on_unavailable: {rule}")).await;
    let started = Instant::now();
    let answer = check(&client, "a").await;
    assert_eq!((answer.verdict, answer.degraded), (verdict, true), "{rule}");
    assert_eq!(started.elapsed(), Duration::ZERO, "it is known that nobody answers");
    world.owner.set(|faults| faults.away = false);
    let answer = check(&client, "a").await;
    assert_eq!((answer.verdict, answer.degraded), (Verdict::Allowed, false), "{rule}");
}

#[tokio::test(start_paused = true)]
async fn allow_fails_open_without_waiting_and_recovers() {
    declared("allow", Verdict::Allowed).await;
}

#[tokio::test(start_paused = true)]
async fn deny_fails_closed_without_waiting_and_recovers() {
    declared("deny", Verdict::Unavailable).await;
}

#[tokio::test(start_paused = true)]
async fn a_silent_owner_is_waited_for_until_the_deadline() {
    let (world, client) = cut_off("limit: 100/s, on_unavailable: deny").await;
    world.owner.set(|faults| *faults = Faults { silent: true, ..Faults::default() });
    let started = Instant::now();
    assert_eq!(check(&client, "a").await.verdict, Verdict::Unavailable);
    let waited = started.elapsed();
    assert!((Duration::from_millis(990)..Duration::from_millis(1_100)).contains(&waited), "{waited:?}");
}

#[tokio::test(start_paused = true)]
async fn leases_are_spent_to_their_end_while_cut_off() {
    let world = World::new(
        "  - { name: some, per: [user], limit: 10000/s, on_unavailable: deny }",
        Faults::default(),
    );
    let client = world.client(1);
    for _ in 0..200 {
        assert!(allowed(&client, "a").await);
    }
    world.owner.set(|faults| faults.away = true);
    let answer = check(&client, "a").await;
    assert_eq!((sources(&answer), answer.degraded), (vec![Source::Lease], false));
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert_eq!(check(&client, "a").await.verdict, Verdict::Unavailable);
}

/// Units of one key admitted over a time, at ten attempts each 20 ms.
async fn spend_for(client: &TestClient, user: &str, time: Duration) -> u64 {
    let (started, mut admitted) = (Instant::now(), 0);
    while started.elapsed() < time {
        for _ in 0..10 {
            admitted += u64::from(allowed(client, user).await);
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    admitted
}

#[tokio::test(start_paused = true)]
async fn local_spends_only_its_share_of_the_reserve() {
    // A tenth of it over 32 edges: 100/s, and a burst of 100.
    let (_world, client) = cut_off("limit: 32000/s, on_unavailable: local").await;
    let answer = check(&client, "a").await;
    assert!(answer.degraded && sources(&answer) == [Source::Fallback], "{answer:?}");
    let admitted = spend_for(&client, "b", Duration::from_secs(10)).await;
    assert!((900..=1_100).contains(&admitted), "{admitted}");
    assert!(client.counts().by_fallback > 0);
}

#[tokio::test(start_paused = true)]
async fn edges_that_are_cut_off_exceed_a_limit_by_no_more_than_it_says() {
    let rules = "  - { name: some, per: [user], limit: 3200/s, max_overshoot: 0.5, on_unavailable: deny }";
    let world = World::new(rules, Faults::default());
    let clients: Vec<_> = (0..4).map(|edge| world.client(edge)).collect();
    for client in &clients {
        allowed(client, "warm").await;
    }
    tokio::time::sleep(Duration::from_secs(3)).await;
    world.owner.set(|faults| faults.away = true);
    for client in &clients {
        // Half of it over 32 edges: 50/s, and a burst of 50.
        let admitted = spend_for(client, "a", Duration::from_secs(4)).await;
        assert!((180..=250).contains(&admitted), "{admitted}");
    }
}

#[tokio::test(start_paused = true)]
async fn with_an_overshoot_declared_a_cold_key_does_not_wait() {
    let delay = Duration::from_millis(50);
    let rules = "  - { name: some, per: [user], limit: 3600/h, burst: 3200, max_overshoot: 0.5 }";
    let world = World::new(rules, Faults { delay, ..Faults::default() });
    let client = world.client(1);
    assert!(allowed(&client, "warm").await);
    // A share begins empty; this one gets a unit in 64 s.
    tokio::time::sleep(Duration::from_secs(70)).await;
    let started = Instant::now();
    let answer = check(&client, "cold").await;
    assert_eq!((answer.verdict, sources(&answer)), (Verdict::Allowed, vec![Source::Fallback]));
    assert_eq!(started.elapsed(), Duration::ZERO);
    // And it is charged all the same.
    assert_eq!(world.left("some", &[("user", "cold")]), 3200);
    tokio::time::sleep(Duration::from_millis(60)).await;
    assert_eq!(world.left("some", &[("user", "cold")]), 3199);
}

#[tokio::test(start_paused = true)]
async fn reserves_of_several_limits_are_charged_all_or_none() {
    // 10/s and 1/s of them are this edge's.
    let rules = "  - { name: wide, limit: 3200/s, on_unavailable: local }
  - { name: narrow, per: [user], limit: 320/s, on_unavailable: local }";
    let world = World::new(rules, Faults::default());
    let client = world.client(1);
    allowed(&client, "warm").await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    world.owner.set(|faults| faults.away = true);
    assert!(allowed(&client, "a").await);
    for _ in 0..50 {
        assert!(!allowed(&client, "a").await);
    }
    // The other users' share of `wide` is still there.
    for user in ["b", "c", "d", "e"] {
        assert!(allowed(&client, user).await, "{user}");
    }
}

/// Whether a client with recent traffic can spend a fallback share when it is disconnected.
async fn has_a_share(world: &World, client: &TestClient) -> bool {
    for _ in 0..3 {
        allowed(client, "warm").await;
        tokio::time::sleep(Duration::from_secs(11)).await;
    }
    world.owner.set(|faults| faults.away = true);
    let answer = check(client, "cold").await;
    world.owner.set(|faults| faults.away = false);
    answer.verdict == Verdict::Allowed && sources(&answer) == [Source::Fallback]
}

#[tokio::test(start_paused = true)]
async fn a_share_passes_from_each_edge_to_the_one_that_replaces_it_and_is_never_with_both() {
    for lease in ["auto", "never"] {
        let rule = "name: some, per: [user], limit: 100/s, on_unavailable: local, edges: 1";
        let world = World::new(&format!("  - {{ {rule}, lease: {lease} }}"), Faults::default());
        let mut old = world.client(1);
        for edge in 2..6 {
            assert!(has_a_share(&world, &old).await, "lease: {lease}, before edge {edge}");
            let new = world.client(edge);
            assert!(!has_a_share(&world, &new).await);
            assert!(old.return_all(Instant::now() + Duration::from_secs(5)).await);
            assert!(!has_a_share(&world, &old).await);
            old = new;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_hot_key_behind_a_broker_keeps_its_fallback_slot() {
    let rule = "  - { name: some, per: [user], limit: 3200/s, on_unavailable: local }";
    let world = World::new(rule, Faults { is_broker: true, ..Faults::default() });
    let (client, started) = (world.client(1), Instant::now());
    while started.elapsed() < Duration::from_nanos(leasehold_lease::SLOT_LIFETIME.0) + Duration::from_secs(9)
    {
        allowed(&client, "hot").await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    world.owner.set(|faults| faults.away = true);
    let answer = check(&client, "cold").await;
    assert_eq!((answer.verdict, sources(&answer)), (Verdict::Allowed, vec![Source::Fallback]));
}

#[tokio::test(start_paused = true)]
async fn a_disconnected_client_does_not_call_the_reservation_of_an_unknown_domain_closed() {
    let world = World::new("  - { name: some, per: [user], limit: 100/day }", Faults::default());
    let reserved = world.client(1).reserve("api", &[("user", "a")], 9).await.expect("an answer");
    let reservation = reserved.reservation.expect("admitted");
    world.remove_rules(2);
    let other = world.client(2);
    assert_eq!(other.settle(&reservation, 1).await, Ok(false));
    world.owner.set(|faults| faults.away = true);
    assert!(other.settle(&reservation, 1).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn rules_without_a_reserve_take_no_fallback_slot() {
    let rules = "  - { name: some, per: [user], limit: 100/s, on_unavailable: local, edges: 1 }
  - { name: plain, per: [ip], limit: 100/s }";
    let world = World::new(rules, Faults::default());
    let other = world.client(1);
    other.check("api", &[("ip", "a")], 1).await.expect("an answer");
    assert!(has_a_share(&world, &world.client(2)).await);
}

#[tokio::test(start_paused = true)]
async fn a_cached_denial_stands_when_another_limits_owner_is_unreachable() {
    let rules = "  - { name: few, per: [user], limit: 1/h }\n  - { name: exact, limit: 100/s, lease: never }";
    let world = World::new(rules, Faults::default());
    let client = world.client(1);
    assert_eq!([allowed(&client, "a").await, allowed(&client, "a").await], [true, false]);
    world.owner.set(|faults| faults.away = true);
    assert_eq!(check(&client, "a").await.verdict, Verdict::OverLimit);
    assert!(allowed(&client, "b").await, "as both declare");
}

#[tokio::test(start_paused = true)]
async fn best_effort_enforces_the_limit_on_what_this_client_sees() {
    let (_world, client) = cut_off("limit: 5/h, on_unavailable: best_effort").await;
    assert_eq!(spend_for(&client, "warm", Duration::from_secs(1)).await, 4);
    assert_eq!(spend_for(&client, "new", Duration::from_secs(1)).await, 5);
}

#[tokio::test(start_paused = true)]
async fn an_open_circuit_breaker_answers_at_once_and_still_spends_leases() {
    let rules = "  - { name: some, per: [user], limit: 10000/s, on_unavailable: deny }";
    let world = World::new(rules, Faults::default());
    let client = world.client(1);
    spend_for(&client, "hot", Duration::from_secs(2)).await;
    world.owner.set(|faults| faults.silent = true);
    let hot = async {
        for _ in 0..15 {
            tokio::time::sleep(Duration::from_millis(100)).await;
            assert_eq!(sources(&check(&client, "hot").await), [Source::Lease]);
        }
    };
    tokio::join!(check(&client, "cold"), hot);
    let started = Instant::now();
    assert_eq!(
        (check(&client, "cold").await.verdict, started.elapsed()),
        (Verdict::Unavailable, Duration::ZERO)
    );
    world.owner.set(|faults| faults.silent = false);
    tokio::time::sleep(Duration::from_millis(250)).await;
    assert!(allowed(&client, "new").await);
}

#[tokio::test(start_paused = true)]
async fn reports_and_refunds_need_the_owner() {
    let (world, client) = cut_off("limit: 100/day, post_paid: true").await;
    let user = [("user", "a")];
    assert!(client.report("api", &user, 150).await.is_err());
    world.owner.set(|faults| faults.away = false);
    client.report("api", &user, 150).await.expect("recorded");
    client.refund("api", &user, 60).await.expect("credited");
    assert_eq!(world.left("some", &user), 10);
}

#[tokio::test(start_paused = true)]
async fn overload_does_not_fail_open_although_a_lease_request_was_resent() {
    let rule = "  - { name: some, per: [user], limit: 1000/s, on_unavailable: allow }";
    let world = World::new(rule, Faults { silent: true, overloaded: true, ..Faults::default() });
    let client = world.client(1);
    let heals = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        world.owner.set(|faults| faults.silent = false);
    };
    let (first, ()) = tokio::join!(client.check("api", &[("user", "a")], 1), heals);
    assert!(first.is_err() && client.check("api", &[("user", "a")], 1).await.is_err());
}
