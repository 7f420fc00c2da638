//! Pages of a server that are no calls: metrics, events. They go over the same connection as calls do, so that whatever
//! that connection is protected by protects them.

use std::future::poll_fn;

use anyhow::anyhow;
use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use serde_json::Value;
use tonic::body::Body;
use tower_service::Service;

use super::{AdminServer, Remote};
use crate::failure::Failure;

/// Bytes of a page. A node's metrics take some hundred thousand; a larger page is refused.
pub(crate) const PAGE_BYTES_MAX: usize = 16 << 20;

/// What to do about a connection that ends before the answer: TLS is spoken at the other end alone, or a certificate is missed.
const HUNG_UP: &str = "a server with TLS needs https://HOST:PORT and --ca; for mTLS, add --cert and --key";

impl AdminServer {
    /// Another server, to be reached as this one is.
    pub(crate) fn at(&self, url: &str) -> Self {
        Self { admin: url.to_owned(), ..self.clone() }
    }

    /// Where it is, as it was named.
    pub(crate) fn named(&self) -> &str {
        &self.admin
    }
}

impl Remote {
    /// What `GET path` answers.
    pub(crate) async fn get(&self, path: &str) -> Result<Bytes, Failure> {
        let answered = tokio::time::timeout(self.timeout, self.page(path)).await;
        let failed = |error: anyhow::Error| {
            Failure::error(error.context(format!("{} did not answer GET {path}", self.url)))
        };
        let (status, body) = answered
            .map_err(|_| failed(anyhow!("no answer in time")).next("give it longer with --timeout"))?
            .map_err(|error| failed(error).next(HUNG_UP))?;
        if status == StatusCode::OK {
            return Ok(body);
        }
        let refused = failed(anyhow!("{}", said(status, &body)));
        Err(match status {
            StatusCode::NOT_FOUND => refused.next("is it an older server, or the port for clients?"),
            _ => refused,
        })
    }

    /// What `GET path` answers, which is JSON.
    pub(crate) async fn get_json(&self, path: &str) -> Result<Value, Failure> {
        let body = self.get(path).await?;
        serde_json::from_slice(&body).map_err(|error| {
            Failure::error(anyhow!("{} answered GET {path} with no JSON: {error}", self.url))
        })
    }

    async fn page(&self, path: &str) -> anyhow::Result<(StatusCode, Bytes)> {
        self.send(Request::get(path).body(Body::empty())?).await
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
        self.send(request.body(Body::new(Full::new(body)))?).await
    }

    async fn send(&self, request: Request<Body>) -> anyhow::Result<(StatusCode, Bytes)> {
        let mut channel = self.channel.clone();
        poll_fn(|context| channel.poll_ready(context)).await?;
        let (parts, body) = channel.call(request).await?.into_parts();
        let body = Limited::new(body, PAGE_BYTES_MAX).collect().await.map_err(|error| anyhow!(error))?;
        Ok((parts.status, body.to_bytes()))
    }
}

/// What a refusal says: its `detail`, where it has one.
fn said(status: StatusCode, body: &Bytes) -> String {
    let problem: Option<Value> = serde_json::from_slice(body).ok();
    let detail = problem.as_ref().and_then(|problem| problem["detail"].as_str());
    detail.map_or_else(|| status.to_string(), |detail| format!("{status}: {detail}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_told_in_the_servers_words() {
        let told =
            said(StatusCode::NOT_FOUND, &Bytes::from_static(b"{\"detail\": \"there is no such page\"}"));
        assert_eq!(told, "404 Not Found: there is no such page");
        assert_eq!(said(StatusCode::BAD_GATEWAY, &Bytes::from_static(b"<html>")), "502 Bad Gateway");
    }
}
