//! Blocking work, off the runtime's threads.

use std::{any::Any, future::pending, panic::resume_unwind};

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
    // tokio compiles a whole task for each type of closure and result, so it gets to see only one.
    let result = run(span, Box::new(|| Box::new(work()))).await;
    *result.downcast().expect("this is what `work` has returned")
}

type AnyResult = Box<dyn Any + Send>;

async fn run(span: Span, work: Box<dyn FnOnce() -> AnyResult + Send>) -> AnyResult {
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
