//! Runs long computations outside tokio's workers.

use tokio::task::JoinError;

/// Runs `work` on a blocking thread. It continues even if the caller is cancelled.
pub(super) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let done = tokio::task::spawn_blocking(work).await;
    match done.map_err(JoinError::try_into_panic) {
        Ok(value) => value,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, so wait until it drops this task too.
        Err(Err(_)) => std::future::pending().await,
    }
}
