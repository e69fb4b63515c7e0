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
    messages: mpsc::Sender<LeaderMessage>,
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
    ) -> mpsc::Receiver<LeaderMessage> {
        let (messages, receiver) = mpsc::channel(MAX_UNSENT_QUESTIONS);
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

    /// Sends a question to a node. Returns `None` if the node has no session, or is not reading from it.
    pub(super) fn ask(
        &self,
        node: NodeId,
        question: Question,
    ) -> Option<oneshot::Receiver<Answer>> {
        let request = self.next_id.fetch_add(1, Ordering::Relaxed);
        let mut by_node = self.by_node();
        let requests = by_node.get_mut(&node)?;
        let message = LeaderMessage::Question { request, question };
        requests.messages.try_send(message).ok()?;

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

/// Enough for every node of a large swarm to ask for a diagnosis at the same moment.
const MAX_UNSENT_QUESTIONS: usize = 1024;

#[cfg(test)]
mod tests {
    use swarm_state::leader::Leader;

    use super::*;
    use crate::clock;

    #[test]
    fn questions_do_not_pile_up_for_a_node_that_does_not_read() {
        let node = NodeId::from_random([1; 16]);
        let now = clock::instant();
        let session = Leader::new(node, now).open_session(now, node);
        let requests = NodeRequests::default();
        let unsent = requests.open(session, LogClient::new().0);

        for _ in 0..2 * MAX_UNSENT_QUESTIONS {
            drop(requests.ask(node, Question::Report));
        }
        assert_eq!(unsent.len(), MAX_UNSENT_QUESTIONS);
    }
}
