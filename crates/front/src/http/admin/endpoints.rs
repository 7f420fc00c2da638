//! The index of the admin API, as text and as JSON.
//!
//! `GET /v1/admin` answers
//!
//! ```json
//! { "endpoints": [{ "method": "GET", "path": "/v1/status", "what": "process statistics" }] }
//! ```

use std::fmt::Write as _;
use std::future::{self, Ready};

use axum::response::Response;
use serde_json::json;

use super::super::routes::json;

/// Method, path and description. Each route's module documents its response.
type Endpoint = (&'static str, &'static str, &'static str);

/// Every admin route except gRPC and the status page's assets.
pub(super) const ENDPOINTS: [Endpoint; 28] = [
    ("GET", "/", "the status page in a browser, otherwise this list"),
    ("GET", "/metrics", "OpenMetrics"),
    ("GET", "/v1/admin", "this list, in JSON"),
    ("GET", "/v1/status", "process statistics"),
    ("GET", "/v1/overview", "summary of the process and its nodes"),
    ("GET", "/v1/live", "updates of the status page: server-sent events"),
    ("GET", "/v1/events", "recent events: ?after=SEQ&limit=100"),
    ("GET", "/v1/events/stream", "new events: server-sent events"),
    ("GET", "/v1/rules", "active rules and the result of the last reload"),
    ("GET", "/v1/rules/DOMAIN", "one domain's rules"),
    ("PUT", "/v1/rules/DOMAIN", "replaces them; If-Match: \"VERSION\" guards against a lost update"),
    ("DELETE", "/v1/rules/DOMAIN", "removes them, so the domain is no longer limited"),
    ("POST", "/v1/rules:validate", "validates a rule file without applying it"),
    ("POST", "/v1/overrides/set", "sets one customer's limit"),
    ("POST", "/v1/overrides/remove", "removes it"),
    ("POST", "/v1/overrides/list", "lists those of a domain"),
    ("POST", "/v1/peek", "which rules match a request and their decisions; charges nothing"),
    ("GET", "/v1/traffic", "recent decisions per rule: ?limit=20&this_node=true"),
    ("GET", "/v1/leases", "tokens leased to sidecars: ?domain=DOMAIN&limit=50"),
    (
        "GET",
        "/v1/keys/top",
        "the most requested keys: ?domain=DOMAIN&limit=20&show_values=true&this_node=true",
    ),
    ("GET", "/v1/requests/ID", "the outcome of a request, by its id: ?domain=DOMAIN; charges nothing"),
    ("GET", "/v1/regions", "regions, and the leases that flow between them"),
    ("GET", "/v1/cluster", "members and shards"),
    ("GET", "/v1/audit", "the audit log"),
    ("POST", "/v1/shards/N/leader", "transfers leadership: {\"to\": \"NODE\"}"),
    ("POST", "/v1/members/NODE", "{\"standing\": \"draining\"}, \"active\" or \"dead\""),
    ("DELETE", "/v1/members/NODE", "removes a node that holds no replicas"),
    ("GET", "/livez, /readyz", "liveness and readiness probes"),
];

/// The index as plain text.
pub(in crate::http) fn text() -> String {
    let mut text = "leasehold: rate limits. This port is for operators.\n\n".to_owned();
    for (method, path, what) in ENDPOINTS {
        // Writing to memory doesn't fail.
        let _ = writeln!(text, "{method:<6} {path:<20} {what}");
    }
    text
}

/// `GET /v1/admin`.
pub(super) fn list() -> Ready<Response> {
    let endpoints =
        ENDPOINTS.map(|(method, path, what)| json!({ "method": method, "path": path, "what": what }));
    future::ready(json(&json!({ "endpoints": endpoints })))
}
