//! Background tasks that cannot outlive their owner.

use std::{
    any::Any,
    panic::AssertUnwindSafe,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    task::{Context, Poll},
};

use futures_util::FutureExt;
use tokio::{
    runtime::Handle,
    sync::{oneshot, watch},
    task::{AbortHandle, JoinSet},
};
use tracing::{Instrument, Span};

use crate::{Alarm, TaskFailure};

/// Owns background tasks. Dropping the group aborts them, and a panic in one raises the [`Alarm`].
///
/// The tasks must not own the group, not even through an `Arc`, or it would never be dropped. A task
/// that spawns other tasks takes a [`Spawner`].
///
/// Each task runs in a span with its name, below the group's span. It does not inherit the span of whoever spawns
/// it, which it may outlive by months. Work on behalf of a caller asks for that with `in_current_span`.
#[derive(Debug)]
pub struct TaskGroup(Arc<Shared>);

/// Spawns tasks in a [`TaskGroup`] without keeping it alive.
#[derive(Clone, Debug)]
pub struct Spawner(Weak<Shared>);

/// The result of a spawned task: `None` if it was aborted or has panicked.
///
/// Dropping this handle does not affect the task, which belongs to its group.
#[derive(Debug)]
pub struct Task<T> {
    result: oneshot::Receiver<T>,
    abort: Option<AbortHandle>,
}

#[derive(Debug)]
struct Shared {
    alarm: Alarm,
    span: Span,
    runtime: Handle,
    /// `None` once the group has been stopped.
    tasks: Mutex<Option<JoinSet<()>>>,
    /// Each task holds a receiver, so this closes when the last one has been dropped.
    running: watch::Sender<()>,
}

impl TaskGroup {
    /// Creates an empty group whose tasks run in the current tokio runtime, whichever thread spawns
    /// them.
    ///
    /// # Panics
    /// If it is called outside a tokio runtime.
    #[must_use]
    pub fn new(alarm: &Alarm, span: Span) -> Self {
        Self(Arc::new(Shared {
            alarm: alarm.clone(),
            span,
            runtime: Handle::current(),
            tasks: Mutex::new(Some(JoinSet::new())),
            running: watch::Sender::new(()),
        }))
    }

    /// Returns a handle that tasks can use to spawn more tasks.
    #[must_use]
    pub fn spawner(&self) -> Spawner {
        Spawner(Arc::downgrade(&self.0))
    }

    /// See [`Spawner::spawn`].
    pub fn spawn<T: Send + 'static>(
        &self,
        name: &'static str,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Task<T> {
        self.spawner().spawn(name, future)
    }

    /// See [`Spawner::spawn_loop`].
    pub fn spawn_loop(
        &self,
        name: &'static str,
        future: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawner().spawn_loop(name, future);
    }

    /// Aborts all tasks without waiting for them. Futures that are spawned later are dropped.
    pub fn abort(&self) {
        // Dropping a task's future can spawn another one, so the lock must be released first.
        let tasks = self.0.tasks().take();
        drop(tasks);
    }

    /// Aborts all tasks, and waits until they have released everything they own.
    ///
    /// A task must not stop its own group, because it would be aborted here too.
    pub async fn stop(&self) {
        self.abort();
        self.0.running.closed().await;
    }

    /// Whether [`abort`](Self::abort) or [`stop`](Self::stop) has been called.
    #[must_use]
    pub fn has_stopped(&self) -> bool {
        self.0.tasks().is_none()
    }
}

impl Drop for TaskGroup {
    fn drop(&mut self) {
        self.abort();
    }
}

impl Spawner {
    /// Runs a job that is expected to finish. `name` identifies it in the log.
    ///
    /// If the group has stopped, the future is dropped and the task's result is `None`.
    pub fn spawn<T: Send + 'static>(
        &self,
        name: &'static str,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Task<T> {
        let (reply, result) = oneshot::channel();
        let Some(group) = self.0.upgrade() else {
            return Task {
                result,
                abort: None,
            };
        };

        // An async block has room for a future that it captures, and again for awaiting it. Boxing saves one copy.
        let future = Box::pin(future);
        let alarm = group.alarm.clone();
        let watched = async move {
            match AssertUnwindSafe(future).catch_unwind().await {
                Ok(value) => drop(reply.send(value)),
                Err(panic) => alarm.raise(TaskFailure {
                    task: name,
                    reason: format!("panicked: {}", panic_message(&*panic)),
                }),
            }
        };

        let abort = group.spawn(name, Box::pin(watched));
        Task { result, abort }
    }

    /// Runs a loop that must last as long as the group: returning raises the alarm, like a panic.
    pub fn spawn_loop(
        &self,
        name: &'static str,
        future: impl Future<Output = ()> + Send + 'static,
    ) {
        let spawner = self.clone();
        self.spawn(name, async move {
            future.await;

            // While the group or the runtime stops, a loop may see a channel close before it is aborted itself.
            // Neither starts a new task by then, so the alarm is raised from one.
            if let Some(alarm) = spawner.0.upgrade().map(|group| group.alarm.clone()) {
                let reason = "returned unexpectedly".to_owned();
                let failure = TaskFailure { task: name, reason };
                spawner.spawn(name, async move { alarm.raise(failure) });
            }
        });
    }

    /// Whether the group has been stopped or dropped.
    #[must_use]
    pub fn has_stopped(&self) -> bool {
        self.0.upgrade().is_none_or(|group| group.tasks().is_none())
    }
}

