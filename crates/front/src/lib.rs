//! Front doors over a [`Decider`]: HTTP and JSON, gRPC, Envoy RLS, and the listener that bounds what comes in.
//!
//! A node and a sidecar offer the same doors, so the doors know neither: they turn bytes into checked requests and
//! answers into bytes. No decision is taken here.

mod access;
mod admin;
mod batch;
pub mod bounds;
mod caller;
mod chunks;
pub mod cluster;
pub mod emulation;
mod erased;
pub mod events;
pub mod grpc;
pub mod http;
pub mod leases;
pub mod overview;
pub mod recall;
pub mod rls;
mod serve;
#[cfg(test)]
mod testing;
mod timeout;
pub mod top_keys;
pub mod traffic;

pub use admin::{Admin, AdminError, DomainStatus, RulesStatus, SnapshotStream, Status};
pub use caller::Caller;
pub use leasehold_decide::{CheckError, Decider, Readiness, ResetTarget};
pub use serve::{
    BodyError, ClientDoor, Connection, Door, DoorBody, Entrance, Listener, ListenerOptions, RequestBody,
    ServerLimits, SharedKeys, SocketError, SocketListener, admin_router, client_router, http2_errors, serve,
};

/// Whether nothing matched because no rules are loaded for the domain.
fn is_unknown_domain(decider: &impl Decider, domain: &str, answer: &leasehold_limit::check::Answer) -> bool {
    answer.matched().next().is_none() && !decider.knows_domain(domain)
}
