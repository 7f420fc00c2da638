//! The gRPC framing of `ShouldRateLimit`. Unlike the generated server, it answers calls with any bytes and of any size.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;

use axum::Router;
use http::{Request, Response};
use leasehold_wire::rls::CallCodec;
use tonic::body::Body;
use tonic::server::Grpc;
use tonic::{Code, Status, Streaming};
use tower::service_fn;

use super::{Call, RlsService, too_large};
use crate::Decider;
use crate::bounds::MESSAGE_BYTES_MAX;

impl<D: Decider> RlsService<D> {
    /// The path of its only method.
    pub(crate) const PATH: &str = "/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit";

    /// The service as routes.
    pub(crate) fn into_routes(self) -> Router {
        let service = Arc::new(self);
        let serve = service_fn(move |request: axum::extract::Request| {
            let service = Arc::clone(&service);
            async move { Ok::<_, Infallible>(service.serve(request.map(Body::new)).await) }
        });
        let unknown = || ready(Status::unimplemented("").into_http::<axum::body::Body>());
        Router::new()
            .route_service(Self::PATH, serve)
            .route("/envoy.service.ratelimit.v3.RateLimitService/{*method}", axum::routing::any(unknown))
    }

    /// Answers a request to [`Self::PATH`].
    pub(crate) async fn serve(&self, request: Request<Body>) -> Response<Body> {
        // Read as a stream of one message, because tonic's unary server does not let a handler see decoding errors.
        let handler = service_fn(|request: tonic::Request<Streaming<Call>>| async move {
            let (metadata, extensions, mut stream) = request.into_parts();
            match stream.message().await {
                Ok(Some(call)) => {
                    stream.trailers().await?;
                    self.unary(tonic::Request::from_parts(metadata, extensions, call)).await
                }
                Ok(None) => Err(Status::internal("the request has no message")),
                Err(status) if status.code() == Code::OutOfRange => {
                    Ok(tonic::Response::new(too_large(&format!("more than {MESSAGE_BYTES_MAX} bytes"))))
                }
                Err(status) => Err(status),
            }
        });
        let mut grpc = Grpc::new(CallCodec).max_decoding_message_size(MESSAGE_BYTES_MAX);
        Box::pin(grpc.client_streaming(handler, request)).await
    }
}
