//! Carries the `tracing` subscriber and span, which are thread-local, over to the data plane's threads.

use std::cell::Cell;

use tracing::{
    Dispatch, Span,
    dispatcher::{self, DefaultGuard},
    span::EnteredSpan,
};

#[derive(Clone)]
pub(crate) struct LogContext {
    subscriber: Dispatch,
    span: Span,
}

impl LogContext {
    pub(crate) fn current() -> Self {
        Self {
            subscriber: dispatcher::get_default(Clone::clone),
            span: Span::current(),
        }
    }

    /// Applies to this thread until the result is dropped.
    pub(crate) fn enter(&self) -> (EnteredSpan, DefaultGuard) {
        let subscriber = dispatcher::set_default(&self.subscriber);
        (self.span.clone().entered(), subscriber)
    }

    /// Applies to all blocking threads of a runtime.
    pub(crate) fn install(self, runtime: &mut tokio::runtime::Builder) {
        thread_local! {
            static ENTERED: Cell<Option<(EnteredSpan, DefaultGuard)>> = const { Cell::new(None) };
        }

        runtime
            .on_thread_start(move || ENTERED.set(Some(self.enter())))
            .on_thread_stop(|| ENTERED.set(None));
    }
}
