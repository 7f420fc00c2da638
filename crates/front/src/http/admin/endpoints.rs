//! What is served at the operators' port, as a list for people and one for programs.
//!
//! `GET /v1/admin` answers
//!
//! ```json
//! { "endpoints": [{ "method": "GET", "path": "/v1/status", "what": "the process in numbers" }] }
//! ```

use std::fmt::Write as _;
use std::future::{self, Ready};

use axum::response::Response;
use serde_json::json;

use super::super::routes::json;

/// A method, a path, and what is answered there. The shape of an answer stands at the route's module.
type Endpoint = (&'static str, &'static str, &'static str);

/// Every route of the port, gRPC's and the page's files aside.
pub(super) const ENDPOINTS: [Endpoint; 25] = [
    ("GET", "/", "the status page in a browser, otherwise this list"),
    ("GET", "/metrics", "OpenMetrics"),
    ("GET", "/v1/admin", "this list, in JSON"),
    ("GET", "/v1/status", "the process in numbers"),
    ("GET", "/v1/overview", "summary of the process and its nodes"),
    ("GET", "/v1/live", "what the status page shows, as it changes: server-sent events"),
    ("GET", "/v1/events", "recent events: ?after=SEQ&limit=100"),
    ("GET", "/v1/events/stream", "the same as it happens: server-sent events"),
    ("GET", "/v1/rules", "what is in force, how the last reload went"),
    ("GET", "/v1/rules/DOMAIN", "one domain's rules"),
    ("PUT", "/v1/rules/DOMAIN", "other rules for it; If-Match: \"VERSION\" guards against a lost change"),
    ("DELETE", "/v1/rules/DOMAIN", "no rules for it any more: its requests pass without a limit"),
    ("POST", "/v1/rules:validate", "every mistake in a rule file, without putting it in force"),
    ("POST", "/v1/peek", "which rules match a request and what they would say; takes nothing"),
    ("GET", "/v1/traffic", "recent decisions per rule: ?limit=20&this_node=true"),
    ("GET", "/v1/leases", "tokens leased to sidecars: ?domain=DOMAIN&limit=50"),
    (
        "GET",
        "/v1/keys/top",
        "the most requested keys: ?domain=DOMAIN&limit=20&show_values=true&this_node=true",
    ),
    ("GET", "/v1/requests/ID", "what became of a request, by its id: ?domain=DOMAIN; charges nothing"),
    ("GET", "/v1/regions", "regions, and the leases that flow between them"),
    ("GET", "/v1/cluster", "members and shards"),
    ("GET", "/v1/audit", "who changed what and when"),
    ("POST", "/v1/shards/N/leader", "another leader for a shard: {\"to\": \"NODE\"}"),
    ("POST", "/v1/members/NODE", "{\"standing\": \"draining\"}, \"active\" or \"dead\""),
    ("DELETE", "/v1/members/NODE", "forgets a node that holds nothing any more"),
    ("GET", "/livez, /readyz", "whether the process lives, and whether traffic should come"),
];

/// The list in lines.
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
