//! Rate limits as pure functions: algorithms, rules, keys and decisions.
//!
//! Invariant: every decision is a function of (limit, state, timestamp, request) in exact integers. Nothing here reads a
//! clock, uses randomness or does I/O. States and limits are plain values that can be replicated. A *unit* is one token,
//! and a *fresh* counter is one without usage.

pub mod address;
mod algorithm;
pub mod check;
mod commit;
mod decision;
mod key;
pub mod late;
mod operation;
mod outstanding;
mod policy;
mod region_copy;
mod region_share;
mod renamed;
pub mod rules;
mod share;
mod state;

pub use algorithm::{ConversionCause, DebtMerge};
// For transfers between regions: credit that a small share has no room for yet, and the usage that may move.
pub use algorithm::{Surplus, TransferableUsage};
// For write-behind: when a rule's charges must commit, and how long the charge for a crash can last.
pub use commit::{CommitMode, UNCOMMITTED_LOSS_MAX};
pub use decision::{Decision, RetryAfter, TokenRequest};
// `region_bits` is the mask that turns a key into that of one region's own counter.
pub use key::{DomainSecret, KeyBuilder, KeySecret, RuleKeys, region_bits, rule_key};
/// The connection limits of listeners, under their released path.
#[doc(hidden)]
pub use leasehold_connections as slots;
pub use operation::Operation;
pub use outstanding::{Outstanding, OutstandingLease};
pub use policy::{Algorithm, CalendarUnit, Limit, LimitError, Window, Zone};
pub use region_copy::{Consistency, RegionCopy};
pub use region_share::RegionShare;
// Any exact fraction of a limit, such as a holder's part of a fallback reserve.
pub use share::Share;
pub use state::{BucketState, CounterState, LogState, QueueState, State, WindowState};

pub use renamed::*;
