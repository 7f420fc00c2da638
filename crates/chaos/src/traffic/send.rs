//! Sends one check over HTTP and parses the response.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::kit::Http;
use bytes::Bytes;
use http::Method;
use serde_json::{Map, Value, json};

use crate::history::{Outcome, Source};
use crate::scenario::DOMAIN;

#[derive(Clone, Debug)]
pub(crate) struct Request {
    /// Names and values.
    pub(crate) attributes: Vec<(String, String)>,
    pub(crate) cost: u64,
    pub(crate) id: Option<String>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reply {
    pub(super) outcome: Outcome,
    pub(super) degraded: bool,
    pub(super) source: Option<Source>,
    pub(super) remaining: Option<u64>,
    pub(super) retry_after_ns: Option<u64>,
}

/// An HTTP client with connections to each endpoint.
#[derive(Debug, Default)]
pub(crate) struct Client {
    endpoints: BTreeMap<SocketAddr, Http>,
}

impl Client {
    pub(super) async fn send(&mut self, endpoint: SocketAddr, request: &Request, within: Duration) -> Reply {
        let attributes: Map<String, Value> =
            request.attributes.iter().map(|(name, value)| (name.clone(), json!(value))).collect();
        let mut body = json!({ "domain": DOMAIN, "attributes": attributes, "cost": request.cost });
        if let Some(id) = &request.id {
            body["request_id"] = json!(id);
        }
        let http = self.endpoints.entry(endpoint).or_insert_with(|| Http::new(endpoint));
        let json = [("content-type", "application/json")];
        let answer = http.try_send(Method::POST, "/v1/check", &json, Bytes::from(body.to_string()));
        match tokio::time::timeout(within, answer).await {
            Ok(Ok(reply)) => read(reply.status.as_u16(), &reply.body),
            Ok(Err(_)) => Reply::default(),
            Err(_) => {
                // Drop the connection, so that no later request waits behind this one.
                self.endpoints.remove(&endpoint);
                Reply::default()
            }
        }
    }
}

/// # Panics
/// On a status that a valid check cannot get, which is a bug in the harness.
fn read(status: u16, body: &[u8]) -> Reply {
    let outcome = match status {
        200 => Outcome::Allowed,
        429 => Outcome::OverLimit,
        500..600 => Outcome::Unavailable,
        other => panic!("a check was answered {other}: {}", String::from_utf8_lossy(body)),
    };
    let parsed: Value = serde_json::from_slice(body).unwrap_or_default();
    let first = &parsed["matched"][0];
    Reply {
        outcome,
        degraded: parsed["degraded"] == Value::Bool(true),
        source: serde_json::from_value(first["source"].clone()).ok(),
        remaining: first["remaining"].as_u64(),
        retry_after_ns: first["retry_after_ns"].as_u64(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_gives_its_source_and_remaining() {
        let body = r#"{"verdict": "allowed", "degraded": false,
            "matched": [{"rule": "hot", "source": "deny_cache", "remaining": 4, "retry_after_ns": 5}]}"#;
        let reply = read(200, body.as_bytes());
        assert_eq!(
            (reply.outcome, reply.source, reply.remaining),
            (Outcome::Allowed, Some(Source::DenyCache), Some(4))
        );
        assert_eq!((reply.degraded, reply.retry_after_ns), (false, Some(5)));
        assert_eq!(read(503, b"overloaded").outcome, Outcome::Unavailable);
    }
}
