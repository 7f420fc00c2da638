//! The words every other crate speaks: stamps, durations, keys and ids. Arithmetic only; stays tiny.
//!
//! Invariant: nothing here panics or wraps. Sums saturate, differences floor at zero, and a unit is part of a type.

mod id;
pub mod planted;
mod refill;
mod time;
mod trace;

pub use id::{Epoch, Key, NodeId, RequestId, RulesVersion, ShardId, TenantId};
pub use refill::RefillRate;
pub use time::{BootTime, Nanos, Stamp, TimeLine, WallTime};
pub use trace::TraceContext;
