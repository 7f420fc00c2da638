//! The Rust client's layer around an axum service: responses that stream, and a caller's limit.

use std::io;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::routing::get;
use http::Request;
use http_body_util::BodyExt;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use leasehold_client::layer::{Attributes, RateLimitLayer};
use leasehold_client::{CallerLimit, Client, Config};
use leasehold_tests::TestNode;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::wait_for_remaining;

const RULES: &str = "{ domain: api, limits: [{ name: slots, per: [user], concurrency: 1, reservation_ttl: 10m, on_unavailable: deny }] }";

#[derive(Debug)]
enum Ending {
    Complete,
    Failed,
    Dropped,
}

#[tokio::test]
async fn a_slot_is_held_until_the_body_ends_fails_or_is_dropped() {
    let node = TestNode::start(RULES);
    let mut config = Config::new("streaming", [format!("http://{}", node.clients).parse().unwrap()]);
    config.authority.patience = Duration::from_secs(30);
    let client = Client::connect(config).await.unwrap();
    let layer =
        RateLimitLayer::new(client, "api", |_: &Request<Body>| Some(Attributes::new().with("user", "a")));
    let echo: Router = Router::new().route("/", get(async |body: Body| body)).layer(layer.streaming());
    let service = TowerToHyperService::new(echo);
    for ending in [Ending::Complete, Ending::Failed, Ending::Dropped] {
        let (chunks, stream) = mpsc::unbounded_channel::<io::Result<&'static str>>();
        let request = Request::new(Body::from_stream(UnboundedReceiverStream::new(stream)));
        let mut response = service.call(request).await.unwrap();
        assert_eq!(response.status(), 200, "{ending:?}");
        chunks.send(Ok("chunk")).unwrap();
        assert_eq!(response.frame().await.unwrap().unwrap().into_data().unwrap(), "chunk");
        assert_eq!(service.call(Request::new(Body::empty())).await.unwrap().status(), 429, "{ending:?}");
        match ending {
            Ending::Complete => {
                drop(chunks);
                assert!(response.frame().await.is_none());
            }
            Ending::Failed => {
                chunks.send(Err(io::ErrorKind::BrokenPipe.into())).unwrap();
                assert!(response.frame().await.unwrap().is_err());
            }
            Ending::Dropped => drop(response),
        }
        wait_for_remaining(&node.http(), "a", 1).await;
    }
}

#[tokio::test]
async fn the_layer_sends_a_callers_limit() {
    let node = TestNode::start("{ domain: api, limits: [{ name: plan, limit: 1/day, caller_limit: true }] }");
    let mut config = Config::new("plans", [format!("http://{}", node.clients).parse().unwrap()]);
    config.authority.patience = Duration::from_secs(30);
    let layer = RateLimitLayer::new(Client::connect(config).await.unwrap(), "api", |_: &Request<Body>| {
        Some(Attributes::new().with("user", "a").with_limit(CallerLimit::new("plan", "2/day", None)))
    });
    let service = TowerToHyperService::new(Router::<()>::new().route("/", get(async || ())).layer(layer));
    for status in [200, 200, 429] {
        assert_eq!(service.call(Request::new(Body::empty())).await.unwrap().status(), status);
    }
}
