//! Sends requests to the leader over the session, one at a time.

use swarm_state::RequestError;
use tokio::sync::{mpsc, oneshot, watch};

use crate::{
    kind::kind_of,
    rpc::session::{Request, Response, WorkerMessage},
};

/// The current session's request queue.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaderRequests(watch::Sender<Option<LeaderSession>>);

/// A handle to one session with the leader. The session may already have closed.
#[derive(Clone, Debug)]
pub(crate) struct LeaderSession {
    queue: mpsc::Sender<Queued>,
}

#[derive(Debug)]
struct Queued {
    request: Request,
    reply: oneshot::Sender<Result<Response, RequestError>>,
}

impl LeaderRequests {
    /// Waits for a session, without a timeout.
    pub(crate) async fn session(&self) -> LeaderSession {
        let mut sessions = self.0.subscribe();
        loop {
            let present = sessions.borrow_and_update().clone();
            if let Some(session) = present.filter(LeaderSession::is_open) {
                return session;
            }
            let _ = sessions.changed().await; // `self` has the sender
        }
    }

    /// Waits until a session has begun or ended after this call.
    pub(crate) fn changed(&self) -> impl Future<Output = ()> + use<> {
        let mut sessions = self.0.subscribe();
        let open = sessions.borrow().clone().filter(LeaderSession::is_open);
        async move {
            match open {
                Some(session) => session.queue.closed().await,
                None => drop(sessions.changed().await),
            }
        }
    }

    pub(crate) fn has_session(&self) -> bool {
        self.0.borrow().as_ref().is_some_and(LeaderSession::is_open)
    }

    /// Forwards queued requests until the session ends. Responses carry no id, so each is awaited before the
    /// next request.
    pub(super) async fn serve(
        self,
        messages: mpsc::Sender<WorkerMessage>,
        mut responses: mpsc::Receiver<Result<Response, RequestError>>,
    ) {
        let (sender, mut queue) = mpsc::channel(1);
        self.0.send_replace(Some(LeaderSession { queue: sender }));

        while let Some(Queued { request, reply }) = queue.recv().await {
            if messages
                .send(WorkerMessage::Request(request))
                .await
                .is_err()
            {
                return;
            }
            let Some(response) = responses.recv().await else {
                return;
            };

            let _ = reply.send(response);
        }
    }
}

impl LeaderSession {
    /// Returns `None` if the session ends before the response. The request may still have taken effect.
    pub(crate) async fn ask(&self, request: Request) -> Option<Result<Response, RequestError>> {
        tracing::debug!(request = kind_of(&request), "asking the leader");

        let (reply, response) = oneshot::channel();
        self.queue.send(Queued { request, reply }).await.ok()?;
        response.await.ok()
    }

    pub(super) fn is_open(&self) -> bool {
        !self.queue.is_closed()
    }
}
