//! gRPC reflection: what `grpcurl` and the like ask for. Python's and other older clients know only `v1alpha`.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::middleware::map_request;
use futures_util::StreamExt as _;
use http::Request;
use leasehold_wire::proto::DESCRIPTORS;
use tonic_reflection::server::Builder;

use super::add;
use super::health::WATCH_PERIOD;
use crate::{Decider, bounds};

/// Lists only `services` and health, so that a listener does not advertise another's services.
pub(super) fn routes<D: Decider>(decider: &Arc<D>, services: &[&str]) -> Router {
    let builder = || {
        let builder = Builder::configure()
            .register_encoded_file_descriptor_set(DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            .with_service_name("grpc.health.v1.Health");
        services.iter().fold(builder, |builder, service| builder.with_service_name(*service))
    };
    let v1 = builder().build_v1().expect("the descriptors come from our own compiled files");
    let v1alpha = builder().build_v1alpha().expect("the descriptors are those of v1");
    let router = add(Router::new(), v1.max_decoding_message_size(bounds::MESSAGE_BYTES_MAX));
    let router = add(router, v1alpha.max_decoding_message_size(bounds::MESSAGE_BYTES_MAX));
    let decider = Arc::clone(decider);
    // Tools keep their stream open, and a drain would wait for it.
    router.route_layer(map_request(move |request: Request<Body>| {
        let draining = until_draining(Arc::clone(&decider));
        std::future::ready(
            request.map(|body| Body::from_stream(body.into_data_stream().take_until(draining))),
        )
    }))
}

async fn until_draining(decider: Arc<impl Decider>) {
    loop {
        tokio::time::sleep(WATCH_PERIOD).await;
        if decider.readiness().is_draining() {
            return;
        }
    }
}
