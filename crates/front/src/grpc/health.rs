//! `grpc.health.v1`: reports `SERVING` while the process is ready, and for envoyproxy/ratelimit's probes also while it awaits rules.
//!
//! A watch polls readiness every [`WATCH_PERIOD`]. Its stream ends when the process stops being ready or drains, so that a drain
//! does not wait for watchers.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use leasehold_wire::proto::envoy::service::ratelimit::v3::rate_limit_service_server;
use tokio::time::{Interval, MissedTickBehavior};
use tokio_stream::Stream;
use tonic::{Extensions, Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use crate::{Decider, Readiness, emulation};

pub(super) const WATCH_PERIOD: Duration = Duration::from_millis(250);
/// Bytes of a health request: the name of a service. Longer: refused by the decoder.
const HEALTH_MESSAGE_BYTES_MAX: usize = 1024;

/// Reports health for the given service names, and for the empty name, which means the whole server.
#[derive(Debug)]
pub struct HealthService<D> {
    decider: Arc<D>,
    services: &'static [&'static str],
}

/// The tonic server for a listener that offers `services`.
#[must_use]
pub fn health_server<D: Decider>(
    decider: Arc<D>,
    services: &'static [&'static str],
) -> HealthServer<HealthService<D>> {
    HealthServer::new(HealthService { decider, services }).max_decoding_message_size(HEALTH_MESSAGE_BYTES_MAX)
}

impl<D: Decider> HealthService<D> {
    fn probe(&self, request: Request<HealthCheckRequest>) -> Result<Probe<D>, Status> {
        let (_, extensions, HealthCheckRequest { service }) = request.into_parts();
        // The name under which envoyproxy/ratelimit reports its health.
        let service = if service == "ratelimit" { rate_limit_service_server::SERVICE_NAME } else { &service };
        if service.is_empty() || self.services.contains(&service) {
            return Ok(Probe {
                decider: Arc::clone(&self.decider),
                extensions,
                names_service: !service.is_empty(),
            });
        }
        Err(Status::not_found("service: no service of that name is offered here"))
    }
}

/// Reads the readiness that one call has asked for.
#[derive(Debug)]
struct Probe<D> {
    decider: Arc<D>,
    extensions: Extensions,
    names_service: bool,
}

impl<D: Decider> Probe<D> {
    fn readiness(&self) -> Readiness {
        let is_emulated = emulation::options(&self.extensions).is_some();
        match self.decider.readiness() {
            Readiness::NotReady(reason) if !is_emulated || reason != Readiness::AWAITING_RULES => {
                Readiness::NotReady(reason)
            }
            // As in envoyproxy/ratelimit, only a named service needs rules.
            Readiness::Ready | Readiness::NotReady(_) => {
                if self.names_service && emulation::lacks_required_rules(&self.extensions) {
                    Readiness::NotReady("there are no rules".to_owned())
                } else {
                    Readiness::Ready
                }
            }
        }
    }
}

#[tonic::async_trait]
impl<D: Decider> Health for HealthService<D> {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        Ok(Response::new(response(serving(&self.probe(request)?.readiness()))))
    }

    type WatchStream = Watch<D>;

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Watch<D>>, Status> {
        let probe = self.probe(request)?;
        let mut interval = tokio::time::interval(WATCH_PERIOD);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Ok(Response::new(Watch { probe, interval, last_sent: None, is_finished: false }))
    }
}

/// A stream of health changes.
#[derive(Debug)]
pub struct Watch<D> {
    probe: Probe<D>,
    interval: Interval,
    last_sent: Option<ServingStatus>,
    is_finished: bool,
}

impl<D: Decider> Stream for Watch<D> {
    type Item = Result<HealthCheckResponse, Status>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        loop {
            if this.is_finished {
                return Poll::Ready(None);
            }
            if this.interval.poll_tick(cx).is_pending() {
                return Poll::Pending;
            }
            let readiness = this.probe.readiness();
            let now = serving(&readiness);
            let last_sent = this.last_sent.replace(now);
            this.is_finished = readiness.is_draining();
            if last_sent != Some(now) {
                this.is_finished |= last_sent == Some(ServingStatus::Serving);
                return Poll::Ready(Some(Ok(response(now))));
            }
        }
    }
}

const fn serving(readiness: &Readiness) -> ServingStatus {
    match readiness {
        Readiness::Ready => ServingStatus::Serving,
        Readiness::NotReady(_) => ServingStatus::NotServing,
    }
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

#[cfg(test)]
mod tests;
