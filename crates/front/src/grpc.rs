//! The gRPC services of `leasehold.v1`, with health and reflection, over a [`Decider`] and an [`Admin`].
//!
//! | what happened | answer | with `leasehold-status-errors: true` |
//! |---|---|---|
//! | allowed | OK, `VERDICT_ALLOWED` | the same |
//! | over the limit | OK, `VERDICT_OVER_LIMIT` | `RESOURCE_EXHAUSTED`, `RetryInfo` unless it can never be admitted |
//! | owner unavailable, `on_unavailable: allow` | OK, `VERDICT_ALLOWED`, `degraded` | the same |
//! | owner unavailable, `on_unavailable: deny` | OK, `VERDICT_UNAVAILABLE`, `degraded` | `UNAVAILABLE`, `RetryInfo` |
//! | a field is wrong | `INVALID_ARGUMENT`, `BadRequest` names the field | the same |
//! | the request id belongs to another request | `ALREADY_EXISTS` | the same |
//! | overload | `UNAVAILABLE`, `RetryInfo` | the same |
//! | resets are disabled | `PERMISSION_DENIED` names the setting | the same |
//! | a forbidden domain | `PERMISSION_DENIED` names the allowed ones | the same |
//!
//! Overload is `UNAVAILABLE` so that it is not mistaken for a rate limit. `grpc-timeout` sets the check's deadline, and is
//! ignored if malformed.

mod admin;
mod health;
mod limiter;
mod metadata;
mod reflection;
pub(crate) mod unary;

use std::convert::Infallible;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use http::{Request, Response};
use leasehold_wire::lease::REQUEST_BYTES_MAX;
use leasehold_wire::proto::envoy::service::ratelimit::v3::rate_limit_service_server;
use leasehold_wire::proto::leasehold::v1;
use leasehold_wire::proto::leasehold::v1::lease_service_server::{LeaseService, LeaseServiceServer};
use leasehold_wire::status;
use tonic::server::NamedService;
use tonic::{Code, Status};

pub use admin::{AdminService, admin_server};
pub use health::{HealthService, health_server};
pub use limiter::{LimiterService, limiter_server};
pub use metadata::budget;

use crate::rls::RlsService;
use crate::{Admin, CheckError, Decider};

/// The services that health and reflection list on the client listener.
pub(crate) const CLIENT_SERVICES: [&str; 3] = [
    v1::limiter_server::SERVICE_NAME,
    v1::quotas_server::SERVICE_NAME,
    rate_limit_service_server::SERVICE_NAME,
];
/// [`CLIENT_SERVICES`] plus the lease service.
pub(crate) const LEASING_SERVICES: [&str; 4] = [
    v1::limiter_server::SERVICE_NAME,
    v1::quotas_server::SERVICE_NAME,
    rate_limit_service_server::SERVICE_NAME,
    LEASE_SERVICE,
];
/// Its streams live as long as a sidecar, and have their own limits.
pub(crate) const LEASE_SERVICE: &str = v1::lease_service_server::SERVICE_NAME;
/// The services that health and reflection list on the admin listener.
const ADMIN_SERVICES: [&str; 2] = [v1::admin_server::SERVICE_NAME, v1::overrides_server::SERVICE_NAME];

/// The gRPC routes of the client listener.
pub fn client_routes<D: Decider>(decider: &Arc<D>, allows_reset: bool) -> Router {
    routes(decider, allows_reset, &CLIENT_SERVICES)
}

/// [`client_routes`] plus the lease service.
pub fn leasing_routes<D: Decider, L: LeaseService>(
    decider: &Arc<D>,
    allows_reset: bool,
    leases: L,
) -> Router {
    add_leases(routes(decider, allows_reset, &LEASING_SERVICES), leases)
}

pub(crate) fn add_leases(router: Router, leases: impl LeaseService) -> Router {
    add(router, LeaseServiceServer::new(leases).max_decoding_message_size(REQUEST_BYTES_MAX))
}

/// `services` are the ones that health and reflection name.
pub(crate) fn routes<D: Decider>(
    decider: &Arc<D>,
    allows_reset: bool,
    services: &'static [&'static str],
) -> Router {
    let router = add(Router::new(), limiter_server(Arc::clone(decider), allows_reset));
    let router = add(router, limiter::quotas::quotas_server(Arc::clone(decider), allows_reset));
    let router = router.merge(RlsService::new(Arc::clone(decider), allows_reset).into_routes());
    let router = add(router, health_server(Arc::clone(decider), services));
    router.merge(reflection::routes(decider, services))
}

/// The gRPC routes of the admin listener.
pub fn admin_routes<A: Decider + Admin>(admin: &Arc<A>) -> Router {
    let router = add(Router::new(), admin_server(Arc::clone(admin)));
    let router = add(router, admin::overrides::overrides_server(Arc::clone(admin)));
    let router = add(router, health_server(Arc::clone(admin), &ADMIN_SERVICES));
    router.merge(reflection::routes(admin, &ADMIN_SERVICES))
}

/// Whether a path is a gRPC service's: `/package.Service/Method`. No other route has a dot before its second slash.
pub(crate) fn is_service(path: &str) -> bool {
    let mut parts = path.splitn(3, '/').skip(1);
    parts.next().is_some_and(|service| service.contains('.')) && parts.next().is_some()
}

fn add<S>(router: Router, service: S) -> Router
where
    S: NamedService
        + tower::Service<Request<Body>, Response = Response<tonic::body::Body>, Error = Infallible>
        + Clone
        + Send
        + Sync
        + 'static,
    S::Future: Send + 'static,
{
    router.route_service(&format!("/{}/{{*method}}", S::NAME), service)
}

/// The status of a check that was not decided; see the table of this module.
#[must_use]
pub fn check_status(error: &CheckError) -> Status {
    match error {
        CheckError::Invalid { field, message } => status::invalid(field, message),
        CheckError::Forbidden(_) => Status::permission_denied(error.to_string()),
        CheckError::RequestIdReused => Status::already_exists(error.to_string()),
        CheckError::Overloaded { retry_after, .. } => {
            status::with_retry(Code::Unavailable, &error.to_string(), *retry_after)
        }
    }
}

/// The former name of [`leasing_routes`].
#[deprecated(note = "use `leasing_routes`")]
pub fn lending_routes<D: Decider, L: LeaseService>(
    decider: &Arc<D>,
    allows_reset: bool,
    leases: L,
) -> Router {
    leasing_routes(decider, allows_reset, leases)
}
