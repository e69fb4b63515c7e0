//! Requests of the leader to the nodes, in their sessions: for the output of tasks, and questions.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use swarm_state::{NodeId, leader::SessionId};
use tokio::sync::{mpsc, oneshot};

use crate::rpc::{
    LogItem,
    questions::{Answer, Question},
    session::LeaderMessage,
};

/// A request ends if its receiver is behind by more chunks than this.
const MAX_QUEUED_CHUNKS: usize = 4096;

/// Open requests by node.
#[derive(Debug, Default)]
pub(super) struct NodeRequests {
    by_node: Mutex<BTreeMap<NodeId, SessionRequests>>,
    next_id: AtomicU64,
}

#[derive(Debug)]
struct SessionRequests {
    session: SessionId,
    messages: mpsc::UnboundedSender<LeaderMessage>,
    receivers: BTreeMap<u64, mpsc::Sender<LogChunk>>,
    questions: BTreeMap<u64, oneshot::Sender<Answer>>,
}

/// Lines of output of one node's tasks.
#[derive(Debug)]
pub(super) struct LogChunk {
    pub(super) lines: Vec<LogItem>,
    /// Whether these are the last lines.
    pub(super) done: bool,
}

impl NodeRequests {
    /// Allows requests in a session, which replaces an earlier one of the node. Returns the
    /// messages to send to the node.
    pub(super) fn open(&self, session: SessionId) -> mpsc::UnboundedReceiver<LeaderMessage> {
        let (messages, receiver) = mpsc::unbounded_channel();
        let requests = SessionRequests {
            session,
            messages,
            receivers: BTreeMap::new(),
            questions: BTreeMap::new(),
        };
        self.by_node().insert(session.node(), requests);
        receiver
    }

    /// Ends all requests of a session.
    pub(super) fn close(&self, session: SessionId) {
        let mut by_node = self.by_node();

        // A newer session of the node may have replaced this one.
        let is_present = by_node
            .get(&session.node())
            .is_some_and(|requests| requests.session == session);
        if is_present {
            by_node.remove(&session.node());
        }
    }

    /// Requests output from a node. Its lines arrive at the receiver; dropping it ends the request.
    pub(super) fn start(
        &self,
        node: NodeId,
        message: impl FnOnce(u64) -> LeaderMessage,
    ) -> Option<mpsc::Receiver<LogChunk>> {
        let request = self.next_id.fetch_add(1, Ordering::Relaxed);
        let mut by_node = self.by_node();
        let requests = by_node.get_mut(&node)?;
        requests.messages.send(message(request)).ok()?;

        let (sender, receiver) = mpsc::channel(MAX_QUEUED_CHUNKS);
        requests.receivers.insert(request, sender);
        Some(receiver)
    }

    /// Removes and returns the requests whose receiver was dropped.
    pub(super) fn take_abandoned(&self, node: NodeId) -> Vec<u64> {
        let mut by_node = self.by_node();
        let Some(requests) = by_node.get_mut(&node) else {
            return Vec::new();
        };

        let mut abandoned = Vec::new();
        for (request, sender) in &requests.receivers {
            if sender.is_closed() {
                abandoned.push(*request);
            }
        }
        for request in &abandoned {
            requests.receivers.remove(request);
        }
        abandoned
    }

    /// Passes lines to the receiver of the request. Ends the request if there is none any more.
    pub(super) fn deliver(&self, node: NodeId, request: u64, chunk: LogChunk) {
        let mut by_node = self.by_node();
        let Some(requests) = by_node.get_mut(&node) else {
            return;
        };

        // A slow receiver loses its request: waiting for it would block the session, and the
        // node would seem dead.
        let is_last = chunk.done;
        let is_delivered = match requests.receivers.get(&request) {
            Some(sender) => sender.try_send(chunk).is_ok(),
            None => false,
        };

        if is_last {
            requests.receivers.remove(&request);
        } else if !is_delivered {
            requests.receivers.remove(&request);
            let _ = requests.messages.send(LeaderMessage::StopLogs { request });
        }
    }

    /// Asks a node. `None` if it has no session.
    pub(super) fn ask(
        &self,
        node: NodeId,
        question: Question,
    ) -> Option<oneshot::Receiver<Answer>> {
        let request = self.next_id.fetch_add(1, Ordering::Relaxed);
        let mut by_node = self.by_node();
        let requests = by_node.get_mut(&node)?;
        let message = LeaderMessage::Question { request, question };
        requests.messages.send(message).ok()?;

        let (sender, receiver) = oneshot::channel();
        requests.questions.retain(|_, sender| !sender.is_closed());
        requests.questions.insert(request, sender);
        Some(receiver)
    }

    /// Passes an answer to whoever still waits for it.
    pub(super) fn deliver_answer(&self, node: NodeId, request: u64, answer: Answer) {
        if let Some(requests) = self.by_node().get_mut(&node)
            && let Some(sender) = requests.questions.remove(&request)
        {
            let _ = sender.send(answer);
        }
    }

    fn by_node(&self) -> MutexGuard<'_, BTreeMap<NodeId, SessionRequests>> {
        self.by_node.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
