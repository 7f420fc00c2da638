//! Runs blocking disk calls off the runtime's worker threads.
//!
//! Invariant: the call completes even if its future is dropped. The simulation is single-threaded, so it runs the call
//! inline.

use tokio::task::JoinError;

/// Runs `call` on a blocking thread. Fails if it panics.
#[cfg(not(feature = "simulated"))]
pub(crate) async fn blocking<T: Send + 'static>(
    call: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    leasehold_task::spawn_blocking(call).await
}

#[cfg(feature = "simulated")]
pub(crate) async fn blocking<T>(call: impl FnOnce() -> T) -> Result<T, JoinError> {
    std::future::ready(Ok(call())).await
}
