//! Tracing spans and latency histograms for library crates.
//!
//! Invariant: recording costs only atomic operations, and this crate depends on no exporter.

mod durations;
pub mod trace;

pub use durations::{Durations, DurationsSnapshot};
#[doc(hidden)]
pub use tracing as __tracing;

/// The former name of [`DurationsSnapshot`].
pub type TimesTaken = DurationsSnapshot;
