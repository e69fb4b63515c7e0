//! The ways to run a call of the program.
//!
//! | a call that | uses | if the caller gives up |
//! |---|---|---|
//! | the program makes | [`RawNode::call`], for its log | |
//! | changes something | [`RawNode::in_turn`] | it runs to completion |
//! | needs the worker | [`RawNode::on_worker`] | it is cancelled, unless it is inside `in_turn` |

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::FutureExt as _;
use swarm_state::{RequestError, RequestErrorKind, election::LEADER_TIMEOUT};
use tokio::time::timeout;
use tracing::{Instrument, Span};

use super::{Membership, RawNode, Subject, Transition};
use crate::{
    errors::{changing_role, closed, unavailable},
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

    /// Waits for the transition in progress, if there is one.
    pub(super) async fn wait_for_transition(&self) -> Result<(), RequestError> {
        timeout(TRANSITION_TIMEOUT, self.inner.membership.settled())
            .await
            .map_err(|_| changing_role())?;
        if !self.inner.lifecycle.is_running() {
            return Err(self.why_closed());
        }
        Ok(())
    }

    pub(super) fn is_entering_swarm(&self) -> bool {
        self.inner.calls.has_entry()
    }

    /// Runs `work` after the earlier calls about the same subject, counted from their first poll.
    ///
    /// It runs as one of the node's tasks, so it ends with the node and not with the caller. A half-finished
    /// join, for example, could not be resumed.
    pub(crate) async fn in_turn<T, F>(
        &self,
        subject: Subject,
        work: impl FnOnce(Self) -> F,
    ) -> Result<T, RequestError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, RequestError>> + Send + 'static,
    {
        // The earlier calls have deadlines of their own. Those that only change this node must not be dropped for
        // being behind them, or a cancelled `detach` or `leave` would never happen.
        let limit = match subject {
            Subject::Membership | Subject::Entry | Subject::Owner(_) => Duration::MAX,
            Subject::Network(_) | Subject::Service { .. } | Subject::Peer(_) | Subject::Cluster => {
                TURN_TIMEOUT
            }
        };
        let turn = self.inner.calls.enqueue(subject);

        // These futures are large. An `async` block around one would copy it on the caller's stack, and make
        // the compiler prove once more that all of it is `Send`.
        let work = work(self.unowned()).boxed();

        let call = async move {
            if timeout(limit, turn.wait()).await.is_err() {
                let text = "earlier changes are still waiting for a leader; try again";
                return Err(unavailable(text));
            }
            work.await
        };
        let result = self.inner.tasks.spawn("call", call.in_current_span()).await;
        result.unwrap_or_else(|| Err(self.why_closed()))
    }

    /// Like [`on_worker`](Self::on_worker), but runs `change_files` instead if the node has no worker.
    pub(crate) async fn on_worker_or_files<F>(
        &self,
        operation: impl Fn(&Worker) -> F,
        change_files: impl Future<Output = Result<(), RequestError>>,
    ) -> Result<(), RequestError>
    where
        F: Future<Output = Result<(), RequestError>> + Send + 'static,
    {
        loop {
            let error = match self.on_worker(&operation).await {
                Ok(result) => return result,
                Err(error) => error,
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
            let result = change_files.await;
            self.start_standby().await;
            return result;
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

            // If the worker is still the same afterwards, it wasn't being replaced and must have failed.
            self.wait_for_transition().await?;
            if Arc::ptr_eq(&worker, &self.worker()?) {
                let text = "the node's worker has failed; its log has the reason";
                return Err(RequestError::new(RequestErrorKind::NodeFailed, text));
            }
        }
    }

    fn worker(&self) -> Result<Arc<Worker>, RequestError> {
        Ok(Arc::clone(&self.require_active()?.worker))
    }

    fn why_closed(&self) -> RequestError {
        let membership = self.membership();
        if matches!(membership, Membership::Closed(_)) {
            return membership.why_not_active();
        }
        closed()
    }
}

/// How long a call waits for the next worker.
const TRANSITION_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a change waits for earlier ones. Without a leader, each of those takes as long to fail.
const TURN_TIMEOUT: Duration = LEADER_TIMEOUT;
