//! Request handling that all APIs share: size limits, timeouts, body buffering, batches and slow work.

pub(crate) mod batch;
pub(crate) mod blocking;
pub mod bounds;
pub(crate) mod chunks;
pub(crate) mod timeout;
