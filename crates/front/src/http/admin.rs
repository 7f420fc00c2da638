//! The HTTP admin API: rules, status, metrics and cluster operations.
//!
//! A rule file is YAML as on disk. `GET /v1/rules/{domain}` sends its version as `ETag`; a `PUT` with that in `If-Match`
//! changes the rules only if nobody else did meanwhile (412 otherwise), and so does a `DELETE`.

mod cluster;
mod endpoints;
mod events;
mod limits;
mod live;
mod overrides;
mod panels;
mod requests;
mod stream;
mod usage;

use std::future::{self, Ready};
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::rejection::PathRejection;
use axum::extract::{ConnectInfo, Path, Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, get, on};
use bytes::Bytes;
use http::header::{CONTENT_TYPE, ETAG, IF_MATCH};
use http::{Extensions, HeaderMap, HeaderValue, Method, StatusCode};
use leasehold_model::RulesVersion;
use leasehold_task::run_blocking;
use serde_json::json;

use super::problem::{Problem, RuleErrors};
use super::routes::{admin_peek, get_only, json, live, not_found, post_only, readiness, with_correlation_id};
use super::{body, page};
use crate::access::caller::Caller;
use crate::{Admin, Decider, Readiness, bounds};

const OPENMETRICS: HeaderValue =
    HeaderValue::from_static("application/openmetrics-text; version=1.0.0; charset=utf-8");
const YAML: HeaderValue = HeaderValue::from_static("application/yaml");

/// The admin routes. They can change every limit, so serve them on a listener that clients cannot reach.
pub fn admin_routes<D: Decider + Admin>(admin: Arc<D>) -> Router {
    let streams = stream::StreamPermits::default();
    Router::new()
        .route("/", get(index).fallback(get_only))
        .route("/livez", get(live).fallback(get_only))
        .route("/readyz", get(ready::<D>).fallback(get_only))
        .route("/metrics", get(metrics::<D>).fallback(get_only))
        .route("/v1/admin", get(endpoints::list).fallback(get_only))
        .route("/v1/status", get(status::<D>).fallback(get_only))
        .route("/v1/peek", on(MethodFilter::POST, peek::<D>).fallback(post_only))
        .route("/v1/rules", get(rules::<D>).fallback(get_only))
        .route("/v1/rules:validate", on(MethodFilter::POST, validate::<D>).fallback(post_only))
        .route(
            "/v1/rules/{domain}",
            get(rules_of::<D>).put(put_rules::<D>).delete(remove_rules::<D>).fallback(no_such_method),
        )
        .merge(usage::routes())
        .merge(overrides::routes())
        .merge(requests::routes())
        .merge(cluster::routes())
        .merge(events::routes(&streams))
        // The status page's data, as a stream of updates and one panel at a time.
        .merge(live::routes(&streams))
        .merge(panels::routes())
        .merge(page::routes())
        .fallback(not_found)
        .with_state(admin)
}

/// `GET /`.
fn index(headers: HeaderMap) -> Ready<Response> {
    future::ready(page::index(&headers, endpoints::text))
}

/// `POST /v1/peek`, as on the client listener. The status page uses it to try a request.
async fn peek<D: Decider>(State(admin): State<Arc<D>>, request: Request) -> Response {
    admin_peek(admin, request).await
}

fn ready<D: Decider>(State(admin): State<Arc<D>>) -> Ready<Response> {
    future::ready(readiness(&*admin))
}

async fn metrics<D: Admin>(State(admin): State<Arc<D>>) -> Response {
    ([(CONTENT_TYPE, OPENMETRICS)], run_blocking(&admin, D::metrics).await).into_response()
}

async fn status<D: Admin>(State(admin): State<Arc<D>>) -> Response {
    let status = admin.status().await;
    let (ready, reason) = match status.readiness {
        Readiness::Ready => (true, None),
        Readiness::NotReady(reason) => (false, Some(reason)),
    };
    json(&json!({
        "version": status.version,
        "ready": ready,
        "reason": reason,
        "degraded": status.degraded,
        "uptime_ms": status.uptime.millis_ceil(),
        "keys": status.keys,
        "allowed": status.allowed,
        "over_limit": status.over_limit,
        "unavailable": status.unavailable,
        "state_hash": status.state_hash.map(|hash| format!("{hash:032x}")),
    }))
}

fn rules<D: Admin>(State(admin): State<Arc<D>>) -> Ready<Response> {
    let status = admin.rules_status();
    let domains = status
        .domains
        .iter()
        .map(|domain| json!({ "name": domain.name, "rules": domain.rules, "overrides": domain.overrides }));
    future::ready(json(&json!({
        "version": status.version.0,
        "source": status.source,
        "domains": domains.collect::<Vec<_>>(),
        "errors": RuleErrors(&status.errors),
        "reloads_accepted": status.reloads_accepted,
        "reloads_refused": status.reloads_refused,
    })))
}

