//! The Leasehold server, standalone or as a cluster member.
//!
//! - `config`, `boot` and `node`: configuration, startup and shutdown.
//! - `core`, `authority` and `rules`: deciding checks.
//! - `lease_service`: the streams from sidecars.
//! - `admin` and `metrics`: what operators see and change.
//!
//! Invariant: this crate only does I/O and wiring. Limiter logic is in the pure crates. The configuration is validated
//! before a port opens.

mod admin;
mod authority;
mod boot;
pub mod clock;
pub mod config;
mod core;
mod lease_service;
mod metrics;
mod node;
mod renamed;
mod rules;
#[doc(hidden)]
pub mod simulation;
pub mod snapshot;
#[cfg(test)]
mod testing;

pub use boot::StartError;
pub use boot::cluster::gossip_keys_of;
pub use boot::options::{RuleSource, StartOptions};
pub use config::{ClusterConfig, Config, ConfigError, DEFAULT_CONFIG_YAML, DevOptions};
pub use leasehold_control::FeatureLevels;
pub use leasehold_service::{files, logging, security};
pub use node::Node;
pub use rules::{EXAMPLE_RULES_YAML, parse_rule_files, read_rule_tree, rule_files};
