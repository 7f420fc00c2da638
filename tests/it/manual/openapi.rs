//! `docs/openapi.yaml` lists exactly the client routes, and describes every field that a node answers with.

use std::collections::BTreeSet;

use leasehold_tests::{Http, Reply, TestNode, own_port};
use serde_json::{Value, json};

use super::read;

const RULES: &str = "
domain: api
limits:
  - { name: bucket, per: [ip], limit: 2/day, post_paid: true }
  - { name: calendar, per: [ip], limit: 1/year, algorithm: fixed_window, shadow: true }
  - { name: paced, per: [job], limit: 1/hour, algorithm: shaper, queue: 5 }
";

struct Spec(Value);

impl Spec {
    fn load() -> Self {
        Self(serde_saphyr::from_str(&read("docs/openapi.yaml")).expect("the file is YAML"))
    }

    fn paths(&self) -> impl Iterator<Item = (&String, &Value)> {
        self.0["paths"].as_object().expect("paths is a map").iter()
    }

    fn resolve<'a>(&'a self, item: &'a Value) -> &'a Value {
        let Some(reference) = item["$ref"].as_str() else { return item };
        self.0.pointer(&reference[1..]).unwrap_or_else(|| panic!("{reference} does not exist"))
    }

    /// Stricter than JSON Schema: where `properties` is given, an undocumented field is a mismatch.
    fn describes(&self, schema: &Value, value: &Value) -> bool {
        let schema = self.resolve(schema);
        if let Some(choices) = schema["anyOf"].as_array() {
            return choices.iter().any(|choice| self.describes(choice, value));
        }
        match (schema["type"].as_str(), value) {
            (Some("object"), Value::Object(fields)) => {
                let mut required = schema["required"].as_array().into_iter().flatten();
                let known = &schema["properties"];
                required.all(|name| fields.keys().any(|field| name == field))
                    && (known.is_null()
                        || fields.iter().all(|(name, field)| self.describes(&known[name], field)))
            }
            (Some("array"), Value::Array(items)) => {
                items.iter().all(|item| self.describes(&schema["items"], item))
            }
            (Some("string"), Value::String(_)) => {
                schema["enum"].as_array().is_none_or(|all| all.contains(value))
            }
            (Some("integer"), _) => value.is_u64(),
            (Some("boolean"), _) => value.is_boolean(),
            (Some("null"), _) => value.is_null(),
            _ => false,
        }
    }

    fn assert_response(&self, operation: &Value, reply: &Reply, status: u16) {
        let context = format!("{}: {}", operation["operationId"], reply.text());
        assert_eq!(reply.status, status, "{context}");
        let responses = &operation["responses"];
        let content =
            &self.resolve(responses.get(status.to_string()).unwrap_or(&responses["default"]))["content"];
        let Some(media_type) = reply.header("content-type").and_then(|value| value.split(';').next()) else {
            return assert!(content.is_null(), "{context}");
        };
        let body = if media_type.ends_with("json") { reply.json() } else { reply.text().into() };
        assert!(
            self.describes(&content[media_type]["schema"], &body),
            "undocumented {media_type} from {context}"
        );
    }

    /// Sends an operation's documented example.
    async fn send_example(&self, http: &Http, path: &str, operation: &Value) -> Reply {
        if let Some(body) = operation.pointer("/requestBody/content/application~1json") {
            assert!(self.describes(&body["schema"], &body["example"]), "{path}");
            return http.post(path, &body["example"]).await;
        }
        let parameters = operation["parameters"].as_array().into_iter().flatten();
        let query: Vec<_> = parameters
            .filter(|parameter| parameter["in"] == "query")
            .map(|parameter| format!("{}={}", parameter["name"], parameter["example"]).replace('"', ""))
            .collect();
        http.get(&format!("{}?{}", path.replace(['{', '}'], ""), query.join("&"))).await
    }
}

#[test]
fn the_paths_are_the_client_routes() {
    // axum cannot list a router's paths.
    let source = read("crates/front/src/http/routes.rs");
    let routes = source.split(".route(").skip(1).filter_map(|call| call.split('"').nth(1));
    let routes: BTreeSet<_> = routes.map(|route| route.replace('*', "")).collect();
    assert_eq!(Spec::load().paths().map(|(path, _)| path.clone()).collect::<BTreeSet<_>>(), routes);
}

#[tokio::test]
async fn every_example_request_gets_a_documented_response() {
    let node = TestNode::start_with(own_port(), RULES, "authorize: { domain: api, timeout_ms: 10000 }\n");
    let (spec, http) = (Spec::load(), node.http());
    // The address in the examples, and the one that `/v1/authorize` sees.
    let post_for_callers = async |path| {
        for ip in ["203.0.113.7", "127.0.0.1"] {
            http.post(path, &json!({ "domain": "api", "attributes": { "ip": ip } })).await;
        }
    };
    for (path, methods) in spec.paths() {
        let operation = methods.get("post").unwrap_or(&methods["get"]);
        post_for_callers("/v1/reset").await;
        spec.assert_response(operation, &spec.send_example(&http, path, operation).await, 200);
        if operation["responses"].get("429").is_some() {
            post_for_callers("/v1/check").await;
            post_for_callers("/v1/check").await;
            spec.assert_response(operation, &spec.send_example(&http, path, operation).await, 429);
        }
    }

    let job = json!({ "domain": "api", "descriptors": [{ "attributes": [["job", "a"]] }, { "attributes": { "ip": "b" } }] });
    for (body, status) in [
        (json!({ "checks": [job, job, job, {}] }), 200),
        (json!({ "domain": "api", "attributes": { "job": "c" }, "cost": 99 }), 429),
        (json!({ "domain": "api" }), 400),
    ] {
        spec.assert_response(
            &spec.0["paths"]["/v1/check"]["post"],
            &http.post("/v1/check", &body).await,
            status,
        );
    }
}
