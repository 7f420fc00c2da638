//! Services behind limits, over HTTP and gRPC alike.

use std::convert::Infallible;
use std::time::Duration;

use http::{Request, Response};
use leasehold_client::layer::{Attributes, RateLimitLayer};
use leasehold_client::{AuthoritySettings, Decider as _, SlotGuard};
use tokio::time::{Instant, sleep, timeout};
use tower::{ServiceBuilder, ServiceExt, service_fn};

use crate::owner::Faults;
use crate::support::{TestClient, World};

const RULES: &str = "  - { name: few, per: [user], limit: 2/h }";

async fn call(client: &TestClient, headers: &[(&str, &str)]) -> Response<String> {
    let by_user = |request: &Request<()>| {
        let headers = request.headers();
        headers.contains_key("user").then(|| Attributes::new().with_header("user", headers, "user"))
    };
    let service = ServiceBuilder::new().layer(RateLimitLayer::new(client.clone(), "api", by_user)).service(
        service_fn(|_: Request<()>| async { Ok::<_, Infallible>(Response::new("served".to_owned())) }),
    );
    let mut request = Request::new(());
    for (name, value) in headers {
        let name: http::HeaderName = name.parse().expect("a name");
        request.headers_mut().insert(name, value.parse().expect("a value"));
    }
    service.oneshot(request).await.expect("a response")
}

fn header<'a>(response: &'a Response<String>, name: &str) -> &'a str {
    response.headers().get(name).map_or("", |value| value.to_str().expect("text"))
}

#[tokio::test(start_paused = true)]
async fn an_admitted_request_is_served_with_rate_limit_headers() {
    let world = World::new(RULES, Faults::default());
    let response = call(&world.client(1), &[("user", "a")]).await;
    assert_eq!((response.status().as_u16(), response.body().as_str()), (200, "served"));
    assert_eq!(header(&response, "ratelimit-policy"), "\"few\";q=2;w=3600");
    assert!(header(&response, "ratelimit").starts_with("\"few\";r=1;"), "{response:?}");
}

#[tokio::test(start_paused = true)]
async fn a_request_over_the_limit_gets_429_with_retry_after() {
    let world = World::new(RULES, Faults::default());
    let client = world.client(1);
    for _ in 0..2 {
        assert_eq!(call(&client, &[("user", "a")]).await.status(), 200);
    }
    let response = call(&client, &[("user", "a")]).await;
    assert_eq!((response.status().as_u16(), response.body().as_str()), (429, ""));
    assert_eq!(header(&response, "retry-after"), "1800");
    assert_eq!(header(&response, "cache-control"), "no-store");
    assert!(header(&response, "ratelimit").starts_with("\"few\";r=0;"), "{response:?}");
}

#[tokio::test(start_paused = true)]
async fn a_grpc_call_over_the_limit_gets_a_grpc_status() {
    let world = World::new(RULES, Faults::default());
    let client = world.client(1);
    let grpc = [("user", "a"), ("content-type", "application/grpc+proto")];
    for _ in 0..2 {
        assert_eq!(call(&client, &grpc).await.body(), "served");
    }
    let response = call(&client, &grpc).await;
    assert_eq!((response.status().as_u16(), header(&response, "grpc-status")), (200, "8"));
    assert_eq!(header(&response, "content-type"), "application/grpc");
}

#[tokio::test(start_paused = true)]
async fn an_undecided_request_gets_503_if_its_rule_fails_closed() {
    let world = World::new("  - { name: few, limit: 2/h, on_unavailable: deny }", Faults::default());
    world.owner.set(|faults| faults.away = true);
    let response = call(&world.client(1), &[("user", "a")]).await;
    assert_eq!(response.status(), 503);
    assert_eq!((header(&response, "retry-after"), header(&response, "x-leasehold-degraded")), ("1", "true"));
}

#[tokio::test(start_paused = true)]
async fn overload_is_answered_503() {
    let world = World::new(RULES, Faults { overloaded: true, ..Faults::default() });
    let client = world.client(1);
    assert_eq!(call(&client, &[("user", "a")]).await.status(), 503);
}

#[tokio::test(start_paused = true)]
async fn a_long_value_is_counted_like_any_other() {
    let world = World::new(RULES, Faults::default());
    let client = world.client(1);
    for status in [200, 200, 429] {
        assert_eq!(call(&client, &[("user", &"a".repeat(5_000))]).await.status(), status);
    }
}

#[tokio::test(start_paused = true)]
async fn an_exempt_request_is_served() {
    let world = World::new(RULES, Faults { silent: true, ..Faults::default() });
    assert_eq!(call(&world.client(1), &[]).await.body(), "served");
}

