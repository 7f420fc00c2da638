//! Rate limits as pure functions: algorithms, rules, keys and decisions.
//!
//! Invariant: every answer is a function of (limit, state, stamp, ask) in exact integers. Nothing here reads a clock,
//! draws a random number, opens a file or knows a network; a state and a limit are plain values that replicate.

pub mod address;
mod algorithm;
pub mod check;
mod commit;
mod decision;
mod key;
mod operation;
mod out;
mod policy;
mod region_copy;
mod region_share;
pub mod rules;
mod share;
mod state;

pub use algorithm::{Movable, Surplus};
pub use commit::{CommitMode, UNCOMMITTED_LOSS_MAX};
pub use decision::{Ask, Decision, RetryAfter};
pub use key::{DomainSecret, KeyBuilder, KeySecret, RuleKeys, region_bits, rule_key};
/// Moved to a crate of its own.
#[doc(hidden)]
pub use leasehold_connections as slots;
pub use operation::Operation;
pub use out::{Due, Out};
pub use policy::{Algorithm, CalendarUnit, Limit, LimitError, Window, Zone};
pub use region_copy::{Consistency, RegionCopy};
pub use region_share::RegionShare;
pub use share::Share;
pub use state::{BucketState, CounterState, LogState, QueueState, State, WindowState};
