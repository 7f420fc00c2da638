//! The listeners of envoyproxy/ratelimit, for a process that replaces it.
//!
//! Invariant: they authenticate nobody, so they serve only checks, health and metrics, as that program does: no reset, no lease, no admin call.

mod metrics;

use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::response::IntoResponse;
use http::header::CONTENT_TYPE;
use http::{Extensions, Response, StatusCode, Uri};
use http_body_util::Either;
use leasehold_limit::check::{Answer, RETRY_UNDECIDED, Request, RuleAnswer};
use leasehold_task::run_blocking;
use leasehold_wire::proto::envoy::service::ratelimit::v3::{RateLimitRequest, RateLimitResponse};
use leasehold_wire::rls::{Call, QuotaMode, ResponseOptions};
use tokio::time::Instant;

use self::metrics::Metrics;
use crate::http::HttpConfig;
use crate::serve::DynHandler;
use crate::{CheckError, ClientHandler, Decider, Handler, RequestBody, ResponseBody, RulesStatus};

const RLS_PATH: &str = "/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit";
const OTHER_PATHS: [&str; 4] =
    ["/json", "/readyz", "/grpc.health.v1.Health/Check", "/grpc.health.v1.Health/Watch"];

/// A process as the emulated listeners see it.
#[derive(Clone)]
pub struct Backend {
    handler: Arc<dyn Fn() -> Arc<dyn DynHandler> + Send + Sync>,
    rules: Arc<dyn Fn() -> RulesStatus + Send + Sync>,
    /// A page of OpenMetrics text.
    own_metrics: Arc<dyn Fn() -> String + Send + Sync>,
}

/// Answers on the gRPC and HTTP ports.
#[derive(Clone)]
pub struct Emulation {
    handler: Arc<dyn DynHandler>,
    shared: Arc<Shared>,
}

/// Travels to the rate limit service as an extension of each request.
#[derive(Debug)]
struct Shared {
    backend: Backend,
    options: ResponseOptions,
    near_limit_ratio: f32,
    /// Counted only once there is a page that shows them.
    metrics: OnceLock<Metrics>,
}

impl Shared {
    fn start_metrics(&self) -> &Metrics {
        self.metrics.get_or_init(|| Metrics::new(self.near_limit_ratio))
    }

    fn lacks_required_rules(&self) -> bool {
        self.options.healthy_only_with_rules && (self.backend.rules)().domains.is_empty()
    }
}

impl Backend {
    /// Wraps a decider and a function that reports its rules.
    pub fn new<D: Decider>(decider: Arc<D>, rules: impl Fn() -> RulesStatus + Send + Sync + 'static) -> Self {
        let handler = move || -> Arc<dyn DynHandler> {
            Arc::new(ClientHandler::new(
                Arc::clone(&decider),
                HttpConfig { reset: false, ..HttpConfig::default() },
            ))
        };
        Self {
            handler: Arc::new(handler),
            rules: Arc::new(rules),
            own_metrics: Arc::new(metrics::http2_errors),
        }
    }

    /// Adds a page of OpenMetrics text to the Prometheus port, for a process whose admin port cannot be scraped.
    #[must_use]
    pub fn with_metrics(self, page: impl Fn() -> String + Send + Sync + 'static) -> Self {
        Self { own_metrics: Arc::new(page), ..self }
    }

    /// Usage beyond `near_limit_ratio` of a limit counts in the `near_limit` metric.
    #[must_use]
    pub fn emulate(self, options: ResponseOptions, near_limit_ratio: f32) -> Emulation {
        let (handler, metrics) = ((self.handler)(), OnceLock::new());
        let shared = Shared { backend: self, options, near_limit_ratio, metrics };
        Emulation { handler, shared: Arc::new(shared) }
    }
}

impl std::fmt::Debug for Backend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backend").finish_non_exhaustive()
    }
}

impl std::fmt::Debug for Emulation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Emulation").field("shared", &self.shared).finish_non_exhaustive()
    }
}