#[tokio::test(start_paused = true)]
async fn a_request_waits_for_its_turn_before_it_is_served() {
    let rules = "  - { name: turns, per: [user], limit: 10/s, algorithm: shaper, queue: 5 }";
    let world = World::new(rules, Faults::default());
    let client = world.client(1);
    call(&client, &[("user", "a")]).await;
    let started = Instant::now();
    assert_eq!(call(&client, &[("user", "a")]).await.status(), 200);
    assert!(started.elapsed() >= Duration::from_millis(100));
}

#[tokio::test(start_paused = true)]
async fn a_slot_is_held_until_its_request_is_cancelled() {
    let world = World::new("  - { name: one, per: [user], concurrency: 1 }", Faults::default());
    let client = world.client(1);
    let layer = RateLimitLayer::new(client.clone(), "api", |_: &Request<()>| {
        Some(Attributes::new().with("user", "a"))
    });
    let endless = service_fn(|_: Request<()>| std::future::pending::<Result<Response<String>, Infallible>>());
    let running = tokio::spawn(ServiceBuilder::new().layer(layer).service(endless).oneshot(Request::new(())));
    sleep(Duration::from_secs(100)).await;
    assert_eq!(call(&client, &[("user", "a")]).await.status(), 429);
    running.abort();
    for _ in 0..2 {
        sleep(Duration::from_secs(1)).await;
        assert_eq!(call(&client, &[("user", "a")]).await.status(), 200);
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_that_is_cancelled_at_any_moment_leaves_no_slot_or_estimate() {
    let rules = "  - { name: one, per: [user], concurrency: 1 }\n  - { name: tokens, per: [user], limit: 1000/8760h }";
    for millis in [0, 5, 15, 25, 40, 60] {
        let world = World::new(rules, Faults { delay: Duration::from_millis(10), ..Faults::default() });
        let (client, user, patience) = (world.client(1), [("user", "a")], Duration::from_millis(millis));
        if let Ok(reserved) = timeout(patience, client.reserve("api", &user, 700)).await {
            let reservation = reserved.expect("an answer").reservation.expect("it fits");
            client.settle(&reservation, 0).await.expect("an answer");
        }
        sleep(Duration::from_millis(50)).await;
        assert_eq!((world.left("one", &user), world.left("tokens", &user)), (1, 1000), "{millis} ms");
        let _ = timeout(patience, call(&client, &user)).await;
        sleep(Duration::from_millis(50)).await;
        assert_eq!(world.left("one", &user), 1, "{millis} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_reservation_credits_no_shadow_rule_that_refused_it() {
    let rules = "  - { name: trial, per: [user], limit: 35/8760h, shadow: true, lease: never }";
    let world = World::new(rules, Faults { delay: Duration::from_millis(10), ..Faults::default() });
    let (client, user) = (world.client(1), [("user", "a")]);
    client.check("api", &user, 30).await.expect("an answer");
    assert!(timeout(Duration::from_millis(15), client.reserve("api", &user, 20)).await.is_err());
    sleep(Duration::from_secs(3)).await;
    assert_eq!(world.left("trial", &user), 5);
}

#[tokio::test(start_paused = true)]
async fn stacked_layers_keep_each_others_headers_and_slots() {
    let rules =
        "  - { name: outer, per: [ip], concurrency: 2 }\n  - { name: inner, per: [user], concurrency: 1 }";
    let world = World::new(rules, Faults::default());
    let client = world.client(1);
    let layer = |name| {
        RateLimitLayer::new(client.clone(), "api", move |_: &Request<()>| {
            Some(Attributes::new().with(name, "a"))
        })
    };
    let keeps_guard = service_fn(|mut request: Request<()>| async move {
        Ok::<_, Infallible>(Response::new(request.extensions_mut().remove::<SlotGuard>()))
    });
    let service = ServiceBuilder::new().layer(layer("ip")).layer(layer("user")).service(keeps_guard);
    let left = async || {
        sleep(Duration::from_millis(10)).await;
        (world.left("outer", &[("ip", "a")]), world.left("inner", &[("user", "a")]))
    };
    let served = service.clone().oneshot(Request::new(())).await.expect("a response");
    let refused = service.oneshot(Request::new(())).await.expect("a response");
    let listed =
        refused.headers().get_all("ratelimit").iter().map(|value| &value.to_str().expect("text")[..7]);
    assert_eq!((refused.status().as_u16(), listed.collect()), (429, vec!["\"inner\"", "\"outer\""]));
    assert_eq!(left().await, (1, 0));
    drop(served);
    assert_eq!(left().await, (2, 1));
}

async fn hold_slot(client: &TestClient) -> SlotGuard {
    let reserved = client.reserve("api", &[("user", "a")], 1).await.expect("an answer");
    SlotGuard::new(client.clone(), reserved.reservation.expect("a slot"))
}

#[tokio::test(start_paused = true)]
async fn a_guard_tells_when_its_slot_is_lost() {
    const RULE: &str = "{ name: one, per: [user], concurrency: 1, reservation_ttl: 30s }";
    for (fault, lost_after) in [("outage", 25), ("silence", 25), ("other secret", 5)] {
        let world = World::new(&format!("  - {RULE}"), Faults::default());
        let slot = hold_slot(&world.client(1)).await;
        assert!(timeout(Duration::from_secs(95), slot.lost()).await.is_err());

        world.owner.set(|faults| (faults.away, faults.silent) = (fault == "outage", fault == "silence"));
        if fault == "other secret" {
            world.change_secret(&format!("{{ domain: api, limits: [{RULE}] }}"));
        }

        let started = Instant::now();
        timeout(Duration::from_secs(95), slot.lost()).await.expect("it is lost");
        assert_eq!(started.elapsed().as_secs(), lost_after, "{fault}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_shadow_rules_slot_is_never_lost() {
    let shadow = "  - { name: one, per: [user], concurrency: 1, shadow: true }\n";
    for enforced in ["", "  - { name: two, per: [user], concurrency: 1, reservation_ttl: 1h }"] {
        let world = World::new(&format!("{shadow}{enforced}"), Faults::default());
        let slot = hold_slot(&world.client(1)).await;
        world.owner.set(|faults| faults.away = true);
        assert!(timeout(Duration::from_secs(95), slot.lost()).await.is_err(), "{enforced}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_empty_request_id_makes_no_request_a_retry() {
    let client = World::new("  - { name: one, limit: 9/day }", Faults::default()).client(1);
    assert_ne!(client.request_id("api", ""), client.request_id("api", ""));
    assert_eq!(client.request_id("api", "a"), client.request_id("api", "a"));
}

#[tokio::test(start_paused = true)]
async fn a_slot_that_is_released_in_an_outage_is_free_after_it() {
    let world =
        World::new("  - { name: one, per: [user], concurrency: 1, reservation_ttl: 1h }", Faults::default());
    let slot = hold_slot(&world.client(1)).await;
    world.owner.set(|faults| faults.away = true);
    drop(slot);
    sleep(Duration::from_secs(25)).await;
    world.owner.set(|faults| faults.away = false);
    sleep(Duration::from_secs(3)).await;
    assert_eq!(world.left("one", &[("user", "a")]), 1);
}

#[tokio::test(start_paused = true)]
async fn a_reservation_that_is_cancelled_in_an_outage_is_credited_after_it() {
    let rules = "  - { name: tokens, per: [user], limit: 1000/8760h, reservation_ttl: 1h }";
    let world = World::new(rules, Faults { delay: Duration::from_millis(10), ..Faults::default() });
    let (client, user) = (world.client(1), [("user", "a")]);
    assert!(timeout(Duration::from_millis(15), client.reserve("api", &user, 700)).await.is_err());
    world.owner.set(|faults| faults.away = true);
    sleep(Duration::from_secs(25)).await;
    assert_eq!(world.left("tokens", &user), 300);
    world.owner.set(|faults| faults.away = false);
    sleep(Duration::from_secs(3)).await;
    assert_eq!(world.left("tokens", &user), 1_000);
}

#[tokio::test(start_paused = true)]
async fn a_slot_survives_an_outage_that_ends_before_its_expiry() {
    for (ttl_ms, from_ms, for_ms) in [(1_000, 300, 100), (2_000, 600, 100), (30_000, 9_900, 18_000)] {
        let rules = format!("  - {{ name: one, per: [user], concurrency: 1, reservation_ttl: {ttl_ms}ms }}");
        let world = World::new(&rules, Faults::default());
        let _slot = hold_slot(&world.client(1)).await;
        for (millis, is_silent_next) in [(from_ms, true), (for_ms, false), (ttl_ms, false)] {
            sleep(Duration::from_millis(millis)).await;
            world.owner.set(|faults| faults.silent = is_silent_next);
        }
        assert_eq!(world.left("one", &[("user", "a")]), 0, "{ttl_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_without_a_slot_is_refused_within_the_clients_timeout() {
    let world = World::new("  - { name: one, per: [user], concurrency: 1 }", Faults::default());
    let patience = Duration::from_millis(20);
    let client = world.client_with(1, AuthoritySettings { patience, ..AuthoritySettings::default() });
    let _slot = hold_slot(&client).await;
    assert_eq!(timeout(patience, call(&client, &[("user", "a")])).await.expect("in time").status(), 429);
}
