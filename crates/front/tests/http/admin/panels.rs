//! The routes behind the status page, its stream, and the request that it tries.

use leasehold_front::events::{Event, EventKind};
use leasehold_front::overview::{ClockOffset, LeaseFlow, NodeSummary, ProcessRole, RegionStatus};
use leasehold_front::traffic::{RuleTraffic, Step};
use leasehold_model::{NodeId, WallTime};
use tower::ServiceExt;

use super::events::{message, open};
use super::*;
use crate::double::json_request;

pub(super) fn overview(status: Status) -> Overview {
    let node = |id, name: &str, clock| NodeSummary {
        id: NodeId(id),
        name: name.into(),
        answers: clock,
        rules_version: clock.then_some(RulesVersion(3)),
        clock: clock.then_some(ClockOffset { micros: -120, error_micros: 310 }),
    };
    let change = Event {
        seq: 11,
        at: WallTime(1_500_000_000),
        kind: EventKind::LeaderChanged,
        node: Some("b".into()),
        shard: None,
        took: None,
        text: "the control group is led by b after a".into(),
    };
    Overview {
        name: "a".into(),
        role: ProcessRole::Node,
        now: WallTime(2_500_000_000),
        rules_version: RulesVersion(3),
        status,
        nodes: vec![node(1, "a", true), node(2, "b", false)],
        last_leader_change: Some(change),
    }
}

pub(super) fn traffic() -> TrafficStatus {
    let steps = vec![Step { allowed: 10, denied: 0 }, Step { allowed: 12, denied: 1 }];
    let rule = RuleTraffic {
        domain: "api".into(),
        rule: "login".into(),
        shadow: false,
        allowed: 900,
        denied: 41,
        degraded: 2,
        steps,
    };
    TrafficStatus { rules: vec![rule], more: true, nodes: 2, nodes_unanswered: vec!["c".into()] }
}

pub(super) fn regions() -> RegionsStatus {
    let flow = LeaseFlow {
        decisions: 1,
        held_keys: 2,
        granted: 3,
        returned: 4,
        lent: 5,
        stranded: 6,
        asks: 7,
        far_messages: 8,
    };
    let round_trip = Some(Duration::from_millis(81));
    let region = RegionStatus { name: "us".into(), nodes: 3, answered: 2, round_trip, flow };
    RegionsStatus { here: "eu".into(), regions: vec![region], nodes_unanswered: vec!["c".into()] }
}

#[tokio::test]
async fn the_overview_has_the_documented_format() {
    let node = json!({
        "id": 1, "name": "a", "answers": true, "rules_version": 3, "clock_offset_us": -120, "clock_error_us": 310,
    });
    let silent = json!({
        "id": 2, "name": "b", "answers": false, "rules_version": null, "clock_offset_us": null, "clock_error_us": null,
    });
    assert_eq!(
        get("/v1/overview").await.json(),
        json!({
            "name": "a", "role": "node", "version": "0.1.0", "now_unix_ms": 2500, "uptime_ms": 1501, "ready": false,
            "reason": "starting", "degraded": "no node", "rules_version": 3, "keys": 7, "allowed": 8, "over_limit": 9,
            "unavailable": 10, "nodes": [node, silent],
            "last_leader_change": {
                "seq": 11, "at_unix_ms": 1500, "kind": "leader_changed", "severity": "info", "node": "b", "shard": null,
                "took_ms": null, "text": "the control group is led by b after a",
            },
        })
    );
}

#[tokio::test]
async fn traffic_has_the_documented_format() {
    let (admin, router) = routes(Ok(RulesVersion(4)));
    let body = ask(&router, Method::GET, "/v1/traffic", "").await.json();
    assert_eq!(
        body,
        json!({
            "step_ms": 5000, "steps_max": 120,
            "rules": [{
                "domain": "api", "rule": "login", "shadow": false, "allowed": 900, "denied": 41, "degraded": 2,
                "limit": null, "allowed_steps": [10, 12], "denied_steps": [0, 1],
            }],
            "more": true, "nodes": 2, "nodes_unanswered": ["c"],
        })
    );
    ask(&router, Method::GET, "/v1/traffic?limit=3&this_node=true", "").await.json();
    for (path, field) in [("/v1/traffic?limit=201", "limit"), ("/v1/traffic?x=1", "query")] {
        ask(&router, Method::GET, path, "").await.is_problem(400, field);
    }
    let calls = admin.operations.lock().unwrap().clone();
    assert_eq!(calls, ["traffic of 20 rules, false", "traffic of 3 rules, true"]);
}

