//! Errors of the node's commands. Where Docker has the same error, the text is Docker's.

use std::fmt;

use swarm_state::{RequestError, RequestErrorKind};

pub(super) const NO_SWARM: &str = "This node is not a swarm manager. Use \"docker swarm init\" or \
    \"docker swarm join\" to connect this node to swarm and try again.";
pub(super) const NOT_A_MANAGER: &str = "This node is not a swarm manager. Worker nodes can't be \
    used to view or modify cluster state. Please run this command on a manager node or promote the \
    current node to a manager.";
pub(super) const ALREADY_IN_SWARM: &str = "This node is already part of a swarm. Use \
    \"docker swarm leave\" to leave this swarm and join another one.";
pub(super) const LOCKED: &str = "Swarm is encrypted and needs to be unlocked before it can be \
    used. Please use \"docker swarm unlock\" to unlock it.";
pub(super) const LEAVE_LOCKED: &str = "Swarm is encrypted and locked. Please unlock it first or \
    use `--force` to ignore this message.";
pub(super) const NOT_LOCKED: &str = "swarm is not locked";
pub(super) const WRONG_UNLOCK_KEY: &str = "swarm could not be unlocked: invalid key provided";
pub(super) const NOT_IN_SWARM: &str = "This node is not part of a swarm";
pub(super) const JOIN_TIMEOUT: &str = "Timeout was reached before node joined. The attempt to join \
    the swarm will continue in the background. Use the \"docker info\" command to see the current \
    swarm status of your node.";
pub(super) const LOST_DATA_KEY: &str = "the key of this locked manager is missing or damaged: \
    restore raft/data-key.json in the data directory, or run `docker swarm leave --force` and join \
    again";

/// The error for a manager that leaves without `--force`. `managers` is the number of voters,
/// including this node.
pub(super) fn force_required(managers: usize) -> RequestError {
    let what =
        "You are attempting to leave the swarm on a node that is participating as a manager.";
    let consequence = if managers <= 1 {
        "Removing the last manager erases all current state of the swarm.".to_owned()
    } else {
        let remaining = managers - 1;
        format!(
            "Removing this node leaves {remaining} managers out of {managers}. Without a Raft \
             quorum your swarm will be inaccessible."
        )
    };
    unavailable(format!(
        "{what} {consequence} Use `--force` to ignore this message."
    ))
}

/// The error of `init` and `join` on a node that cannot continue its membership.
pub(super) fn cannot_start(reason: &str) -> RequestError {
    unavailable(format!(
        "This node is already part of a swarm, which cannot start: {reason}. The daemon tries \
         again every second. To delete this node's state of the swarm, use \
         \"docker swarm leave --force\"."
    ))
}

pub(super) fn internal(error: impl fmt::Display) -> RequestError {
    RequestError::new(RequestErrorKind::Internal, error.to_string())
}

pub(super) fn invalid_argument(text: impl Into<String>) -> RequestError {
    RequestError::new(RequestErrorKind::InvalidArgument, text.into())
}

pub(super) fn unavailable(text: impl Into<String>) -> RequestError {
    RequestError::new(RequestErrorKind::Unavailable, text.into())
}
