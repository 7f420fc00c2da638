//! One check over HTTP or gRPC, and what its answer means.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use leasehold_wire::proto::leasehold::v1;
use leasehold_wire::proto::leasehold::v1::limiter_client::LimiterClient;
use serde_json::{Value, json};
use tonic::Code;
use tonic::transport::{Channel, Endpoint};

use crate::http::Http;

/// The API that checks are sent to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// `POST /v1/check`.
    Http,
    /// `leasehold.v1.Limiter`.
    Grpc,
}

#[derive(Clone, Debug)]
pub(super) struct Check {
    pub(super) domain: String,
    pub(super) attribute: String,
    pub(super) value: String,
    pub(super) cost: u64,
    pub(super) request_id: Option<String>,
}

/// Who admitted a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The counter's owner.
    Owner,
    /// A lease held by the server that received the check.
    Lease,
    /// That server's fallback reserve or local counter.
    Fallback,
}

/// The response to one attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Charged.
    Admitted(Source),
    /// Passed without a decision. It may have been charged.
    FailedOpen,
    /// Not charged: over the limit.
    Denied,
    /// The node says that it couldn't decide. It may have been charged.
    Unavailable,
    /// No answer. It may have been charged.
    Failed,
}

impl Answer {
    /// Classifies a `/v1/check` response.
    ///
    /// # Panics
    /// On a non-retryable error.
    pub fn of_http(status: u16, body: impl FnOnce() -> Value) -> Self {
        match status {
            200 => {
                let body = body();
                Self::passed(
                    body["matched"][0]["source"].as_str().unwrap_or_default(),
                    body["degraded"] != false,
                )
            }
            429 => Self::Denied,
            500..600 => Self::Unavailable,
            other => panic!("a check was answered {other}: {}", body()),
        }
    }

    fn passed(source: &str, degraded: bool) -> Self {
        match source {
            "fallback" => Self::Admitted(Source::Fallback),
            _ if degraded => Self::FailedOpen,
            "owner" => Self::Admitted(Source::Owner),
            "lease" => Self::Admitted(Source::Lease),
            _ => panic!("admitted by {source:?}"),
        }
    }
}

/// A worker's connections.
#[derive(Debug)]
pub(super) enum Caller {
    Http(BTreeMap<SocketAddr, Http>),
    Grpc(BTreeMap<SocketAddr, LimiterClient<Channel>>),
}

impl Caller {
    pub(super) fn new(protocol: Protocol) -> Self {
        match protocol {
            Protocol::Http => Self::Http(BTreeMap::new()),
            Protocol::Grpc => Self::Grpc(BTreeMap::new()),
        }
    }

    /// # Panics
    /// On a non-retryable error, which means that the test's request is wrong.
    pub(super) async fn send(&mut self, node: SocketAddr, check: &Check, within: Duration) -> Answer {
        let answer = async {
            match self {
                Self::Http(nodes) => {
                    send_http(nodes.entry(node).or_insert_with(|| Http::new(node)), check).await
                }
                Self::Grpc(nodes) => {
                    send_grpc(nodes.entry(node).or_insert_with(|| connect(node)), check).await
                }
            }
        };
        tokio::time::timeout(within, answer).await.unwrap_or(Answer::Failed)
    }
}

/// Connects when it is first used, and again whenever the connection was lost.
fn connect(node: SocketAddr) -> LimiterClient<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{node}")).expect("a valid URL");
    LimiterClient::new(endpoint.tcp_nodelay(true).connect_lazy())
}

async fn send_http(client: &Http, check: &Check) -> Answer {
    let mut body = json!({
        "domain": check.domain,
        "attributes": { &check.attribute: check.value },
        "cost": check.cost,
    });
    if let Some(id) = &check.request_id {
        body["request_id"] = json!(id);
    }
    let json = [("content-type", "application/json")];
    let Ok(reply) = client.try_send(Method::POST, "/v1/check", &json, Bytes::from(body.to_string())).await
    else {
        return Answer::Failed;
    };
    Answer::of_http(reply.status.as_u16(), || reply.json())
}

async fn send_grpc(client: &mut LimiterClient<Channel>, check: &Check) -> Answer {
    let value = check.value.clone().into_bytes().into();
    let request = v1::CheckRequest {
        domain: check.domain.clone(),
        attributes: vec![v1::Attribute { name: check.attribute.clone(), value }],
        cost: Some(check.cost),
        request_id: check.request_id.clone().unwrap_or_default(),
    };
    match client.check(request).await {
        Ok(answer) => verdict(answer.get_ref()),
        Err(status) => match status.code() {
            Code::Ok
            | Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::PermissionDenied
            | Code::FailedPrecondition
            | Code::OutOfRange
            | Code::Unimplemented
            | Code::DataLoss
            | Code::Unauthenticated => panic!("a check was answered {status}"),
            Code::Cancelled
            | Code::Unknown
            | Code::DeadlineExceeded
            | Code::ResourceExhausted
            | Code::Aborted
            | Code::Internal
            | Code::Unavailable => Answer::Failed,
        },
    }
}

fn verdict(answer: &v1::CheckResponse) -> Answer {
    match answer.verdict() {
        v1::Verdict::Allowed => {
            let source = answer.matched.first().map(v1::MatchedRule::source).unwrap_or_default();
            Answer::passed(
                &source.as_str_name().trim_start_matches("SOURCE_").to_lowercase(),
                answer.degraded,
            )
        }
        v1::Verdict::OverLimit if !answer.degraded => Answer::Denied,
        v1::Verdict::OverLimit | v1::Verdict::Unavailable | v1::Verdict::Unspecified => Answer::Unavailable,
    }
}
