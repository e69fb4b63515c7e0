//! Blocking work, off the runtime's threads.

use std::{future::pending, panic::resume_unwind};

use tokio::task::spawn_blocking;
use tracing::Span;

/// Runs `work` on tokio's pool of blocking threads, in the caller's span, and returns its result.
///
/// A panic in `work` propagates to the caller, as if it had called `work` directly. If the future
/// is dropped, work that has already started still runs to completion.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    blocking_in(Span::current(), work).await
}

/// Like [`blocking`], for work that starts long-lived threads or tasks, which must not inherit the caller's span.
pub async fn blocking_in<T: Send + 'static>(
    span: Span,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    match spawn_blocking(move || span.in_scope(work))
        .await
        .map_err(|error| error.try_into_panic())
    {
        Ok(result) => result,
        Err(Ok(panic)) => resume_unwind(panic),
        // The runtime is shutting down, and is about to drop the calling task as well.
        Err(Err(_cancelled)) => pending().await,
    }
}
