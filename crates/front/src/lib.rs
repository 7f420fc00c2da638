//! The listeners and APIs that nodes and sidecars share. They turn bytes into validated requests for a [`Decider`] or an
//! [`Admin`], and render the results. No rate limit is decided here.
//!
//! | module | subject |
//! |---|---|
//! | `serve` | accepts connections and enforces the listener's limits |
//! | `access` | authentication and authorization |
//! | [`http`], [`grpc`], [`rls`] | the APIs: HTTP and JSON, `leasehold.v1`, and Envoy's rate limit service |
//! | `request` | size limits, timeouts and batches, shared by the APIs |
//! | `admin` | the [`Admin`] trait and its result types |
//! | `erased` | trait objects that keep the routes from being compiled more than once |

mod access;
mod admin;
mod erased;
pub mod grpc;
pub mod http;
mod renamed;
mod request;
pub mod rls;
mod serve;
#[cfg(test)]
mod testing;

pub use access::authenticator::{Authenticator, SharedKeys};
pub use access::caller::Caller;
pub use admin::{Admin, AdminError, DomainStatus, RulesStatus, SnapshotStream, Status};
pub use admin::{cluster, events, leases, overview, request_status, top_keys, traffic};
pub use leasehold_decide::{CheckError, Decider, Readiness, ResetTarget};
pub use request::bounds;
// The listeners for a process that replaces envoyproxy/ratelimit.
pub use rls::emulation;
pub use serve::{
    BodyError, ClientHandler, Connection, Handler, Listener, ListenerOptions, RequestBody, ReservedPort,
    ResponseBody, ServerLimits, SocketError, SocketListener, admin_router, bind_dual_stack, bind_tcp,
    client_router, http2_errors, refused_connections, serve,
};

/// The former name of [`Authenticator`].
#[deprecated(note = "use `Authenticator`")]
pub type Entrance = Authenticator;
/// The former name of [`ClientHandler`].
#[deprecated(note = "use `ClientHandler`")]
pub type ClientDoor<D> = ClientHandler<D>;
/// The former name of [`Handler`].
pub use Handler as Door;
/// The former name of [`ResponseBody`].
#[deprecated(note = "use `ResponseBody`")]
pub type DoorBody = ResponseBody;
/// The former name of [`request_status`].
pub use request_status as recall;

/// Whether nothing matched because no rules are loaded for the domain.
fn is_unknown_domain(decider: &impl Decider, domain: &str, answer: &leasehold_limit::check::Answer) -> bool {
    answer.matched().next().is_none() && !decider.knows_domain(domain)
}
