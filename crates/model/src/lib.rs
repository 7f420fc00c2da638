//! Basic types shared by all crates: timestamps, durations, keys and ids.
//!
//! Invariant: nothing here panics or wraps. Arithmetic saturates, and units are part of the types.

pub mod future;
pub mod hash;
mod id;
pub mod planted;
mod refill;
mod renamed;
mod time;
mod trace;

pub use id::{Epoch, Key, NodeId, RequestId, RulesVersion, ShardId, TenantId};
pub use refill::RefillRate;
pub use time::{BootTime, MonotonicTime, Nanos, Stamp, WallTime};
pub use trace::TraceContext;

pub use renamed::*;
