//! How long shards remember a request id, as far as this process knows.
//!
//! A node has it from its configuration. Sidecars and clients learn it from their node, and assume the default until then.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold_shard::Bounds;

/// The retry window, in whole seconds. Clones share their value.
#[derive(Clone, Debug)]
pub struct RetryWindow(Arc<AtomicU64>);

impl Default for RetryWindow {
    fn default() -> Self {
        Self(Arc::new(AtomicU64::new(Bounds::default().retry_window.secs_ceil())))
    }
}

impl RetryWindow {
    /// Request ids and replaced rule sets stay in memory for the whole window.
    pub const SECONDS_MAX: u64 = 86_400;

    /// The current value.
    #[must_use]
    pub fn get(&self) -> Duration {
        Duration::from_secs(self.0.load(Ordering::Relaxed))
    }

    /// Sets it, to at least a second and at most [`Self::SECONDS_MAX`].
    pub fn set_seconds(&self, seconds: u64) {
        self.0.store(seconds.clamp(1, Self::SECONDS_MAX), Ordering::Relaxed);
    }
}
