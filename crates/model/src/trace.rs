//! The trace context that requests carry.

use std::num::{NonZeroU64, NonZeroU128};

/// The W3C trace and span ids of a sampled parent span.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TraceContext {
    /// The trace.
    pub trace: NonZeroU128,
    /// The span in it.
    pub span: NonZeroU64,
}

impl TraceContext {
    /// Returns `None` if either id is 0, which is invalid.
    #[must_use]
    pub fn new(trace: u128, span: u64) -> Option<Self> {
        Some(Self { trace: NonZeroU128::new(trace)?, span: NonZeroU64::new(span)? })
    }
}
