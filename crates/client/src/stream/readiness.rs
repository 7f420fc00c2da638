//! Asks a node whether it is ready. One that is cut off from its cluster still serves a stream, but has old rules or none.

use std::future::poll_fn;

use http::{Request, StatusCode};
use tonic::body::Body;
use tonic::transport::Channel;
use tower_service::Service as _;

/// `None` if the request failed, or a proxy in between does not pass it on.
pub(super) async fn is_ready(channel: &Channel) -> Option<bool> {
    let mut channel = channel.clone();
    poll_fn(|context| channel.poll_ready(context)).await.ok()?;
    match channel.call(Request::get("/readyz").body(Body::empty()).ok()?).await.ok()?.status() {
        StatusCode::OK => Some(true),
        StatusCode::SERVICE_UNAVAILABLE => Some(false),
        _ => None,
    }
}
