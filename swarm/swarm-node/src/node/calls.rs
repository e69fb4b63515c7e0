//! Runs the calls of a program in order, and to completion even if the caller gives up.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::FutureExt as _;
use swarm_state::{RequestError, RequestErrorKind, election::LEADER_TIMEOUT, spec::NodeRole};
use tokio::time::timeout;
use tracing::{Instrument, Span};

use super::{Membership, RawNode, Transition};
use crate::{
    errors::{closed, unavailable},
    worker::Worker,
};

impl RawNode {
    /// Runs a call of the program in a span of its own, below the node's, and logs its outcome.
    pub(crate) fn call<T>(
        &self,
        name: &'static str,
        work: impl Future<Output = Result<T, RequestError>>,
    ) -> impl Future<Output = Result<T, RequestError>> {
        static NEXT_NUMBER: AtomicU64 = AtomicU64::new(1);

        let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
        let node = self.config().span();
        let call = node.in_scope(|| tracing::debug_span!("call", name, number));
        call.follows_from(Span::current());

        let work = Box::pin(work);
        let logged = async {
            tracing::debug!("call started");
            let result = work.await;
            match &result {
                Ok(_) => tracing::debug!("call succeeded"),
                // The message may quote the caller's input.
                Err(error) => tracing::debug!(kind = ?error.kind, "call failed"),
            }
            result
        };

        // Enter both, because the call's span is disabled above the debug level.
        logged.instrument(call).instrument(node)
    }

    /// Waits until no other transition is running. Fails once the node is stopping, because another
    /// node may soon have the data directory.
    ///
    /// Call it only in the node's own tasks. A caller's future may never be polled again, and would
    /// then block everyone behind it in the queue, including the shutdown.
    pub(super) async fn begin_transition(&self) -> Result<Transition, RequestError> {
        let transition = self.inner.membership.lock().await;
        if !self.inner.lifecycle.is_running() {
            return Err(self.why_closed());
        }
        Ok(transition)
    }

    /// Runs a transition to completion even if the caller gives up, because a half-finished join cannot be
    /// resumed. Transitions run in the order in which they were first polled.
    pub(super) async fn transition<T, F>(
        &self,
        work: impl FnOnce(Self, Arc<Transition>) -> F + Send + 'static,
    ) -> Result<T, RequestError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, RequestError>> + Send + 'static,
    {
        self.transition_as(None, work).await
    }

    /// Like [`transition`](Self::transition), but first lets a change to `role` finish.
    pub(super) async fn transition_as<T, F>(
        &self,
        role: Option<NodeRole>,
        work: impl FnOnce(Self, Arc<Transition>) -> F + Send + 'static,
    ) -> Result<T, RequestError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, RequestError>> + Send + 'static,
    {
        let turn = self.inner.calls.enqueue(TRANSITIONS);
        let node = self.unowned();

        // These futures are large. Each `async` block around one would copy it on the caller's stack, and make
        // the compiler prove once more that all of it is `Send`.
        let work = |node, transition| work(node, transition).boxed();

        self.run_to_completion("transition", async move {
            turn.wait().await;
            if let Some(role) = role {
                node.wait_for_role(role).await;
            }

            // Keep a reference of our own, so that the transition lasts even if `work` has no use for it.
            let transition = Arc::new(node.begin_transition().await?);
            work(node, Arc::clone(&transition)).await
        })
        .await
    }

    /// Runs a transition that creates or joins a swarm. Until it ends, other calls say "try again".
    pub(super) async fn enter_swarm<T, F>(
        &self,
        work: impl FnOnce(Self, Arc<Transition>) -> F + Send + 'static,
    ) -> Result<T, RequestError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, RequestError>> + Send + 'static,
    {
        let entering = self.inner.calls.enqueue(ENTRIES);
        let work = |node, transition| work(node, transition).boxed();

        self.transition(async move |node, transition| {
            let _entering = entering;
            work(node, transition).await
        })
        .await
    }

    pub(super) fn is_entering_swarm(&self) -> bool {
        self.inner.calls.has_calls(ENTRIES)
    }

