//! Plain HTTP requests, such as for metrics and events. They share the gRPC connection, and so its TLS settings.

use std::future::poll_fn;

use anyhow::anyhow;
use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use serde_json::Value;
use tonic::body::Body;
use tonic::transport::Channel;
use tower_service::Service;

use super::{AdminServer, Remote};
use crate::failure::Failure;

/// A larger response is refused. A node's metrics take a few hundred kilobytes.
pub(crate) const PAGE_BYTES_MAX: usize = 16 << 20;

/// A connection that closes before the response usually means that the server expects TLS or a client certificate.
const CLOSED_HINT: &str = "a server with TLS needs https://HOST:PORT and --ca; for mTLS, add --cert, with any intermediates, and --key";

impl AdminServer {
    pub(crate) fn with_address(&self, url: &str) -> Self {
        Self { admin: url.to_owned(), ..self.clone() }
    }

    /// The address as the user gave it.
    pub(crate) fn address(&self) -> &str {
        &self.admin
    }
}

impl Remote {
    /// The body of a successful `GET`.
    pub(crate) async fn get(&self, path: &str) -> Result<Bytes, Failure> {
        let answered = tokio::time::timeout(self.timeout, self.page(path)).await;
        let failed = |error: anyhow::Error| {
            Failure::error(error.context(format!("{} did not answer GET {path}", self.url)))
        };
        let (status, body) = answered
            .map_err(|_| {
                failed(anyhow!("no answer in time")).with_next_step("give it longer with --timeout")
            })?
            .map_err(|error| failed(error).with_next_step(CLOSED_HINT))?;
        if status == StatusCode::OK {
            return Ok(body);
        }
        let refused = failed(anyhow!("{}", error_message(status, &body)));
        Err(match status {
            StatusCode::NOT_FOUND => {
                refused.with_next_step("is it an older server, or the port for clients?")
            }
            _ => refused,
        })
    }

    /// Like [`Self::get`], and parses the body as JSON.
    pub(crate) async fn get_json(&self, path: &str) -> Result<Value, Failure> {
        let body = self.get(path).await?;
        serde_json::from_slice(&body).map_err(|error| {
            Failure::error(anyhow!("{} answered GET {path} with no JSON: {error}", self.url))
        })
    }

    /// Whether an empty `POST path` is answered with 404.
    pub(crate) async fn lacks(&self, path: &str) -> bool {
        let answer = tokio::time::timeout(self.timeout, self.post(path, &[], Bytes::new())).await;
        matches!(answer, Ok(Ok((StatusCode::NOT_FOUND, _))))
    }

    async fn page(&self, path: &str) -> anyhow::Result<(StatusCode, Bytes)> {
        send(&self.channel, Request::get(path).body(Body::empty())?).await
    }

    /// The status and body that `POST path` answers. The caller sets the deadline.
    pub(crate) async fn post(
        &self,
        path: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> anyhow::Result<(StatusCode, Bytes)> {
        let mut request =
            headers.iter().fold(Request::post(path), |request, (name, value)| request.header(*name, *value));
        if let Some(key) = &self.authorization {
            request = request.header("authorization", key.as_bytes());
        }
        send(&self.channel, request.body(Body::new(Full::new(body)))?).await
    }
}

pub(super) async fn send(channel: &Channel, request: Request<Body>) -> anyhow::Result<(StatusCode, Bytes)> {
    let mut channel = channel.clone();
    poll_fn(|context| channel.poll_ready(context)).await?;
    let (parts, body) = channel.call(request).await?.into_parts();
    let body = Limited::new(body, PAGE_BYTES_MAX).collect().await.map_err(|error| anyhow!(error))?;
    Ok((parts.status, body.to_bytes()))
}

/// The status, and the `detail` of a problem response if there is one.
fn error_message(status: StatusCode, body: &Bytes) -> String {
    let problem: Option<Value> = serde_json::from_slice(body).ok();
    let detail = problem.as_ref().and_then(|problem| problem["detail"].as_str());
    detail.map_or_else(|| status.to_string(), |detail| format!("{status}: {detail}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_includes_the_servers_detail() {
        let message = error_message(
            StatusCode::NOT_FOUND,
            &Bytes::from_static(b"{\"detail\": \"there is no such page\"}"),
        );
        assert_eq!(message, "404 Not Found: there is no such page");
        assert_eq!(error_message(StatusCode::BAD_GATEWAY, &Bytes::from_static(b"<html>")), "502 Bad Gateway");
    }
}
