//! The steps by which a node is promoted or demoted.

use crate::Assignment;
use crate::spec::NodeRole;

/// The next step of a node towards its desired role.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum RoleChange {
    /// Start a manager with an empty log, which joins the Raft group.
    Promote,
    /// Transfer the leadership to another manager: the leader cannot be removed from the Raft
    /// group.
    TransferLeadership,
    /// Stop the manager and delete its log. Unless it is [excluded](ManagerState::Excluded), the
    /// leader must first confirm that the node is not in the Raft group: an assignment can be old,
    /// and a new member can get its vote before the state lists it as a manager.
    Demote,
}

/// The standing of a node's manager in the Raft group.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ManagerState {
    /// The manager is not the leader.
    Follower,
    /// The manager is the leader.
    Leader,
    /// The manager did not become a voter before its join timed out. It may have been removed without
    /// being told.
    JoinStalled,
    /// The manager can never participate again, because it was removed from the group or has lost its
    /// log. The node can rejoin as a new member.
    Excluded,
}

impl RoleChange {
    /// The next step of a node with this assignment and this manager, if any. `None` if the node
    /// has the desired role, or if the managers have not prepared the change yet.
    pub const fn next(assignment: &Assignment, manager: Option<ManagerState>) -> Option<Self> {
        match (manager, assignment.desired_role, assignment.role) {
            (None, NodeRole::Manager, _) => Some(Self::Promote),
            (Some(ManagerState::Leader), NodeRole::Worker, _) => Some(Self::TransferLeadership),
            // Such a member has to go before the node can join as a new one.
            (Some(ManagerState::Excluded | ManagerState::JoinStalled), NodeRole::Manager, _) => {
                Some(Self::Demote)
            }
            // The observed role changes when the leader has removed the member from the group.
            (Some(_), NodeRole::Worker, NodeRole::Worker) => Some(Self::Demote),
            _ => None,
        }
    }
}
