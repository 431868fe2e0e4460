//! Helpers that keep long work off a worker thread, and the futures of handlers small.

use super::errors::background_failed;
use std::future::Future;
use std::pin::Pin;
use tonic::Status;

/// Runs a long computation on a blocking thread, off the connections' runtime.
pub(crate) async fn off_runtime<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|_| background_failed())
}

/// Boxes a future, to keep the futures of the handlers small.
pub(crate) fn boxed<'a, T>(
    future: impl Future<Output = T> + Send + 'a,
) -> Pin<Box<dyn Future<Output = T> + Send + 'a>> {
    Box::pin(future)
}