    /// Like [`transition`](Self::transition), but for changes to networks, services and peers. Without this
    /// ordering, a removal could overtake a cancelled creation and report success for an object that appears
    /// a moment later.
    pub(super) async fn change_in_turn<T, F>(
        &self,
        work: impl FnOnce(Self) -> F,
    ) -> Result<T, RequestError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, RequestError>> + Send + 'static,
    {
        let turn = self.inner.calls.enqueue(CHANGES);
        let work = work(self.unowned()).boxed();

        self.run_to_completion("change", async move {
            if timeout(TURN_TIMEOUT, turn.wait()).await.is_err() {
                let text = "earlier changes are still waiting for a leader; try again";
                return Err(unavailable(text));
            }
            work.await
        })
        .await
    }

    /// Like [`transition`](Self::transition), but waits only for the earlier calls for the same workload.
    pub(crate) async fn in_turn_of<T, F>(
        &self,
        owner: &str,
        work: impl FnOnce(Self) -> F,
    ) -> Result<T, RequestError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, RequestError>> + Send + 'static,
    {
        // Take a place in the queue before spawning, so that calls run in the order in which they were made.
        let turn = self.inner.attachment_calls.enqueue(owner);
        let work = work(self.unowned()).boxed();

        self.run_to_completion("attachment call", async move {
            turn.wait().await;
            work.await
        })
        .await
    }

    /// Like [`on_worker`](Self::on_worker), but runs `change_files` instead if the node has no worker.
    pub(crate) async fn on_worker_or_files<F>(
        &self,
        operation: impl Fn(&Worker) -> F,
        change_files: impl Future<Output = ()>,
    ) -> Result<(), RequestError>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        loop {
            let Err(error) = self.on_worker(&operation).await else {
                return Ok(());
            };

            // There is no worker, or it has just stopped. A transition may be starting the next one.
            let _transition = self.begin_transition().await?;
            match self.active() {
                Some(node) if node.worker.has_stopped() => return Err(error),
                Some(_) => continue,
                None => {}
            }

            // The standby network has to read the files again, or it would keep a detached namespace alive.
            self.stop_standby().await;
            change_files.await;
            self.start_standby().await;
            return Ok(());
        }
    }

    /// Runs an idempotent operation that is cancelled when the worker stops. If a role or address change
    /// replaces the worker, the operation is retried on the new one.
    pub(crate) async fn on_worker<T, F>(
        &self,
        operation: impl Fn(&Worker) -> F,
    ) -> Result<T, RequestError>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        loop {
            let worker = self.worker()?;

            // Discard the result if the worker has stopped, since that may be why the operation failed.
            if let Some(result) = worker.run(operation(&worker).boxed()).await
                && !worker.has_stopped()
            {
                return Ok(result);
            }

            // An empty transition waits for the one in progress. If the worker is still the same afterwards,
            // it wasn't being replaced and must have failed.
            self.transition(async |_, _| Ok(())).await?;
            if Arc::ptr_eq(&worker, &self.worker()?) {
                let text = "the node's worker has failed; its log has the reason";
                return Err(RequestError::new(RequestErrorKind::NodeFailed, text));
            }
        }
    }

    fn worker(&self) -> Result<Arc<Worker>, RequestError> {
        Ok(Arc::clone(&self.require_active()?.worker))
    }

    /// Runs a call as one of the node's tasks, so that it ends with the node and not with the caller.
    pub(crate) async fn run_to_completion<T: Send + 'static>(
        &self,
        name: &'static str,
        call: impl Future<Output = Result<T, RequestError>> + Send + 'static,
    ) -> Result<T, RequestError> {
        let result = self.inner.tasks.spawn(name, call.in_current_span()).await;
        result.unwrap_or_else(|| Err(self.why_closed()))
    }

    fn why_closed(&self) -> RequestError {
        let membership = self.membership();
        if matches!(membership, Membership::Closed(_)) {
            return membership.why_not_active();
        }
        closed()
    }
}

/// The queues in `Inner::calls`.
const TRANSITIONS: &str = "transitions";
const ENTRIES: &str = "entries";
const CHANGES: &str = "changes";
/// How long a change waits for earlier ones. Without a leader, each of those takes as long to fail.
const TURN_TIMEOUT: Duration = LEADER_TIMEOUT;
