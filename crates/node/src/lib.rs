//! The server, alone or one of a cluster: boot, clock, rules in force, who may change counters, metrics.
//!
//! Invariant: this is the shell. Everything that can be decided wrongly is a function in a pure crate; here a clock is
//! read, files are watched, ports are bound and one lock is held. A configuration is checked before a port opens.

mod admin;
mod authority;
mod boot;
pub mod clock;
pub mod config;
mod core;
mod figures;
#[cfg(test)]
mod kept;
mod key_bound;
mod lease_service;
mod membership;
mod metrics;
mod node;
mod observe;
mod operate;
mod options;
mod rules;
pub mod snapshot;
#[cfg(test)]
mod testing;
mod usage;

pub use boot::StartError;
pub use boot::cluster::gossip_keys_of;
pub use config::{ClusterConfig, Config, ConfigError, DEFAULT_CONFIG_YAML, DevOptions};
pub use leasehold_control::FeatureLevels;
pub use leasehold_service::{files, logging, security};
pub use node::Node;
pub use options::{RuleSource, StartOptions};
pub use rules::{EXAMPLE_RULES_YAML, parse_rule_files, read_rule_tree, rule_files};