#[tokio::test]
async fn regions_have_the_documented_format() {
    let (_, router) = fake_admin(Ok(RulesVersion(4)), Ok(cluster::status()));
    assert_eq!(
        ask(&router, Method::GET, "/v1/regions", "").await.json(),
        json!({
            "here": "eu",
            "regions": [{
                "region": "us", "nodes": 3, "answered": 2, "round_trip_us": 81_000, "decisions": 1,
                "local_decisions": 1, "held_keys": 2,
                "granted": 3, "returned": 4, "lent": 5, "stranded": 6, "asks": 7, "far_messages": 8,
            }],
            "nodes_unanswered": ["c"],
        })
    );
    get("/v1/regions").await.is_problem(404, "");
}

#[tokio::test]
async fn the_stream_sends_every_panel_as_its_route_answers_and_every_event() {
    let (admin, router) = fake_admin(Ok(RulesVersion(4)), Ok(cluster::status()));
    let mut stream = open(&router, "/v1/live", None).await;
    let mut panels = std::collections::BTreeMap::new();
    // Six panels and two events that were there.
    for _ in 0..8 {
        let text = message(&mut stream).await.expect("the stream goes on");
        let line = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        panels.insert(line("event:").unwrap().to_owned(), line("data:").unwrap().to_owned());
    }
    let routes = [
        ("overview", "/v1/overview"),
        ("cluster", "/v1/cluster"),
        ("traffic", "/v1/traffic"),
        ("regions", "/v1/regions"),
        ("leases", "/v1/leases"),
        ("keys", "/v1/keys/top"),
    ];
    for (name, route) in routes {
        let sent: serde_json::Value = serde_json::from_str(&panels[name]).unwrap();
        assert_eq!(sent, ask(&router, Method::GET, route, "").await.json(), "{name}");
    }
    admin.event_log.add(13);
    let text = message(&mut stream).await.expect("nothing else has changed");
    assert!(text.contains("id: 13") && text.contains("event: event"), "{text}");
    admin.event_log.close();
    assert_eq!(message(&mut stream).await, None);
}

#[tokio::test]
async fn a_failing_panel_reports_its_problem() {
    let (_admin, router) = routes(Ok(RulesVersion(4)));
    let mut stream = open(&router, "/v1/live", None).await;
    let text = loop {
        let text = message(&mut stream).await.expect("the stream goes on");
        if text.contains("event: cluster") {
            break text;
        }
    };
    assert!(text.contains(r#"{"problem":{"#) && text.contains("standalone"), "{text}");
}

#[tokio::test]
async fn the_admin_listener_serves_peeks_but_not_checks() {
    let (_, router) = routes(Ok(RulesVersion(4)));
    let body = r#"{"domain":"api","attributes":{"path":"/x"}}"#;
    // This is the fake's fixed response, so the request reached it.
    send(&router, json_request("/v1/peek", body)).await.is_problem(422, "request_id");
    let costs = r#"{"domain":"api","attributes":{"path":"/x"},"cost":1}"#;
    send(&router, json_request("/v1/peek", costs)).await.is_problem(400, "cost");
    assert_eq!(send(&router, json_request("/v1/check", body)).await.status, 404, "nothing can be taken here");
}

#[tokio::test]
async fn every_route_that_is_listed_is_served() {
    let list = get("/v1/admin").await.json();
    let endpoints = list["endpoints"].as_array().unwrap();
    let text = get("/").await.body;
    assert!(endpoints.len() > 20);
    for endpoint in endpoints {
        let (method, path) = (endpoint["method"].as_str().unwrap(), endpoint["path"].as_str().unwrap());
        assert!(text.contains(path), "{path} is not in the list for people");
        for path in path.split(", ") {
            let path = path.replace("DOMAIN", "api").replace("NODE", "b").replace('N', "1");
            let (_, router) = fake_admin(Ok(RulesVersion(4)), Ok(cluster::status()));
            let request = Request::builder().method(method).uri(&path).body(Body::empty()).unwrap();
            let status = router.oneshot(request).await.unwrap().status().as_u16();
            assert!(![404, 405].contains(&status), "{method} {path}: {status}");
        }
    }
}
