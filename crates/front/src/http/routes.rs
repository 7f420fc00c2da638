//! The HTTP client API: its router, and the handlers for check, peek, reset and the probes.

use std::future::{self, Future, Ready};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::from_fn;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, any, get, on};
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{Extensions, HeaderMap, HeaderValue, Method, StatusCode, Uri};
use leasehold_decide::CheckOptions;
use leasehold_limit::check::Answer;
use leasehold_wire::lease::NOT_READY_HEADER;
use serde::Serialize;
use tracing::Instrument;

use super::answer::{self, DecisionBody};
use super::authorize::{authorize, authorize_subpath};
use super::config::{HttpConfig, RESET_DISABLED_MESSAGE};
use super::json::sanitize_for_error;
use super::object::{Object, write_value};
use super::problem::Problem;
use super::request::{self, Body, Check, Mode, Reset};
use super::{body, quotas, ratelimit, refuse_cross_site, usage};
use crate::access::caller::may_use_domain;
use crate::request::batch::Batch;
use crate::request::timeout::reset_within;
use crate::{CheckError, Decider, Readiness, ResetTarget, bounds, is_unknown_domain};

/// The state shared by all handlers.
pub(crate) struct JsonApi<D> {
    pub(super) decider: Arc<D>,
    pub(super) config: HttpConfig,
}

impl<D: Decider> JsonApi<D> {
    pub(crate) const CHECK_PATH: &str = "/v1/check";

    pub(crate) const fn new(decider: Arc<D>, config: HttpConfig) -> Self {
        Self { decider, config }
    }

    /// Answers a `POST` to [`Self::CHECK_PATH`].
    pub(crate) async fn check(&self, parts: &Parts, body: impl body::Body) -> Response {
        with_correlation_id(&parts.headers, pin!(decide(self, Mode::Check, parts, body))).await
    }

    /// Tells a caller that got a failure mode's answer whether another server may do better.
    pub(super) fn with_readiness(&self, answer: &Answer, mut response: Response) -> Response {
        if answer.degraded && (self.decider.is_disconnected() || self.decider.readiness() != Readiness::Ready)
        {
            response.headers_mut().insert(NOT_READY_HEADER, HeaderValue::from_static("true"));
        }
        response
    }
}

pub(super) type ApiState<D> = State<Arc<JsonApi<D>>>;

/// Routes for callers and proxies. See [the module](crate::http) for statuses and headers.
pub fn client_routes<D: Decider>(decider: Arc<D>, config: HttpConfig) -> Router {
    Router::new()
        .route("/", get(index).fallback(get_only))
        .route("/livez", get(live).fallback(get_only))
        .route("/readyz", get(ready::<D>).fallback(get_only))
        .route("/v1/check", on(MethodFilter::POST, check::<D>).fallback(post_only))
        .route("/v1/peek", on(MethodFilter::POST, peek::<D>).fallback(post_only))
        .route("/v1/reset", on(MethodFilter::POST, reset::<D>).fallback(post_only))
        .route("/v1/report", on(MethodFilter::POST, usage::report::<D>).fallback(post_only))
        .route("/v1/refund", on(MethodFilter::POST, usage::refund::<D>).fallback(post_only))
        .route("/v1/reserve", on(MethodFilter::POST, quotas::reserve::<D>).fallback(post_only))
        .route("/v1/settle", on(MethodFilter::POST, quotas::settle::<D>).fallback(post_only))
        .route("/v1/renew", on(MethodFilter::POST, quotas::renew::<D>).fallback(post_only))
        .route("/v1/usage", on(MethodFilter::POST, quotas::usage::<D>).fallback(post_only))
        .route("/healthcheck", get(ratelimit::healthcheck::<D>).fallback(get_only))
        // It accepts any content type, so a browser can call it cross-site without a preflight.
        .route("/json", any(ratelimit::should_rate_limit::<D>).layer(from_fn(refuse_cross_site)))
        .route("/v1/authorize", any(authorize::<D>))
        .route("/v1/authorize/", any(authorize_subpath::<D>))
        .route("/v1/authorize/{*rest}", any(authorize_subpath::<D>))
        .fallback(not_found)
        .with_state(Arc::new(JsonApi { decider, config }))
}

/// `POST /v1/check`.
async fn check<D: Decider>(State(api): ApiState<D>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    api.check(&parts, body).await
}

