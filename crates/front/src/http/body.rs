//! Reads a request's body and headers within their bounds.
//!
//! A wrong content type (415), an oversized body (413) and a slow body (408) are refused before parsing.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ALLOW, CONTENT_LENGTH, CONTENT_TYPE, EXPECT};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use http_body_util::BodyExt;

use super::problem::Problem;
use crate::request::chunks::Chunks;
use crate::request::timeout::within;

/// A request's body, from the router or straight from the listener.
pub(crate) trait Body: hyper::body::Body<Data = Bytes, Error: Send> + Unpin + Send {}

impl<B: hyper::body::Body<Data = Bytes, Error: Send> + Unpin + Send> Body for B {}

/// The caller's deadline in milliseconds, for the whole request. Limits that are undecided by then
/// get their failure mode. The default is the server's timeout. `/v1/authorize` ignores it: there
/// it would be the client's.
pub(super) const BUDGET: HeaderName = HeaderName::from_static("x-request-timeout-ms");
/// Added to the tracing span and echoed in the response.
pub(super) const CORRELATION_ID: HeaderName = HeaderName::from_static("x-request-id");
/// A retry under the same value is charged once, as `request_id` in the body.
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// Longer timeouts are capped at this, so that adding one to a clock cannot overflow.
const BUDGET_MAX: Duration = Duration::from_secs(3600);

/// A longer `x-request-id` is ignored.
const CORRELATION_ID_BYTES_MAX: usize = 128;

/// How long a body may take to arrive. Longer: 408, so that slow senders hold no memory.
const BODY_WAIT_MAX: Duration = Duration::from_secs(10);

/// Bytes of a refused body that are read and discarded before the connection is closed.
const DISCARDED_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The time limit for discarding a body.
const DISCARD_WAIT_MAX: Duration = Duration::from_secs(1);

/// Reads a body of at most `max` bytes.
pub(super) async fn read(headers: &HeaderMap, body: impl Body, max: usize) -> Result<Bytes, Problem> {
    let announced = headers.get(CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse::<usize>().ok());
    if announced.is_some_and(|bytes| bytes > max) {
        // A client that waits for `100 Continue` has sent no body yet.
        if !headers.contains_key(EXPECT) {
            Box::pin(discard(body)).await;
        }
        return Err(too_large(max));
    }
    let late =
        || Problem::new(StatusCode::REQUEST_TIMEOUT, "the body did not arrive within 10 s; send it at once");
    within(pin!(collect(body, max)), BODY_WAIT_MAX).await.ok_or_else(late)?
}

async fn collect(mut body: impl Body, max: usize) -> Result<Bytes, Problem> {
    let mut chunks = Chunks::new();
    while let Some(frame) = body.frame().await {
        let broken = |_| Problem::field("body", "it broke off; send it to its end");
        let Ok(data) = frame.map_err(broken)?.into_data() else { continue };
        if chunks.len() + data.len() > max {
            Box::pin(discard(body)).await;
            return Err(too_large(max));
        }
        chunks.push(data);
    }
    Ok(chunks.into_bytes())
}

/// Drains the body. Otherwise a client that writes everything before it reads would see a connection reset, not the
/// response.
async fn discard(mut body: impl Body) {
    let mut left = DISCARDED_BYTES_MAX;
    let reading = async {
        while let Some(Ok(frame)) = body.frame().await {
            left = match left.checked_sub(frame.data_ref().map_or(0, Bytes::len)) {
                Some(left) => left,
                None => return,
            };
        }
    };
    // At either limit the rest stays unread, and the connection is closed.
    drop(tokio::time::timeout(DISCARD_WAIT_MAX, reading).await);
}

/// Reads a JSON body of at most `max` bytes.
///
/// Requires a JSON content type, which a browser sends cross-site only after a CORS preflight.
pub(super) async fn read_json(headers: &HeaderMap, body: impl Body, max: usize) -> Result<Bytes, Problem> {
    if !headers.get(CONTENT_TYPE).is_some_and(is_json) {
        let detail = "the body must be JSON: send the header Content-Type: application/json";
        return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, detail));
    }
    read(headers, body, max).await
}

fn is_json(value: &HeaderValue) -> bool {
    let essence = value.as_bytes().split(|byte| *byte == b';').next().unwrap_or_default().trim_ascii();
    let suffix = essence.len().checked_sub(b"+json".len()).and_then(|start| essence.get(start..));
    essence.eq_ignore_ascii_case(b"application/json")
        || suffix.is_some_and(|s| s.eq_ignore_ascii_case(b"+json"))
}

pub(super) fn too_large(max: usize) -> Problem {
    Problem::new(
        StatusCode::PAYLOAD_TOO_LARGE,
        format!("the body is larger than {max} bytes; send less at once"),
    )
}

/// What is left of the caller's deadline.
pub(super) fn budget(headers: &HeaderMap) -> Result<Option<Duration>, Problem> {
    let Some(value) = headers.get(BUDGET) else { return Ok(None) };
    let millis = value.to_str().ok().and_then(|text| text.parse().ok()).filter(|millis| *millis > 0);
    match millis {
        Some(millis) => {
            // The listener's own request timeout caps it too.
            Ok(Some(crate::request::timeout::capped(Duration::from_millis(millis).min(BUDGET_MAX))))
        }
        None => Err(Problem::field(BUDGET.as_str(), "it is not a number of milliseconds from 1 up")),
    }
}

/// The id of a request that may be retried. The draft on this header asks for quotes, many clients leave them out.
pub(super) fn idempotency_key(headers: &HeaderMap) -> Result<Option<&str>, Problem> {
    let Some(value) = headers.get(IDEMPOTENCY_KEY) else { return Ok(None) };
    let text = value.to_str().map_err(|_| Problem::field("Idempotency-Key", "it is not visible ASCII"))?;
    Ok(Some(text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(text)))
}

/// `x-request-id`, if it is safe to log: short and visible ASCII.
pub(super) fn correlation_id(headers: &HeaderMap) -> Option<&HeaderValue> {
    let value = headers.get(CORRELATION_ID)?;
    let bytes = value.as_bytes();
    let fits =
        (1..=CORRELATION_ID_BYTES_MAX).contains(&bytes.len()) && bytes.iter().all(u8::is_ascii_graphic);
    fits.then_some(value)
}

/// 405 with the methods that are served.
pub(super) fn not_allowed(method: &Method, allowed: &'static str) -> Problem {
    let detail =
        format!("{} is not served here; use {allowed}", super::json::sanitize_for_error(method.as_str()));
    Problem::new(StatusCode::METHOD_NOT_ALLOWED, detail).header(ALLOW, HeaderValue::from_static(allowed))
}