impl Emulation {
    /// Answers on the Prometheus port, at `path`.
    #[must_use]
    pub fn prometheus(&self, path: String) -> impl Handler + use<> {
        let shared = Arc::clone(&self.shared);
        shared.start_metrics();
        Router::<()>::new().fallback(move |uri: Uri| {
            let shared = (uri.path() == path).then(|| Arc::clone(&shared));
            async move {
                let page = run_blocking(&shared.ok_or(StatusCode::NOT_FOUND)?, |shared| {
                    let Backend { rules, own_metrics, .. } = &shared.backend;
                    shared.start_metrics().render(&rules()) + &metrics::to_prometheus_text(&own_metrics())
                })
                .await;
                Ok::<_, StatusCode>(([(CONTENT_TYPE, "text/plain; version=0.0.4")], page))
            }
        })
    }
}

impl Handler for Emulation {
    async fn answer(&self, mut request: http::Request<RequestBody>) -> Response<ResponseBody> {
        let (is_rls, started) = (request.uri().path() == RLS_PATH, Instant::now());
        let is_json = request.uri().path() == "/json";
        if matches!(request.uri().path(), "/healthcheck" | "/ready") {
            return self.healthcheck().into_response().map(Either::Right);
        }
        if !is_rls && !OTHER_PATHS.contains(&request.uri().path()) {
            return StatusCode::NOT_FOUND.into_response().map(Either::Right);
        }
        request.extensions_mut().insert(Arc::clone(&self.shared));
        let response = self.handler.answer_boxed(request).await;
        if is_rls && let Some(metrics) = self.shared.metrics.get() {
            let error = tonic::Status::from_header_map(response.headers()).map(|status| status.code());
            metrics.record_call(started.elapsed(), error);
        } else if is_json && let Some(metrics) = self.shared.metrics.get() {
            metrics.record_json_status(response.status());
        }
        response
    }
}

impl Emulation {
    /// Gateways use it as the liveness probe, so it does not depend on a quorum: a restart would not bring one back.
    fn healthcheck(&self) -> Result<&'static str, StatusCode> {
        if self.shared.lacks_required_rules() { Err(StatusCode::INTERNAL_SERVER_ERROR) } else { Ok("OK") }
    }
}

/// The settings of the call's listener, if it is an emulated one.
pub(crate) fn options(extensions: &Extensions) -> Option<&ResponseOptions> {
    extensions.get::<Arc<Shared>>().map(|shared| &shared.options)
}

/// Whether the call's listener is an emulated one that is healthy only with rules, and has none.
pub(crate) fn lacks_required_rules(extensions: &Extensions) -> bool {
    extensions.get::<Arc<Shared>>().is_some_and(|shared| shared.lacks_required_rules())
}

fn log_descriptors(message: &RateLimitRequest, answer: &Answer) {
    for (sent, answered) in message.descriptors.iter().zip(&answer.descriptors) {
        let entries = sent.entries.iter().map(|entry| format!("({}={})", entry.key, entry.value));
        let limit = answered.matched.first();
        tracing::debug!(
            domain = message.domain,
            entries = entries.collect::<Vec<_>>().join(","),
            limit = limit.map_or("none matches", |limit| &limit.rule.name),
            remaining = limit.map(RuleAnswer::remaining),
            over_limit = limit.map(RuleAnswer::refused),
            "got descriptor"
        );
    }
}

/// The response to a decided call, with the settings of the listener that it came through.
pub(crate) fn respond(
    call: &Call,
    request: &Request<'_>,
    answer: &Answer,
    extensions: &Extensions,
) -> Result<RateLimitResponse, CheckError> {
    let message = call.message();
    let response = match extensions.get::<Arc<Shared>>() {
        Some(shared) => {
            log_descriptors(message, answer);
            let metrics = shared.metrics.get().filter(|_| call.quota_mode() != Some(QuotaMode::Check));
            metrics.inspect(|metrics| metrics.record_hits(message, request, answer));
            shared.options.response(message, answer)
        }
        None => ResponseOptions::default().response(message, answer),
    };
    response.ok_or_else(|| CheckError::Overloaded {
        reason: answer.unavailable_reason().to_owned(),
        retry_after: RETRY_UNDECIDED,
    })
}
