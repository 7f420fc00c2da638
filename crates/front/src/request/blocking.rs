//! Runs admin work that grows with the rules on a thread of its own. One busy runtime thread can hold up all checks, because
//! it may be the one that polls the sockets.

use std::sync::Arc;

/// The result of `work` on `state`. A panic continues in the caller's task.
pub(crate) async fn run_blocking<S: Send + Sync + 'static, T: Send + 'static>(
    state: &Arc<S>,
    work: impl FnOnce(&S) -> T + Send + 'static,
) -> T {
    let state = Arc::clone(state);
    match leasehold_task::spawn_blocking(move || work(&state)).await.map_err(|error| error.try_into_panic()) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is stopping, and drops the caller's task too.
        Err(Err(_)) => std::future::pending().await,
    }
}
