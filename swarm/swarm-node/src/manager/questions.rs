//! Sends diagnostic questions to nodes. Only the leader holds sessions, so followers go through it.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use swarm_diagnosis::trace::probe::{FLOW_TIMEOUT, Probe};
use swarm_state::{NodeId, RequestError, RequestErrorKind};
use tokio::time::timeout;

use super::raft_member::{LeaderReply, ManagerCore};
use crate::rpc::{
    control::{ControlReply, ControlRequest},
    questions::{Answer, Question},
};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);

impl ManagerCore {
    /// Asks the nodes concurrently. Nodes that have no session or time out are omitted from the result.
    pub(crate) async fn ask_nodes(
        &self,
        nodes: Vec<NodeId>,
        question: Question,
    ) -> Result<BTreeMap<NodeId, Answer>, RequestError> {
        if self.is_leader() {
            return Ok(self.ask_in_sessions(nodes, &question).await);
        }

        let request = ControlRequest::AskNodes { nodes, question };
        let LeaderReply::Reply(ControlReply::Answers(answers)) = self.ask_leader(&request).await
        else {
            let text = "the swarm has no leader that could ask the nodes";
            return Err(RequestError::new(RequestErrorKind::Unavailable, text));
        };
        Ok(answers)
    }

    pub(super) async fn ask_in_sessions(
        &self,
        nodes: Vec<NodeId>,
        question: &Question,
    ) -> BTreeMap<NodeId, Answer> {
        let answers = nodes.into_iter().map(|node| async move {
            let pending = self.node_requests.ask(node, question.clone())?;
            let mut answer = timeout(answer_timeout(question), pending)
                .await
                .ok()?
                .ok()?;
            answer.sanitize(self.read(|state| state.nodes().len()));
            Some((node, answer))
        });
        join_all(answers).await.into_iter().flatten().collect()
    }
}

/// The time that a node spends on a trace's flows must not count as silence.
fn answer_timeout(question: &Question) -> Duration {
    if let Question::Trace(probe) = question
        && matches!(**probe, Probe::Connect { .. })
    {
        return ANSWER_TIMEOUT + 2 * FLOW_TIMEOUT;
    }
    ANSWER_TIMEOUT
}
