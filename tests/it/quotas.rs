//! Reservations and overrides on real processes: both APIs, restarts and bounds.

mod closing;
mod limits;
mod streaming;

use std::time::Duration;

use futures_util::future::join_all;
use http::Method;
use leasehold_tests::cluster::{Plan, TestCluster};
use leasehold_tests::{Http, TestEdge, TestNode, own_port};
use leasehold_wire::proto::leasehold::v1;
use serde_json::{Value, json};

const RULES: &str = "
domain: api
on_unavailable: deny
limits:
  - { name: tokens, per: [user], limit: 900/8760h, caller_limit: true }
  - { name: slots, per: [user], concurrency: 1, reservation_ttl: 10m }
";

fn request(user: &str, cost: u64) -> Value {
    json!({ "domain": "api", "attributes": { "user": user }, "cost": cost })
}

/// Posts until the server is available.
async fn post(http: &Http, path: &str, body: &Value) -> Value {
    for _ in 0..200 {
        let reply = http.post(path, body).await;
        if reply.status != 503 {
            return reply.json();
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("{path} stays unavailable");
}

async fn wait_for_remaining(http: &Http, user: &str, expected: u64) {
    for _ in 0..200 {
        if post(http, "/v1/usage", &request(user, 0)).await["usage"][0]["remaining"] == expected {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("{user} never has {expected} left");
}

async fn set_override(admin: Http, user: &str, ttl_ms: Option<u64>) {
    let body = json!({ "domain": "api", "rule": "tokens", "attributes": { "user": user }, "limit": "2000/8760h", "ttl_ms": ttl_ms });
    let reply = post(&admin, "/v1/overrides/set", &body).await;
    assert!(reply["rules_version"].is_u64(), "{reply}");
}

/// Sets overrides concurrently, applies other rules, and returns an open reservation.
async fn before_restart(clients: &Http, [first, second, admin]: [Http; 3]) -> Value {
    tokio::join!(set_override(first, "a", None), set_override(second, "b", Some(1_500)));
    let text = format!("{RULES}# edited\n");
    assert_eq!(admin.send(Method::PUT, "/v1/rules/api", &[], text.clone().into()).await.status, 200);
    assert_eq!(admin.get("/v1/rules/api").await.text(), text);
    wait_for_remaining(clients, "a", 2_000).await;
    let mut reserve = request("a", 1_500);
    reserve["request_id"] = "1".into();
    post(clients, "/v1/reserve", &reserve).await["reservation"].clone()
}

async fn after_restart(clients: &Http, admin: &Http, id: Value) {
    assert_eq!(post(clients, "/v1/reserve", &request("a", 1)).await["violated-policies"], json!(["slots"]));
    assert_eq!(post(clients, "/v1/renew", &json!({ "reservation": id })).await["renewed"], true);
    post(clients, "/v1/settle", &json!({ "reservation": id, "costs": { "tokens": 100 } })).await;
    wait_for_remaining(clients, "a", 1_900).await;
    wait_for_remaining(clients, "b", 900).await;
    let target = json!({ "domain": "api", "rule": "tokens", "attributes": { "user": "a" } });
    post(admin, "/v1/overrides/remove", &target).await;
    assert_eq!(post(admin, "/v1/overrides/remove", &target).await["status"], 404);
    wait_for_remaining(clients, "a", 800).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overrides_and_reservations_survive_a_crash_of_all_nodes() {
    let mut cluster = TestCluster::start(Plan::of_three(RULES)).await;
    let sidecar = TestEdge::start(cluster.clients(0));
    let id = before_restart(&sidecar.http(), [0, 1, 2].map(|node| cluster.admin_http(node))).await;
    (0..3).for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.restart(node));
    cluster.wait_until_all_ready().await;
    after_restart(&cluster.http(1), &cluster.admin_http(2), id).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_override_of_another_customer_does_not_delay_a_shorter_period() {
    let rules = "{ domain: api, limits: [{ name: tokens, per: [user], limit: 900/8760h }] }";
    let cluster = TestCluster::start(Plan::of_three(rules)).await;
    let sidecar = TestEdge::start(cluster.clients(0));
    let (admin, processes) = (cluster.admin_http(0), [sidecar.http(), cluster.http(1)]);
    assert_eq!(post(&processes[0], "/v1/check", &request("a", 900)).await["allowed"], true);
    let shorter =
        json!({ "domain": "api", "rule": "tokens", "attributes": { "user": "a" }, "limit": "900/2s" });
    post(&admin, "/v1/overrides/set", &shorter).await;
    for process in &processes {
        wait_for_remaining(process, "a", 900).await;
    }

    set_override(admin, "b", None).await;

    for process in &processes {
        wait_for_remaining(process, "b", 2_000).await;
        assert_eq!(post(process, "/v1/usage", &request("a", 0)).await["usage"][0]["remaining"], 900);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_overrides_at_all_nodes_are_all_stored() {
    let cluster = TestCluster::start(Plan::of_three(RULES)).await;
    let users: Vec<_> = (0..90).map(|user| user.to_string()).collect();

    join_all(
        users.iter().enumerate().map(|(nth, user)| set_override(cluster.admin_http(nth % 3), user, None)),
    )
    .await;

    for user in &users {
        wait_for_remaining(&cluster.http(0), user, 2_000).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_changes_of_every_kind_keep_each_other() {
    let cluster = TestCluster::start(Plan::of_three(RULES)).await;
    let edited = |round| format!("{RULES}# edit {round}\n");
    let change = async |node: usize| {
        let admin = cluster.admin_http(node);
        for round in 0..12 {
            let user = format!("{node}-{round}");
            let mut target = json!({ "domain": "api", "rule": "tokens", "attributes": { "user": user } });
            let plain = target.clone();
            set_override(cluster.admin_http(node), &user, None).await;
            (target["limit"], target["ttl_ms"]) = ("blocked".into(), 3_600_000.into());
            // The removal must take the block, and leave the plan beneath it.
            for (call, body) in [("set", &target), ("remove", &plain)] {
                let reply = post(&admin, &format!("/v1/overrides/{call}"), body).await;
                assert!(reply["rules_version"].is_u64(), "{reply}");
            }
            if round % 3 == node {
                let reply = admin.send(Method::PUT, "/v1/rules/api", &[], edited(round).into()).await;
                assert_eq!(reply.status, 200, "{}", reply.text());
            }
        }
    };

    join_all((0..3).map(change)).await;

    for user in (0..3).flat_map(|node| (0..12).map(move |round| format!("{node}-{round}"))) {
        wait_for_remaining(&cluster.http(0), &user, 2_000).await;
    }
    let text = cluster.admin_http(0).get("/v1/rules/api").await.text();
    assert!((0..12).any(|round| text == edited(round)), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_checks_of_a_batch_get_the_quota_although_only_they_have_ids() {
    let rules = "{ domain: api, limits: [{ name: tokens, per: [user], limit: 5/8760h, lease: never }] }";
    let cluster = TestCluster::start(Plan::of_three(rules)).await;
    let mut checks = vec![request("a", 1); 20];
    (0..5).for_each(|nth| checks[nth]["request_id"] = nth.to_string().into());

    let answer = post(&cluster.http(0), "/v1/check", &json!({ "checks": checks })).await;

    let statuses: Vec<_> = (0..20).map(|nth| answer["results"][nth]["status"].clone()).collect();
    assert_eq!(statuses, [vec![200; 5], vec![429; 15]].concat());
}

#[tokio::test]
async fn a_standalone_node_persists_overrides_and_reservations() {
    let data = tempfile::tempdir().unwrap();
    let start =
        || TestNode::start_with(own_port(), RULES, &format!("data: '{}/node'\n", data.path().display()));
    let node = start();
    let id = before_restart(&node.http(), [(); 3].map(|()| node.admin_http())).await;
    drop(node);
    let node = start();
    after_restart(&node.http(), &node.admin_http(), id).await;
}

#[tokio::test]
async fn at_the_key_bound_a_reservation_is_refused_until_another_is_settled() {
    let rules = "{ domain: api, limits: [{ name: tokens, per: [user], limit: 900/day }] }";
    let node = TestNode::start_with(own_port(), rules, "counters: { keys_per_domain_max: 2 }\n");
    let (http, body) = (node.http(), request("a", 1));
    let id = http.post("/v1/reserve", &body).await.json()["reservation"].clone();
    let refused = http.post("/v1/reserve", &body).await;
    assert!(refused.status == 503 && refused.text().contains("keys_per_domain_max"), "{}", refused.text());
    assert_eq!(http.post("/v1/settle", &json!({ "reservation": id })).await.json()["settled"], true);
    assert_eq!(http.post("/v1/reserve", &body).await.status, 200);
}

#[tokio::test]
async fn over_grpc_only_the_exact_id_settles() {
    let node = TestNode::start(RULES);
    let mut client =
        v1::quotas_client::QuotasClient::connect(format!("http://{}", node.clients)).await.unwrap();
    let request = v1::QuotaRequest {
        domain: "api".into(),
        attributes: vec![v1::Attribute { name: "user".into(), value: "a".into() }],
        cost: Some(1_500),
        limits: vec![v1::CallerLimit { rule: "tokens".into(), limit: "2000/8760h".into(), burst: None }],
        ..Default::default()
    };
    let id = client.reserve(request.clone()).await.unwrap().into_inner().reservation;
    let settle =
        |reservation, cost| v1::SettleRequest { reservation, cost: Some(cost), ..Default::default() };
    let altered =
        (0..id.len()).flat_map(|at| [id[..at].to_owned(), format!("{}_{}", &id[..at], &id[at + 1..])]);
    for altered in altered.filter(|altered| *altered != id) {
        let result = client.settle(settle(altered, 0)).await;
        assert!(result.err().is_none_or(|status| status.code() == tonic::Code::InvalidArgument));
    }
    assert!(client.renew(v1::RenewRequest { reservation: id.clone() }).await.unwrap().into_inner().renewed);
    assert!(client.settle(settle(id, 100)).await.unwrap().into_inner().settled);
    let with_rule = v1::QuotaRequest { rule: "tokens".into(), ..request.clone() };
    let slots_only = v1::QuotaRequest { slots_only: true, ..request.clone() };
    for (field, status) in [
        ("rule", client.check(with_rule.clone()).await.unwrap_err()),
        ("rule", client.reserve(with_rule).await.unwrap_err()),
        ("slots_only", client.report(slots_only).await.unwrap_err()),
    ] {
        assert!(
            status.code() == tonic::Code::InvalidArgument && status.message().contains(field),
            "{status}"
        );
    }
    client.check(request.clone()).await.unwrap();
    client.report(request.clone()).await.unwrap();
    client.refund(request.clone()).await.unwrap();
    let usage = client.get_usage(request).await.unwrap().into_inner().usage;
    assert_eq!(
        usage.iter().map(|rule| (rule.used, rule.remaining)).collect::<Vec<_>>(),
        [(1_600, 400), (0, 1)]
    );
}

#[tokio::test]
async fn invalid_limits_are_rejected_with_the_field_name() {
    let node = TestNode::start(RULES);
    for (rule, limit) in [("slots", "5"), ("tokens", "5"), ("tokens", "0/day"), ("token", "5/day")] {
        let body = json!({ "domain": "api", "attributes": { "user": "a" }, "limits": { rule: limit } });
        assert_eq!(node.http().post("/v1/check", &body).await.json()["field"], format!("limits.{rule}"));
    }
    let body = json!({ "domain": "api", "rule": "slots", "attributes": { "user": "a" }, "limit": "5/day" });
    assert_eq!(node.admin_http().post("/v1/overrides/set", &body).await.json()["field"], "limit");
    assert_eq!(node.http().post("/v1/overrides/set", &body).await.status, 404);
}
