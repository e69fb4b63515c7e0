//! A node's own state.

use std::net::IpAddr;

use super::Error;
use crate::{
    model::{Id, Role},
    node::Membership,
};

/// The result of [`Node::status`](crate::Node::status).
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Status {
    /// Whether the node is in a cluster.
    pub state: State,
    /// The node's id, while it is [active](State::Active).
    pub id: Option<Id>,
    /// The node's role, while it is active.
    pub role: Option<Role>,
    /// The node's advertised address, while it is active.
    pub addr: Option<IpAddr>,
}

/// The lifecycle state of a node.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum State {
    /// Not in a cluster, because the node is new or has left.
    Inactive,
    /// The managers have removed the node. This state survives restarts, and `init` and `join` fail until you
    /// call [`Node::leave`](crate::Node::leave).
    Removed,
    /// No manager answered [`Node::join`](crate::Node::join), and the node keeps trying.
    Joining,
    /// A running member of a cluster.
    Active,
    /// The node cannot run, for example because a file is corrupt or the manager port is in use. A cluster
    /// member retries every second, and its workloads stay connected in the meantime.
    ///
    /// A node also fails if the managers reject it while it is joining in the background, and if
    /// one of its background tasks panics. In the last case it has shut down, and you can start
    /// another node with the same data directory.
    Failed(Error),
    /// The node has been shut down.
    Closed,
}

impl Status {
    pub(super) fn of(membership: Membership) -> Self {
        let state = match membership {
            Membership::Active(active) => {
                return Self {
                    state: State::Active,
                    id: Some(Id(active.node_id.into())),
                    role: Some(Role::of(active.manager.is_some())),
                    addr: Some(active.addresses.control.advertised),
                };
            }
            Membership::Inactive => State::Inactive,
            Membership::Removed => State::Removed,
            Membership::Pending(_) => State::Joining,
            Membership::Closed(None) => State::Closed,
            Membership::Rejected(reason) => State::Failed(Error::from_request(reason)),
            stopped
            @ (Membership::Locked | Membership::Failed(_) | Membership::Closed(Some(_))) => {
                State::Failed(Error::from_request(stopped.why_not_active()))
            }
        };

        Self {
            state,
            id: None,
            role: None,
            addr: None,
        }
    }
}