fn rules_of<D: Admin>(
    State(admin): State<Arc<D>>,
    domain: Result<Path<String>, PathRejection>,
) -> Ready<Result<Response, Problem>> {
    future::ready(domain_of(domain).and_then(|domain| match admin.rules_get(&domain) {
        Some((text, version)) => Ok(([(CONTENT_TYPE, YAML), (ETAG, etag(version))], text).into_response()),
        None => Err(unknown_domain(&*admin, &domain)),
    }))
}

fn unknown_domain<D: Admin>(admin: &D, domain: &str) -> Problem {
    let names: Vec<_> = admin.rules_status().domains.into_iter().map(|domain| domain.name).collect();
    let detail = format!("there is no domain {domain:?}; there are: {}", names.join(", "));
    Problem::new(StatusCode::NOT_FOUND, detail)
}

fn domain_of(domain: Result<Path<String>, PathRejection>) -> Result<String, Problem> {
    let Path(domain) = domain.map_err(|_| Problem::field("domain", "it can't be read from the path"))?;
    bounds::native_or_ratelimit_domain(&domain)?;
    Ok(domain)
}

async fn put_rules<D: Admin>(
    State(admin): State<Arc<D>>,
    domain: Result<Path<String>, PathRejection>,
    request: Request,
) -> Response {
    let (parts, body) = request.into_parts();
    let work = async {
        let domain = domain_of(domain)?;
        let expected = expected_version(&parts.headers)?;
        let body = body::read(&parts.headers, body, bounds::RULES_BYTES_MAX).await?;
        let text = text(&body)?;
        let declared = declared_domain(&admin, text).await?;
        if declared != domain {
            let fix = format!("the file is for domain {declared:?}; send it to /v1/rules/{declared}");
            return Err(Problem::field("domain", &fix));
        }
        let version = admin.rules_put(text, expected, &actor(&parts.extensions)).await?;
        let mut response = json(&json!({ "domain": domain, "version": version.0 }));
        response.headers_mut().insert(ETAG, etag(version));
        Ok(response)
    };
    with_correlation_id(&parts.headers, work).await
}

async fn remove_rules<D: Admin>(
    State(admin): State<Arc<D>>,
    domain: Result<Path<String>, PathRejection>,
    request: Request,
) -> Response {
    let (parts, _) = request.into_parts();
    let work = async {
        let domain = domain_of(domain)?;
        let expected = expected_version(&parts.headers)?;
        let version = admin.rules_remove(&domain, expected, &actor(&parts.extensions)).await?;
        let mut response = json(&json!({ "domain": domain, "removed": true, "version": version.0 }));
        response.headers_mut().insert(ETAG, etag(version));
        Ok(response)
    };
    with_correlation_id(&parts.headers, work).await
}

async fn validate<D: Admin>(State(admin): State<Arc<D>>, request: Request) -> Result<Response, Problem> {
    let (parts, body) = request.into_parts();
    let body = body::read(&parts.headers, body, bounds::RULES_BYTES_MAX).await?;
    let domain = declared_domain(&admin, text(&body)?).await?;
    Ok(json(&json!({ "domain": domain, "valid": true })))
}

async fn declared_domain<D: Admin>(admin: &Arc<D>, text: &str) -> Result<String, Problem> {
    let text = text.to_owned();
    run_blocking(admin, move |admin| admin.rules_validate(&text)).await.map_err(Problem::rules)
}

/// The caller's name for the audit log: its identity, if authenticated, and its address.
pub(crate) fn actor(extensions: &Extensions) -> String {
    let actor = extensions.get::<Caller>().map_or_else(|| "operator".to_owned(), Caller::display_name);
    match extensions.get::<ConnectInfo<SocketAddr>>() {
        Some(ConnectInfo(peer)) => format!("{actor} at {}", peer.ip()),
        None => actor,
    }
}

fn text(body: &Bytes) -> Result<&str, Problem> {
    std::str::from_utf8(body)
        .map_err(|_| Problem::field("body", "it is not UTF-8; send the YAML text as it is"))
}

fn etag(version: RulesVersion) -> HeaderValue {
    HeaderValue::try_from(format!("\"{version}\"")).expect("a number in quotes is a valid header")
}

/// The version that `If-Match` expects; `*` expects none in particular.
fn expected_version(headers: &HeaderMap) -> Result<Option<RulesVersion>, Problem> {
    let Some(value) = headers.get(IF_MATCH) else { return Ok(None) };
    let text = value.to_str().unwrap_or_default().trim();
    if text == "*" {
        return Ok(None);
    }
    let number = text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(text);
    match number.parse() {
        Ok(version) => Ok(Some(RulesVersion(version))),
        Err(_) => {
            Err(Problem::field("If-Match", "it is not a version; send the ETag of GET /v1/rules/DOMAIN"))
        }
    }
}

fn no_such_method(method: Method) -> Ready<Problem> {
    future::ready(body::not_allowed(&method, "GET, HEAD, PUT, DELETE"))
}
