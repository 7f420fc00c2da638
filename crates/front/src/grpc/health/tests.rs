//! Health follows readiness, for one call and for a watcher.

use tokio_stream::StreamExt;
use tonic::Code;

use super::*;
use crate::testing::FakeProcess;

fn service() -> HealthService<FakeProcess> {
    HealthService { decider: Arc::new(FakeProcess::allowing()), services: &super::super::CLIENT_SERVICES }
}

fn request(service: &str) -> Request<HealthCheckRequest> {
    Request::new(HealthCheckRequest { service: service.to_owned() })
}

async fn status(health: &HealthService<FakeProcess>, service: &str) -> Result<ServingStatus, Code> {
    let got = health.check(request(service)).await;
    got.map(|response| response.get_ref().status()).map_err(|status| status.code())
}

#[tokio::test]
async fn health_follows_readiness_for_each_service_offered() {
    let health = service();
    for name in ["", "ratelimit", "leasehold.v1.Limiter", "envoy.service.ratelimit.v3.RateLimitService"] {
        assert_eq!(status(&health, name).await, Ok(ServingStatus::Serving));
    }
    assert_eq!(status(&health, "leasehold.v1.Admin").await, Err(Code::NotFound));
    *health.decider.readiness.lock() = Readiness::NotReady("draining".into());
    assert_eq!(status(&health, "").await, Ok(ServingStatus::NotServing));
}

#[tokio::test]
async fn a_watch_reports_each_change_once_and_ends_at_a_drain() {
    let health = service();
    *health.decider.readiness.lock() = Readiness::NotReady("starting".into());
    let mut watch = health.watch(request("")).await.unwrap().into_inner();
    let mut statuses = Vec::new();
    for next in [Readiness::Ready, Readiness::NotReady("draining".into())] {
        statuses.push(watch.next().await.unwrap().unwrap().status());
        *health.decider.readiness.lock() = next;
    }
    statuses.push(watch.next().await.unwrap().unwrap().status());
    assert_eq!(statuses, [ServingStatus::NotServing, ServingStatus::Serving, ServingStatus::NotServing]);
    assert!(watch.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_drain_ends_a_watch_that_never_saw_the_process_ready() {
    for first in ["starting", "draining"] {
        let health = service();
        *health.decider.readiness.lock() = Readiness::NotReady(first.into());
        let mut watch = health.watch(request("")).await.unwrap().into_inner();
        assert_eq!(watch.next().await.unwrap().unwrap().status(), ServingStatus::NotServing);
        *health.decider.readiness.lock() = Readiness::NotReady("draining".into());
        assert!(tokio::time::timeout(WATCH_PERIOD * 4, watch.next()).await.unwrap().is_none());
    }
}
