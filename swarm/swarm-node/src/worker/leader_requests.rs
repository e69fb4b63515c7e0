//! Sends requests to the leader over the session, one at a time.

use std::sync::Arc;

use swarm_io::{Progress, Publisher};
use swarm_state::RequestError;
use tokio::sync::{mpsc, oneshot};
use tracing::Span;

use crate::{
    kind::kind_of,
    rpc::session::{Request, Response, WorkerMessage},
};

/// The current session's request queue.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaderRequests {
    current: Arc<Publisher<Option<LeaderSession>>>,
    /// Moves while a long message from the leader arrives, behind which everything else has to wait.
    pub(crate) progress: Progress,
}

/// A handle to one session with the leader. The session may already have closed.
#[derive(Clone, Debug)]
pub(crate) struct LeaderSession {
    queue: mpsc::Sender<Queued>,
}

#[derive(Debug)]
struct Queued {
    request: Request,
    reply: oneshot::Sender<Result<Response, RequestError>>,
    /// The caller's.
    span: Span,
}

impl LeaderRequests {
    /// Waits for a session, without a timeout.
    pub(crate) async fn session(&self) -> LeaderSession {
        let mut sessions = self.current.subscribe();
        loop {
            let present = sessions.latest();
            if let Some(session) = present.filter(LeaderSession::is_open) {
                return session;
            }
            sessions.changed().await;
        }
    }

    /// Sends a request that changes nothing, and repeats it in each new session until it is answered.
    pub(crate) async fn read(&self, request: Request) -> Result<Response, RequestError> {
        loop {
            if let Some(answer) = self.session().await.ask(request.clone()).await {
                return answer;
            }
        }
    }

    /// Waits until a session has begun or ended after this call.
    pub(crate) fn changed(&self) -> impl Future<Output = ()> + use<> {
        let mut sessions = self.current.subscribe();
        let open = sessions.get().filter(LeaderSession::is_open);
        async move {
            match open {
                Some(session) => session.queue.closed().await,
                None => sessions.changed().await,
            }
        }
    }

    pub(crate) fn has_session(&self) -> bool {
        self.open_session().is_some()
    }

    pub(crate) fn open_session(&self) -> Option<LeaderSession> {
        self.current.get().filter(LeaderSession::is_open)
    }

    /// Forwards queued requests until the session ends. Responses carry no id, so each is awaited before the
    /// next request.
    pub(super) async fn serve(
        self,
        messages: mpsc::Sender<WorkerMessage>,
        mut responses: mpsc::Receiver<Result<Response, RequestError>>,
    ) {
        let (sender, mut queue) = mpsc::channel(MAX_QUEUED);
        self.current.set(Some(LeaderSession { queue: sender }));

        let mut waiting = Vec::new();
        loop {
            // Wait for a caller only if there is none yet.
            if waiting.is_empty() || !queue.is_empty() {
                let room = MAX_QUEUED - waiting.len();
                queue.recv_many(&mut waiting, room).await;
            }
            if waiting.is_empty() {
                return;
            }

            let Queued {
                request,
                reply,
                span,
            } = waiting.remove(0);
            if reply.is_closed() {
                continue;
            }

            // Whoever has asked the same before the question goes out can share the answer.
            let others: Vec<_> = waiting
                .extract_if(.., |other| is_same_read(&request, &other.request))
                .collect();

            span.in_scope(|| tracing::debug!(request = kind_of(&request), "asking the leader"));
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

            for other in others {
                let _ = other.reply.send(response.clone());
            }
            let _ = reply.send(response);
        }
    }
}

impl LeaderSession {
    /// Returns `None` if the session ends before the response. The request may still have taken effect.
    pub(crate) async fn ask(&self, request: Request) -> Option<Result<Response, RequestError>> {
        let (reply, response) = oneshot::channel();
        let span = Span::current();
        self.queue
            .send(Queued {
                request,
                reply,
                span,
            })
            .await
            .ok()?;
        response.await.ok()
    }

    pub(super) fn is_open(&self) -> bool {
        !self.queue.is_closed()
    }
}

fn is_same_read(one: &Request, other: &Request) -> bool {
    match (one, other) {
        (Request::FindNetwork(one), Request::FindNetwork(other))
        | (Request::FindService(one), Request::FindService(other)) => one == other,
        (Request::Catalog, Request::Catalog) | (Request::SyncStore, Request::SyncStore) => true,
        _ => false,
    }
}

/// Also the most reads that share one request.
const MAX_QUEUED: usize = 4096;

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, future::join_all};

    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn equal_reads_share_a_request_unless_it_has_gone_out() {
        let leader = LeaderRequests::default();
        let (messages, mut sent) = mpsc::channel(1);
        let (answers, responses) = mpsc::channel(1);
        let read = async |request| {
            let Ok(Response::Revision(number)) = leader.read(request).await else {
                panic!("the leader numbers its answers");
            };
            number
        };

        let callers = async {
            let mut first = Box::pin(read(Request::SyncStore));
            assert_eq!((&mut first).now_or_never(), None);
            sent.recv().await.unwrap();

            let requests = [
                Request::SyncStore,
                Request::Catalog,
                Request::FindNetwork("a".into()),
                Request::FindNetwork("b".into()),
            ];
            let later = join_all(requests.into_iter().cycle().take(8).map(&read));
            let answering = async {
                for number in 1..=u64::MAX {
                    answers.send(Ok(Response::Revision(number))).await.unwrap();
                    sent.recv().await;
                }
            };
            tokio::select! {
                biased;
                later = later => assert_eq!(later, [2, 3, 4, 5, 2, 3, 4, 5]),
                () = answering => unreachable!(),
            }
            assert_eq!(first.await, 1);
        };
        tokio::select! {
            biased;
            () = leader.clone().serve(messages, responses) => unreachable!(),
            () = callers => {}
        }
    }
}
