//! Request handling that all APIs share: size limits, timeouts, body buffering and batches.

pub(crate) mod batch;
pub mod bounds;
pub(crate) mod chunks;
pub(crate) mod timeout;
