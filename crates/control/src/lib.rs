//! The control group's state machine: members, rules and the shard map.
//!
//! Invariants: `apply` is pure, deterministic and total, and the rules' version and the map's epoch only increase. The
//! proposer validates rules and plans maps; this crate only checks a command against the current state. It does not parse
//! rules or plan moves.

mod command;
mod levels;
mod machine;
mod record;
pub mod refill;
mod renamed;
mod snapshot;

pub use command::{Command, Refusal, Reply, RulesChange};
pub use levels::FeatureLevels;
pub use machine::Control;
pub use record::{AuditEntry, Cluster, ClusterId, NodeRecord, RulesText};
pub use snapshot::{RestoreError, Snapshot};
