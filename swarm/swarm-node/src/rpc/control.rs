//! Requests that managers forward to the leader.

use std::{collections::BTreeMap, net::SocketAddr};

use serde::{Deserialize, Serialize};
use swarm_state::{NodeId, RequestError};

use super::questions::{Answer, Question};

/// A request to the leader.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ControlRequest {
    /// Adds the sender to the Raft group under a fresh id, replacing any earlier member for the same node.
    JoinRaft {
        node: NodeId,
        raft_id: u64,
        addr: SocketAddr,
    },
    /// Removes a node from the Raft group.
    LeaveRaft { node: NodeId },
    /// Answered by [`ControlReply::Answers`].
    AskNodes {
        nodes: Vec<NodeId>,
        question: Question,
    },
}

/// The leader's reply.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ControlReply {
    Rejected(RequestError),
    NotLeader,
    Done,
    /// The answers of the nodes that responded in time.
    Answers(BTreeMap<NodeId, Answer>),
}
