//! The gRPC framing of `ShouldRateLimit`. Unlike the generated server, it answers calls with any bytes and of any size.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;

use axum::{BoxError, Router};
use bytes::Bytes;
use http::Response;
use http::request::Parts;
use hyper::body::Body;
use tonic::{Code, Status};
use tower::service_fn;

use super::{Call, QuotaMode, RlsService, too_large};
use crate::Decider;
use crate::bounds::MESSAGE_BYTES_MAX;
use crate::grpc::{budget, check_status, unary};

impl<D: Decider> RlsService<D> {
    /// The path of its only method.
    pub(crate) const PATH: &str = "/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit";

    /// The service as routes.
    pub(crate) fn into_routes(self) -> Router {
        let service = Arc::new(self);
        let serve = service_fn(move |request: axum::extract::Request| {
            let (service, (parts, body)) = (Arc::clone(&service), request.into_parts());
            async move { Ok::<_, Infallible>(service.serve(parts, body).await) }
        });
        let unknown = || ready(Status::unimplemented("").into_http::<axum::body::Body>());
        Router::new()
            .route_service(Self::PATH, serve)
            .route("/envoy.service.ratelimit.v3.RateLimitService/{*method}", axum::routing::any(unknown))
    }

    /// Answers a request to [`Self::PATH`].
    pub(crate) async fn serve<B>(&self, parts: Parts, body: B) -> Response<tonic::body::Body>
    where
        B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin,
    {
        let call = unary::read(&parts.headers, body).await;
        let mut mode = QuotaMode::Default;
        let result = match call.and_then(|message| Call::decode(message).map_err(unary::undecodable)) {
            Ok(call) => {
                mode = call.quota_mode().unwrap_or(mode);
                let decided = self.decide(&call, &parts.extensions, budget(&parts.headers)).await;
                decided.map_err(|error| check_status(&error))
            }
            Err(status) if status.code() == Code::OutOfRange => {
                Ok(too_large(&format!("more than {MESSAGE_BYTES_MAX} bytes"), &parts.extensions))
            }
            Err(status) => Err(status),
        };
        unary::respond_with_fields(parts.headers, result, mode.response_field())
    }
}
