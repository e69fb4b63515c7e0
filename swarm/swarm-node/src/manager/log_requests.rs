//! Requests of the leader for the output of tasks, and the messages that other parts of the manager
//! send in a session.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use swarm_state::{NodeId, leader::SessionId};
use tokio::sync::mpsc;

use crate::rpc::{LogItem, session::LeaderMessage};

/// A request ends if its receiver is behind by more chunks than this.
const MAX_QUEUED_CHUNKS: usize = 4096;

/// Open requests by node.
#[derive(Debug, Default)]
pub(super) struct LogRequests {
    by_node: Mutex<BTreeMap<NodeId, NodeRequests>>,
    next_id: AtomicU64,
}

#[derive(Debug)]
struct NodeRequests {
    session: SessionId,
    messages: mpsc::UnboundedSender<LeaderMessage>,
    receivers: BTreeMap<u64, mpsc::Sender<LogChunk>>,
}

/// Lines of output of one node's tasks.
#[derive(Debug)]
pub(super) struct LogChunk {
    pub(super) lines: Vec<LogItem>,
    /// Whether these are the last lines.
    pub(super) done: bool,
}

impl LogRequests {
    /// Allows requests in a session, which replaces an earlier one of the node. Returns the
    /// messages to send to the node.
    pub(super) fn open(&self, session: SessionId) -> mpsc::UnboundedReceiver<LeaderMessage> {
        let (messages, receiver) = mpsc::unbounded_channel();
        let requests = NodeRequests {
            session,
            messages,
            receivers: BTreeMap::new(),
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

    fn by_node(&self) -> MutexGuard<'_, BTreeMap<NodeId, NodeRequests>> {
        self.by_node.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