/// `POST /v1/peek`.
async fn peek<D: Decider>(State(api): ApiState<D>, request: Request) -> Response {
    serve_peek(&api, request).await
}

async fn serve_peek<D: Decider>(api: &JsonApi<D>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    with_correlation_id(&parts.headers, decide(api, Mode::Peek, &parts, body)).await
}

/// Serves a peek with default settings, for the admin listener.
pub(super) async fn admin_peek<D: Decider>(decider: Arc<D>, request: Request) -> Response {
    serve_peek(&JsonApi { decider, config: HttpConfig::default() }, request).await
}

/// `POST /v1/reset`.
async fn reset<D: Decider>(State(api): ApiState<D>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    with_correlation_id(&parts.headers, reset_counters(&api, &parts, body)).await
}

/// Runs `work` in a span with the caller's `x-request-id`, if any, and echoes that header.
pub(super) async fn with_correlation_id(
    headers: &HeaderMap,
    work: impl Future<Output = Result<Response, Problem>>,
) -> Response {
    let Some(id) = body::correlation_id(headers) else { return work.await.into_response() };
    let span = tracing::debug_span!("request", id = id.to_str().unwrap_or_default());
    let mut response = work.instrument(span).await.into_response();
    response.headers_mut().insert(body::CORRELATION_ID, id.clone());
    response
}

async fn decide<D: Decider>(
    api: &JsonApi<D>,
    mode: Mode,
    parts: &Parts,
    body: impl body::Body,
) -> Result<Response, Problem> {
    let headers = &parts.headers;
    let budget = body::budget(headers)?;
    let key = body::idempotency_key(headers)?;
    let bytes = body::read_json(headers, body, api.config.batch_bytes_max).await?;
    match request::parse(&bytes, mode)? {
        Body::One(_) if bytes.len() > api.config.check_bytes_max => {
            Err(body::too_large(api.config.check_bytes_max))
        }
        Body::One(mut check) => {
            if let Some(key) = key {
                check.set_request_id(key)?;
            }
            let decided = Decided::of(api, &parts.extensions, &check, check.options(budget)).await?;
            Ok(api.with_readiness(&decided.answer, answer::respond(&decided.body(), &api.config)))
        }
        Body::Batch(_) if key.is_some() => Err(Problem::field(
            "Idempotency-Key",
            "it names one check; send request_id in each item of a batch",
        )),
        // Boxed, so that a single check's future doesn't carry its size.
        Body::Batch(checks) => Ok(Box::pin(batch(api, &parts.extensions, checks, budget)).await),
    }
}

/// Decides a batch, until its response reaches the size limit: `{"results": [...]}`, in order, each
/// with its own `status`.
///
/// Its items share the caller's deadline: each gets what is left when it begins.
async fn batch<D: Decider>(
    api: &JsonApi<D>,
    extensions: &Extensions,
    checks: Vec<Result<Check<'_>, CheckError>>,
    budget: Option<Duration>,
) -> Response {
    let batch = &Batch::start(budget);
    let items = checks.into_iter().map(|check| item(api, extensions, check, batch));
    let batch_full_error =
        || Item::Refused(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, bounds::BATCH_FULL_MESSAGE));
    let results = crate::request::batch::decide(items, Item::count_matched_limits, batch_full_error).await;
    json_object(|map| map.list("results", &results, Item::write))
}

/// Decides one item of a batch. An error becomes that item's result.
async fn item<D: Decider>(
    api: &JsonApi<D>,
    extensions: &Extensions,
    check: Result<Check<'_>, CheckError>,
    batch: &Batch,
) -> Item {
    let decided = async {
        let check = check?;
        Decided::of(api, extensions, &check, batch.item(|budget| check.options(budget))).await
    };
    decided.await.map_or_else(|error| Item::Refused(error.into()), Item::Decided)
}

/// The answer to one check, with the flags that its response body needs.
struct Decided {
    answer: Answer,
    is_peek: bool,
    unknown_domain: bool,
}

impl Decided {
    async fn of<D: Decider>(
        api: &JsonApi<D>,
        extensions: &Extensions,
        check: &Check<'_>,
        options: CheckOptions<'_>,
    ) -> Result<Self, CheckError> {
        let request = check.request(&*api.decider)?;
        may_use_domain(extensions, request.domain)?;
        let answer = api.decider.check_with(&request, options).await?;
        let unknown_domain = is_unknown_domain(&*api.decider, request.domain, &answer);
        Ok(Self { answer, is_peek: check.is_peek(), unknown_domain })
    }

