//! Carries the current `tracing` span over to a member's tasks and threads, so that their events, and those of the
//! store and the state machine, appear in the span in which the member was started.

use std::thread::{self, JoinHandle};

pub(super) fn in_current_span<F: Future>(future: F) -> impl Future<Output = F::Output> {
    #[cfg(feature = "tracing")]
    let future = tracing::Instrument::in_current_span(future);
    future
}

pub(super) fn spawn_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    #[cfg(feature = "tracing")]
    let work = {
        let span = tracing::Span::current();
        move || span.in_scope(work)
    };
    thread::spawn(work)
}
