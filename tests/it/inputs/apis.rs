//! Reports, refunds, ordinary spellings of values, and the routes of envoyproxy/ratelimit, on a node and on a sidecar.

use leasehold_tests::{TestEdge, TestNode};
use leasehold_wire::proto::leasehold::v1;
use serde_json::json;

use crate::clients::{channel, check};

const RULES: &str = "
domain: api
limits:
  - { name: tokens, per: [user], limit: 1000/year, post_paid: true }
  - { name: once, per: [id], limit: 1/day }
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_api_reports_and_refunds_the_same_counter() {
    let node = TestNode::start(RULES);
    let mut edge = TestEdge::launch(&[node.clients], "http: { reset: false }\nwallet: { patience_ms: 9000 }");
    edge.wait_until_ready();
    for (http, server, user, prepaid) in
        [(node.http(), node.clients, "a", 200), (edge.http(), edge.clients, "b", 403)]
    {
        let body = |cost| json!({ "domain": "api", "attributes": { "user": user }, "cost": cost, "request_id": user });
        for _ in 0..2 {
            assert_eq!(http.post("/v1/report", &body(1200)).await.status, 200);
        }
        assert_eq!(http.post("/v1/check", &body(1)).await.status, 429);
        assert_eq!(http.post("/v1/refund", &body(300)).await.json()["matched"][0]["remaining"], 100);

        let mut grpc = v1::limiter_client::LimiterClient::new(channel(server).await);
        let message = |cost| v1::UsageRequest {
            domain: "api".into(),
            attributes: vec![v1::Attribute { name: "user".into(), value: user.into() }],
            cost: Some(cost),
            ..Default::default()
        };
        assert_eq!(grpc.report(message(60)).await.unwrap().get_ref().matched[0].remaining, 40);
        assert_eq!(grpc.refund(message(10)).await.unwrap().get_ref().matched[0].remaining, 50);

        let negative = json!({ "entries": [{ "key": "user", "value": user }], "hitsAddend": "5", "is_negative_hits": true });
        let reply = http.post("/json", &json!({ "domain": "api", "descriptors": [negative] })).await;
        assert_eq!(reply.json()["statuses"][0]["limitRemaining"], 55);
        assert_eq!(http.post("/v1/refund", &check("api", &[("id", "1")])).await.status, prepaid);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_check_can_use_the_tokens_that_its_own_call_refunds() {
    let node = TestNode::start(RULES);
    for (id, negative) in [("a", [true, false]), ("b", [false, true])] {
        let body = check("api", &[("id", id)]);
        assert_eq!(node.http().post("/v1/check", &body).await.status, 200);
        let descriptors = negative.map(|is_negative| {
            json!({ "entries": [{ "key": "id", "value": id }], "hitsAddend": 1, "isNegativeHits": is_negative })
        });
        let reply = node.http().post("/json", &json!({ "domain": "api", "descriptors": descriptors })).await;
        assert_eq!(reply.status, 200, "{}", reply.text());
        assert_eq!(node.http().post("/v1/check", &body).await.status, 429);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn integers_and_booleans_count_as_their_text() {
    let node = TestNode::start(RULES);
    for value in [json!(7), json!(-7), json!(u64::MAX), json!(true)] {
        for (value, status) in [(json!(value.to_string()), 200), (value, 429)] {
            let body = json!({ "domain": "api", "attributes": { "id": value } });
            assert_eq!(node.http().post("/v1/check", &body).await.status, status, "{body}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_answer_says_when_the_domain_is_unknown() {
    let node = TestNode::start(RULES);
    let mut grpc = v1::limiter_client::LimiterClient::new(channel(node.clients).await);
    for (domain, unknown) in [("api", false), ("typo", true)] {
        for path in ["/v1/check", "/v1/peek", "/v1/report"] {
            let reply = node.http().post(path, &check(domain, &[("x", "y")])).await;
            assert_eq!(reply.json()["unknown_domain"] == true, unknown, "{path}");
        }
        let reply = node.http().get(&format!("/v1/authorize?domain={domain}")).await;
        assert_eq!(reply.header("x-leasehold-unknown-domain").is_some(), unknown);
        let attributes = vec![v1::Attribute { name: "x".into(), value: "y".into() }];
        let response = grpc.peek(v1::PeekRequest { domain: domain.into(), attributes }).await.unwrap();
        assert_eq!(response.get_ref().unknown_domain, unknown);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_and_healthcheck_answer_as_in_ratelimit() {
    let node = TestNode::start(RULES);
    let http = node.http();
    assert_eq!(http.get("/healthcheck").await.text(), "OK");
    let body = r#"{"domain": "api", "descriptors": [{"entries": [{"key": "id", "value": "1"}]}]}"#;
    let send =
        async |headers: &[(&str, &str)]| http.send(http::Method::POST, "/json", headers, body.into()).await;
    let limit = json!({ "name": "once", "requestsPerUnit": 1, "unit": "DAY" });
    let status = json!({ "code": "OK", "currentLimit": limit, "durationUntilReset": "86400s" });
    assert_eq!(send(&[("origin", "https://other.example")]).await.status, 403);
    assert_eq!(send(&[]).await.json(), json!({ "overallCode": "OK", "statuses": [status] }));
    assert_eq!(send(&[]).await.status, 429);
    for wrong in [json!({ "domain": "api" }), json!({ "domian": "api" }), json!({ "hitsAddend": -1 })] {
        assert_eq!(http.post("/json", &wrong).await.status, 400, "{wrong}");
    }
    for (id, hits, status) in
        [("2", 1.0, 200), ("3", 2.0, 429), ("4", 1.5, 400), ("5", -1.0, 400), ("6", 1e10, 400)]
    {
        let descriptors = json!([{ "entries": [{ "key": "id", "value": id }] }]);
        let body = json!({ "domain": "api", "hitsAddend": hits, "descriptors": descriptors });
        assert_eq!(http.post("/json", &body).await.status, status, "{hits}");
    }
}
