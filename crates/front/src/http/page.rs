//! The status page: static files embedded in the binary, served at `/` on the admin listener.
//!
//! Its data arrives over `GET /v1/live`, and each panel also has a route of its own. Its content security policy forbids
//! other servers, inline scripts and styles, and framing. The page is read-only: "try a request" sends a peek.
//!
//! | panel | message of the stream | route |
//! |---|---|---|
//! | health | `overview`, `cluster` | `/v1/overview`, `/v1/cluster` |
//! | nodes and shards | `cluster`, `overview` | `/v1/cluster` |
//! | regions | `regions` | `/v1/regions` |
//! | rules | `traffic` | `/v1/traffic` |
//! | hot keys | `keys` | `/v1/keys/top`: hashes, never values |
//! | leases | `leases` | `/v1/leases` |
//! | events | `event` | `/v1/events` |
//! | try a request | – | `/v1/rules` for the domains, `/v1/peek` |
//!
//! When the node cannot reach its peers, the page keeps their last known state and marks it as stale.

use std::future::{self, Ready};

use axum::Router;
use axum::extract::Path;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use http::header::{
    ACCEPT, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, VARY,
    X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderMap, HeaderValue, Uri};

use super::routes::{get_only, not_found};

/// What a browser may do with the page: load its own files and talk to its own server, nothing else.
const SECURITY_POLICY: HeaderValue = HeaderValue::from_static(
    "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; object-src 'none'",
);
const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const SVG: &str = "image/svg+xml";

/// A file of the page: its name below `/page/`, its type, its text.
type File = (&'static str, &'static str, &'static str);

const INDEX_HTML: &str = include_str!("page/index.html");

const ASSETS: [File; 12] = [
    ("page.css", CSS, include_str!("page/page.css")),
    ("icon.svg", SVG, include_str!("page/icon.svg")),
    ("main.js", SCRIPT, include_str!("page/main.js")),
    ("dom.js", SCRIPT, include_str!("page/dom.js")),
    ("format.js", SCRIPT, include_str!("page/format.js")),
    ("health.js", SCRIPT, include_str!("page/health.js")),
    ("nodes.js", SCRIPT, include_str!("page/nodes.js")),
    ("rules.js", SCRIPT, include_str!("page/rules.js")),
    ("usage.js", SCRIPT, include_str!("page/usage.js")),
    ("events.js", SCRIPT, include_str!("page/events.js")),
    ("try.js", SCRIPT, include_str!("page/try.js")),
    ("stream.js", SCRIPT, include_str!("page/stream.js")),
];

/// The page's files.
pub(super) fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    Router::new().route("/page/{file}", get(file).fallback(get_only))
}

/// `GET /`: the page for a browser, `text` for everybody else.
pub(super) fn index(headers: &HeaderMap, text: impl FnOnce() -> String) -> Response {
    let mut response = if wants_html(headers) { served(HTML, INDEX_HTML) } else { text().into_response() };
    response.headers_mut().insert(VARY, HeaderValue::from_static("accept"));
    response
}

fn wants_html(headers: &HeaderMap) -> bool {
    let accepted = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    accepted.flat_map(|value| value.split(',')).any(|kind| kind.trim_start().starts_with("text/html"))
}

fn file(Path(name): Path<String>, uri: Uri) -> Ready<Response> {
    let found = ASSETS.iter().find(|(known, ..)| *known == name);
    match found {
        Some((_, kind, text)) => future::ready(served(kind, text)),
        None => future::ready(not_found(uri).into_inner().into_response()),
    }
}

fn served(kind: &'static str, text: &'static str) -> Response {
    let headers = [
        (CONTENT_TYPE, HeaderValue::from_static(kind)),
        (CONTENT_SECURITY_POLICY, SECURITY_POLICY),
        (X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
        (REFERRER_POLICY, HeaderValue::from_static("no-referrer")),
        // A cached page from another version might not understand this server's responses.
        (CACHE_CONTROL, HeaderValue::from_static("no-cache")),
    ];
    (headers, text).into_response()
}

#[cfg(test)]
mod tests;
