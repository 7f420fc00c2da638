//! What the processes that serve have in common: configuration, files, logs, doors, whether traffic should come, metrics.
//!
//! Invariant: it is the same for a node and for a sidecar; what differs is in them. Nothing is decided here.

pub mod config;
pub mod decisions;
pub mod descriptors;
pub mod doors;
mod events;
mod fallback;
pub mod files;
mod fullness;
mod gate;
pub mod logging;
pub mod metrics;
pub mod security;
mod supervisor;
mod top_keys;
pub mod traces;
mod traffic;

pub use events::{EVENTS_KEPT, EventLog, Happened};
pub use fallback::{FALLBACK_OVER_AFTER, FallbackWatch};
pub use fullness::Fullness;
pub use gate::Gate;
pub use security::Security;
pub use supervisor::Supervisor;
pub use top_keys::top_keys;
pub use traffic::{RULES_KEPT, TrafficLog, busiest_first};
