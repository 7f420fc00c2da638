//! HTTP and JSON over a [`Decider`](crate::Decider): routes for callers, for proxies and for operators.
//!
//! | case | status | headers | body |
//! |---|---|---|---|
//! | allowed | 200 | `RateLimit`, `RateLimit-Policy` | the decision |
//! | over the limit | 429 | those, `Retry-After`, `Cache-Control: no-store` | problem with the decision |
//! | over, and no wait helps | 429 | those, no `Retry-After` | problem with `"retryable": false` |
//! | owner unavailable, fail open | 200 | `x-leasehold-degraded: true` | the decision |
//! | owner unavailable, fail closed | 503 | that, `Retry-After` | problem with the decision |
//! | either, at a server that is not ready or reaches no node | the same | also `leasehold-not-ready: true` | the same |
//! | unauthenticated or unauthorized | 401, 403 | `WWW-Authenticate` with 401 | problem |
//! | bad request | 400, 404, 405, 408, 413, 415, 422 | | problem; 400 names the field |
//!
//! Nothing here decides or counts. Whoever serves the routes puts the peer's address into each request's
//! extensions as [`ConnectInfo<SocketAddr>`](axum::extract::ConnectInfo); without it `/v1/authorize` knows no client address.
//!
//! A *problem* is an error body of type `application/problem+json`.

mod admin;
mod answer;
mod authorize;
mod body;
mod config;
mod json;
mod object;
mod origin;
mod page;
mod problem;
mod quotas;
mod ratelimit;
mod request;
mod routes;
mod usage;

// Names the caller for the audit log.
pub(crate) use admin::actor;
pub use admin::admin_routes;
pub(crate) use answer::causes_of_denial;
pub(crate) use config::RESET_DISABLED_MESSAGE;
pub use config::{AuthorizeConfig, ForwardedBy, HttpConfig};
pub use leasehold_decide::headers::{RateLimitFields, XRateLimit};
pub(crate) use origin::refuse_cross_site;
pub(crate) use problem::Problem;
pub(crate) use routes::JsonApi;
pub use routes::client_routes;