    const fn body(&self) -> DecisionBody<'_> {
        DecisionBody { unknown_domain: self.unknown_domain, ..DecisionBody::new(&self.answer, self.is_peek) }
    }
}

enum Item {
    Decided(Decided),
    Refused(Problem),
}

impl Item {
    fn count_matched_limits(&self) -> usize {
        match self {
            Self::Decided(decided) => decided.answer.matched().count(),
            Self::Refused(_) => 0,
        }
    }

    fn write(json: &mut Vec<u8>, item: &Self) {
        match item {
            Self::Decided(decided) => {
                Object::write(json, |map| DecisionBody { in_batch: true, ..decided.body() }.members(map));
            }
            Self::Refused(problem) => write_value(json, problem),
        }
    }
}

async fn reset_counters<D: Decider>(
    api: &JsonApi<D>,
    parts: &Parts,
    body: axum::body::Body,
) -> Result<Response, Problem> {
    if !api.config.reset {
        return Err(Problem::new(StatusCode::FORBIDDEN, RESET_DISABLED_MESSAGE));
    }
    let bytes = body::read_json(&parts.headers, body, api.config.check_bytes_max).await?;
    let reset = Reset::parse(&bytes)?;
    may_use_domain(&parts.extensions, &reset.domain)?;
    let attributes = reset.attributes();
    let target = ResetTarget { domain: &reset.domain, attributes: &attributes, rule: reset.rule.as_deref() };
    // Released versions accept a reset whatever that header holds.
    let count = reset_within(&*api.decider, target, body::budget(&parts.headers).ok().flatten()).await?;
    Ok(json(&serde_json::json!({ "reset": count })))
}

/// 200 with a JSON body.
pub(super) fn json(body: &impl Serialize) -> Response {
    let mut json = Vec::new();
    write_value(&mut json, body);
    json_response(json)
}

/// 200 with a JSON object of these members.
pub(super) fn json_object(members: impl FnOnce(&mut Object<'_>)) -> Response {
    let mut json = Vec::new();
    Object::write(&mut json, members);
    json_response(json)
}

fn json_response(json: Vec<u8>) -> Response {
    ([(CONTENT_TYPE, HeaderValue::from_static("application/json"))], json).into_response()
}

const INDEX: &str = "\
leasehold: rate limits. This port answers callers and proxies.

POST /v1/check      decide one request, or a batch
POST /v1/peek       what a check would answer, without taking anything
POST /v1/reset      reset counters
POST /v1/report     record usage that has happened
POST /v1/refund     credit usage back
POST /v1/reserve    charge an estimate, and take concurrency slots
POST /v1/settle     replace the estimate by the true cost, and release the slots
POST /v1/renew      keep the slots
POST /v1/usage      what a customer has used
POST /json          ShouldRateLimit as JSON, as in envoyproxy/ratelimit
ANY  /v1/authorize  for nginx auth_request, Traefik ForwardAuth, Caddy forward_auth
GET  /livez, /readyz, /healthcheck

curl -i http://HOST:PORT/v1/check -H 'content-type: application/json' \\
  -d '{\"domain\": \"DOMAIN\", \"attributes\": {\"NAME\": \"VALUE\"}, \"cost\": 1}'
";

fn index() -> Ready<&'static str> {
    future::ready(INDEX)
}

pub(super) fn live() -> Ready<&'static str> {
    future::ready("ok\n")
}

fn ready<D: Decider>(State(api): ApiState<D>) -> Ready<Response> {
    future::ready(readiness(&*api.decider))
}

/// 200 or 503 with the reason in words.
pub(super) fn readiness<D: Decider>(decider: &D) -> Response {
    match decider.readiness() {
        Readiness::Ready => "ready\n".into_response(),
        Readiness::NotReady(reason) => {
            (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}\n")).into_response()
        }
    }
}

pub(super) fn get_only(method: Method) -> Ready<Problem> {
    future::ready(body::not_allowed(&method, "GET, HEAD"))
}

pub(super) fn post_only(method: Method) -> Ready<Problem> {
    future::ready(body::not_allowed(&method, "POST"))
}

pub(super) fn not_found(uri: Uri) -> Ready<Problem> {
    let detail = format!("nothing is served at {}; GET / lists what is", sanitize_for_error(uri.path()));
    future::ready(Problem::new(StatusCode::NOT_FOUND, detail))
}
