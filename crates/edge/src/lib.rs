//! The sidecar (`leasehold edge`), which runs next to an application and answers checks from leased tokens.
//!
//! Invariant: it has the same client APIs and decision engine as a node, but owns no counters. It leases tokens from their
//! owners, and returns them at shutdown.

mod admin;
pub mod config;
mod core;
mod edge;
mod events;
mod metrics;
mod own_rules;
mod renamed;
mod startup_rules;

pub use config::{Config, DEFAULT_CONFIG_YAML};
pub use edge::{Edge, StartError, StartOptions};
// For a sidecar that enforces locally loaded rules in place of the cluster's.
pub use own_rules::OwnRules;
