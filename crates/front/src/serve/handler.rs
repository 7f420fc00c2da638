//! The request handlers of the client and admin listeners, with a fast path that bypasses the router for single checks.

use std::convert::Infallible;
use std::sync::Arc;

use axum::Router;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http::{Method, Request, Response};
use http_body_util::Either;
use leasehold_model::future::box_in_place;
use leasehold_wire::proto::leasehold::v1::lease_service_server::LeaseService;
use tower::ServiceExt;

use super::body::RequestBody;
use crate::erased::{AnyAdmin, AnyDecider};
use crate::grpc::LimiterService;
use crate::http::{HttpConfig, JsonApi};
use crate::rls::RlsService;
use crate::{Admin, Decider, grpc, http as json};

/// Body of a response: a gRPC service's own, or a route's.
pub type ResponseBody = Either<tonic::body::Body, axum::body::Body>;

/// Handles a listener's requests. It cannot fail: errors are responses.
pub trait Handler: Send + Sync + 'static {
    /// Answers one request.
    fn answer(&self, request: Request<RequestBody>) -> impl Future<Output = Response<ResponseBody>> + Send;
}

/// A [`Handler`] as a trait object, so that the HTTP server is compiled once for all of them.
pub(crate) trait DynHandler: Send + Sync {
    fn answer_boxed(&self, request: Request<RequestBody>) -> BoxFuture<'_, Response<ResponseBody>>;
}

impl<D: Handler> DynHandler for D {
    fn answer_boxed(&self, request: Request<RequestBody>) -> BoxFuture<'_, Response<ResponseBody>> {
        box_in_place(|| self.answer(request))
    }
}

impl Handler for Router {
    /// Boxed, so that the future of a check does not carry its size.
    #[inline(never)]
    fn answer(&self, request: Request<RequestBody>) -> impl Future<Output = Response<ResponseBody>> + Send {
        let routed = async { into_ok(self.clone().oneshot(request).await).map(Either::Right) };
        routed.boxed()
    }
}

/// The client listener's handler: [`client_router`], with a fast path for single checks.
pub struct ClientHandler<D> {
    rls: RlsService<D>,
    limiter: LimiterService<D>,
    json: JsonApi<D>,
    router: Router,
}

impl<D: Decider> ClientHandler<D> {
    /// A handler without the lease service.
    pub fn new(decider: Arc<D>, http: HttpConfig) -> Self {
        let router = client_router(Arc::clone(&decider), http.clone());
        Self::with_router(decider, http, router)
    }

    /// A handler that also leases tokens to sidecars.
    pub fn with_leases<L: LeaseService>(decider: Arc<D>, http: HttpConfig, leases: L) -> Self {
        let routes =
            client_routes(AnyDecider::new(Arc::clone(&decider)), http.clone(), &grpc::LEASING_SERVICES);
        let router = grpc::add_leases(routes, leases);
        Self::with_router(decider, http, router)
    }

    /// The former name of [`Self::with_leases`].
    #[deprecated(note = "renamed to `with_leases`")]
    pub fn lending<L: LeaseService>(decider: Arc<D>, http: HttpConfig, leases: L) -> Self {
        Self::with_leases(decider, http, leases)
    }

    /// `http.reset`, whether callers may reset counters, applies to the gRPC services too.
    fn with_router(decider: Arc<D>, http: HttpConfig, router: Router) -> Self {
        Self {
            rls: RlsService::new(Arc::clone(&decider), http.reset),
            limiter: LimiterService::new(Arc::clone(&decider), http.reset),
            json: JsonApi::new(decider, http),
            router,
        }
    }
}

impl<D: Decider> Handler for ClientHandler<D> {
    async fn answer(&self, request: Request<RequestBody>) -> Response<ResponseBody> {
        let (parts, body) = request.into_parts();
        let path = parts.uri.path();
        if path == RlsService::<D>::PATH {
            self.rls.serve(parts, body).await.map(Either::Left)
        } else if path == LimiterService::<D>::CHECK_PATH {
            self.limiter.serve_check(parts, body).await.map(Either::Left)
        } else if path == JsonApi::<D>::CHECK_PATH && parts.method == Method::POST {
            self.json.check(&parts, body).await.map(Either::Right)
        } else {
            self.router.answer(Request::from_parts(parts, body)).await
        }
    }
}

/// Every route of the client listener: HTTP and JSON, `leasehold.v1.Limiter`, Envoy's rate limit service, health, reflection.
pub fn client_router<D: Decider>(decider: Arc<D>, http: HttpConfig) -> Router {
    client_routes(AnyDecider::new(decider), http, &grpc::CLIENT_SERVICES)
}

fn client_routes(decider: Arc<AnyDecider>, http: HttpConfig, services: &'static [&'static str]) -> Router {
    grpc::routes(&decider, http.reset, services).merge(json::client_routes(decider, http))
}

/// Every route of the admin listener: HTTP and JSON, metrics, `leasehold.v1.Admin`, health, reflection. Cross-site browser
/// requests are refused.
pub fn admin_router<A: Decider + Admin>(admin: Arc<A>) -> Router {
    admin_routes(AnyAdmin::new(admin))
}

fn admin_routes(admin: Arc<AnyAdmin>) -> Router {
    let routes = grpc::admin_routes(&admin).merge(json::admin_routes(admin));
    routes.layer(axum::middleware::from_fn(json::refuse_cross_site))
}

fn into_ok<T>(answered: Result<T, Infallible>) -> T {
    match answered {
        Ok(response) => response,
        Err(never) => match never {},
    }
}
