//! Problems of this node that need the operator's attention.
//!
//! A finding is computed from the node's present state and is never stored, so it ends with its
//! cause. [`Node::findings`](crate::Node::findings) lists the sources.

pub(crate) mod disk;
pub(crate) mod duplicates;
pub(crate) mod leader_contact;
pub(crate) mod log;
pub(crate) mod raft_health;

use std::fmt;

use serde::{Deserialize, Serialize};

/// A problem of a node, with its remedy. `docker info` shows it as a warning.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Finding {
    /// The kind of the problem.
    pub cause: Cause,
    /// What is wrong and what follows from it, in lower case and without a full stop.
    pub problem: String,
    /// What the operator can do, as a sentence without a full stop.
    pub remedy: String,
}

/// The kind of a [`Finding`].
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Cause {
    /// The node reaches no manager, or those that it reaches have no leader.
    NoLeader,
    /// The node and the managers do not accept each other's certificates.
    RejectedCertificate,
    /// The file system of the data directory is full.
    FullDisk,
    /// The file system of the data directory is read-only.
    ReadOnlyDisk,
    /// The swarm was continued without this manager.
    FormerManager,
    /// Two hosts have the identity of one node.
    DuplicateNode,
    /// Writes to the data directory take long or do not finish.
    SlowDisk,
    /// The manager does not apply committed changes.
    StuckManager,
    /// Sockets may not stay open while the daemon restarts. Lasts until that restart.
    SocketsNotKept,
}

impl Finding {
    pub(crate) fn new(cause: Cause, problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            cause,
            problem: problem.into(),
            remedy: remedy.into(),
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}. {}", self.problem, self.remedy)
    }
}
