//! Tracks the log requests and diagnostic questions that the leader sends to nodes over their sessions.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
};

use swarm_io::{Lock, LockGuard, Progress};
use swarm_state::{NodeId, leader::SessionId};
use tokio::sync::{mpsc, oneshot};

use crate::rpc::{
    logs::LogClient,
    questions::{Answer, Question},
    session::LeaderMessage,
};

/// Pending requests, by node.
#[derive(Debug, Default)]
pub(super) struct NodeRequests {
    by_node: Lock<BTreeMap<NodeId, SessionRequests>>,
    next_id: AtomicU64,
}

#[derive(Debug)]
struct SessionRequests {
    session: SessionId,
    messages: mpsc::UnboundedSender<LeaderMessage>,
    logs: LogClient,
    progress: Progress,
    questions: BTreeMap<u64, oneshot::Sender<Answer>>,
}

impl NodeRequests {
    /// Registers a session, replacing the node's previous one. Returns the queue of messages to send on it.
    pub(super) fn open(
        &self,
        session: SessionId,
        logs: LogClient,
    ) -> mpsc::UnboundedReceiver<LeaderMessage> {
        let (messages, receiver) = mpsc::unbounded_channel();
        let requests = SessionRequests {
            session,
            messages,
            logs,
            progress: Progress::default(),
            questions: BTreeMap::new(),
        };
        self.by_node().insert(session.node(), requests);
        receiver
    }

    /// Cancels a session's pending requests.
    pub(super) fn close(&self, session: SessionId) {
        let mut by_node = self.by_node();

        // If the node has already reconnected, the entry belongs to its new session and must stay.
        let is_present = by_node
            .get(&session.node())
            .is_some_and(|requests| requests.session == session);
        if is_present {
            by_node.remove(&session.node());
        }
    }

    /// Returns the log client for a node, or `None` if the node has no session.
    pub(super) fn logs(&self, node: NodeId) -> Option<LogClient> {
        Some(self.by_node().get(&node)?.logs.clone())
    }

    /// Returns what moves while a long message from the node arrives.
    pub(super) fn progress(&self, node: NodeId) -> Progress {
        self.by_node()
            .get(&node)
            .map(|requests| requests.progress.clone())
            .unwrap_or_default()
    }

    /// Sends a question to a node. Returns `None` if the node has no session.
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

        // Prune questions whose caller has timed out, or an unresponsive node would make the map grow forever.
        let (sender, receiver) = oneshot::channel();
        requests.questions.retain(|_, sender| !sender.is_closed());
        requests.questions.insert(request, sender);
        Some(receiver)
    }

    /// Delivers an answer, unless the caller has given up on it.
    pub(super) fn deliver_answer(&self, node: NodeId, request: u64, answer: Answer) {
        if let Some(requests) = self.by_node().get_mut(&node)
            && let Some(sender) = requests.questions.remove(&request)
        {
            let _ = sender.send(answer);
        }
    }

    fn by_node(&self) -> LockGuard<'_, BTreeMap<NodeId, SessionRequests>> {
        self.by_node.lock()
    }
}
