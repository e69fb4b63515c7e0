//! A thread for tasks that must not queue behind the others.

use std::{io, panic::resume_unwind, thread};

use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
};
use tracing::Instrument;

/// A single-threaded tokio runtime on a dedicated thread. Dropping it stops the thread and its tasks.
///
/// Tokio runs tasks in the order in which they wake up. On a shared runtime, a task that answers
/// probes would wait behind thousands of sessions, and its node would be declared dead just when it
/// is busiest.
///
/// ```
/// # async fn example() -> std::io::Result<()> {
/// let thread = swarm_io::OwnThread::start("probes")?;
/// let socket = thread.run(tokio::net::UdpSocket::bind("127.0.0.1:0")).await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct OwnThread {
    runtime: Handle,
    _stop: oneshot::Sender<()>,
}

impl OwnThread {
    /// Starts the thread in the caller's network namespace.
    ///
    /// # Errors
    ///
    /// Fails if the process has run out of threads or file descriptors.
    pub fn start(name: &str) -> io::Result<Self> {
        let (stop, stopped) = oneshot::channel();
        let (handle_sender, handle) = std::sync::mpsc::channel();

        // The runtime is built on its thread, because dropping one in async code panics.
        thread::Builder::new()
            .name(name.to_owned())
            .spawn(
                move || match Builder::new_current_thread().enable_all().build() {
                    Ok(runtime) => {
                        let _ = handle_sender.send(Ok(runtime.handle().clone()));
                        let _ = runtime.block_on(stopped);
                    }
                    Err(error) => drop(handle_sender.send(Err(error))),
                },
            )?;

        Ok(Self {
            runtime: handle.recv().map_err(io::Error::other)??,
            _stop: stop,
        })
    }

    /// Runs a future on the thread. The sockets that it opens and the tasks that it spawns stay there.
    pub async fn run<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> T {
        match self.runtime.spawn(future.in_current_span()).await {
            Ok(output) => output,
            // The task cannot have been cancelled, because the runtime lives as long as `self`.
            Err(error) => resume_unwind(error.into_panic()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn its_tasks_run_while_the_callers_runtime_is_busy_and_end_with_it() {
        let thread = OwnThread::start("test").unwrap();
        let (sender, ticks) = std::sync::mpsc::channel();
        let ticking = async move {
            while sender.send(()).is_ok() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        thread.run(async { drop(tokio::spawn(ticking)) }).await;

        // Both calls block the only thread of this test's runtime.
        assert_eq!(ticks.iter().take(3).count(), 3);
        drop(thread);
        assert!(ticks.iter().take(100_000).count() < 100_000);
    }
}