impl<T> Task<T> {
    /// Aborts the task at its next `await`.
    pub fn abort(&self) {
        if let Some(abort) = &self.abort {
            abort.abort();
        }
    }

    /// Whether the task has returned, panicked or been aborted.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.abort.as_ref().is_none_or(AbortHandle::is_finished)
    }
}

impl<T> Future for Task<T> {
    type Output = Option<T>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        self.result.poll_unpin(cx).map(Result::ok)
    }
}

impl Shared {
    fn spawn(
        &self,
        name: &'static str,
        future: Pin<Box<dyn Future<Output = ()> + Send>>,
    ) -> Option<AbortHandle> {
        // If the runtime has shut down, `spawn_on` drops its future while we hold the lock, and a destructor that uses
        // this group would deadlock. So spawn an empty shell, and send it the real future after unlocking.
        let (hand_over, received) =
            oneshot::channel::<(Pin<Box<dyn Future<Output = ()> + Send>>, _)>();
        let running = self.running.subscribe();
        let task = async move {
            if let Ok((future, _running)) = received.await {
                future.instrument(tracing::debug_span!("job", name)).await;
            }
        };

        let abort = self.tasks().as_mut().map(|tasks| {
            // Reap finished tasks, which a `JoinSet` keeps until they are joined.
            while tasks.try_join_next().is_some() {}
            tasks.spawn_on(task.instrument(self.span.clone()), &self.runtime)
        });
        if abort.is_some() {
            let _ = hand_over.send((future, running));
        }
        abort
    }

    fn tasks(&self) -> MutexGuard<'_, Option<JoinSet<()>>> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> &str {
    // The payload is a `String` if the panic message had arguments, and a `&str` otherwise.
    if let Some(message) = panic.downcast_ref::<String>() {
        return message;
    }
    panic.downcast_ref::<&str>().unwrap_or(&"no message")
}

#[cfg(test)]
mod tests {
    use std::{future::pending, sync::mpsc};

    use tokio::runtime::Builder;

    use super::*;

    #[tokio::test]
    async fn a_panic_raises_the_alarm_with_the_name_of_the_task() {
        let alarm = Alarm::default();
        let group = TaskGroup::new(&alarm, Span::none());

        let task = group.spawn("faulty", crate::blocking(|| panic!("a bug")));
        assert_eq!(task.await, None::<()>);
        assert_eq!(
            alarm.raised().await.to_string(),
            "the background task \"faulty\" panicked: a bug"
        );
    }

    #[tokio::test]
    async fn a_job_may_return_but_a_loop_may_not() {
        let alarm = Alarm::default();
        let group = TaskGroup::new(&alarm, Span::none());

        assert_eq!(group.spawn("job", async { 7 }).await, Some(7));
        assert_eq!(alarm.failure(), None);

        group.spawn_loop("loop", async {});
        assert_eq!(alarm.raised().await.task, "loop");
    }

    #[test]
    fn a_loop_may_return_while_the_runtime_shuts_down() {
        let runtime = Builder::new_multi_thread()
            .worker_threads(2)
            .build()
            .unwrap();
        let alarm = Alarm::default();
        let group = runtime.block_on(async { TaskGroup::new(&alarm, Span::none()) });

        // One thread is inside the loop while the other drops the task that feeds it.
        let (sender, receiver) = mpsc::sync_channel(0);
        group.spawn_loop("loop", async move { while receiver.recv().is_ok() {} });
        sender.send(()).unwrap();
        runtime.spawn(async move {
            let _sender = sender;
            pending::<()>().await
        });

        drop(runtime);
        assert_eq!(alarm.failure(), None);
    }

    #[tokio::test]
    async fn stopping_waits_until_the_tasks_have_released_what_they_own() {
        let group = TaskGroup::new(&Alarm::default(), Span::none());
        let resource = Arc::new(());
        let owned = Arc::clone(&resource);
        group.spawn_loop("owner", async move {
            let _owned = owned;
            pending().await
        });
        tokio::task::yield_now().await;

        group.stop().await;
        assert_eq!(Arc::strong_count(&resource), 1);
        assert_eq!(group.spawn("late", async {}).await, None);
    }

    #[tokio::test]
    async fn a_spawner_does_not_keep_the_group_alive() {
        let group = TaskGroup::new(&Alarm::default(), Span::none());
        let spawner = group.spawner();
        let task = spawner.spawn("endless", pending::<()>());

        drop(group);
        assert_eq!(task.await, None);
        assert!(spawner.has_stopped());
    }
}
