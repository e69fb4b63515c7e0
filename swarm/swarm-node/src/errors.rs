//! Errors that depend on the state of the node.
//!
//! Each has Docker's wording for the daemon and a Docker-free version for the stable API. Only
//! [`unavailable`] tells the caller to retry, so it is reserved for transient states.

use std::fmt;

use swarm_state::{RequestError, RequestErrorKind};

/// For a call that needs a manager, on a node that is not in a swarm.
pub(super) fn no_swarm() -> RequestError {
    let text = "This node is not a swarm manager. Use \"docker swarm init\" or \
        \"docker swarm join\" to connect this node to swarm and try again.";
    RequestError::new(RequestErrorKind::NotInSwarm, text).in_plain_words(NO_CLUSTER)
}

pub(super) fn not_in_swarm() -> RequestError {
    let text = "This node is not part of a swarm";
    RequestError::new(RequestErrorKind::NotInSwarm, text).in_plain_words(NO_CLUSTER)
}

/// For the calls that Docker does not have, such as those for attachments.
pub(super) fn needs_swarm() -> RequestError {
    let text =
        "this node is not part of a swarm; create one with \"swarm init\", or \"swarm join\" one";
    RequestError::new(RequestErrorKind::NotInSwarm, text).in_plain_words(NO_CLUSTER)
}

pub(super) fn still_joining() -> RequestError {
    unavailable("this node is still joining; try again")
}

pub(super) fn not_a_manager() -> RequestError {
    let text = "This node is not a swarm manager. Worker nodes can't be used to view or modify \
        cluster state. Please run this command on a manager node or promote the current node to a \
        manager.";
    RequestError::new(RequestErrorKind::NotManager, text)
        .in_plain_words("this node is a worker, and only a manager can do that")
}

pub(super) fn already_in_swarm() -> RequestError {
    let text = "This node is already part of a swarm. Use \"docker swarm leave\" to leave this \
        swarm and join another one.";
    RequestError::new(RequestErrorKind::AlreadyInSwarm, text)
        .in_plain_words("this node belongs to another cluster, or is joining one; leave it first")
}

pub(super) fn locked() -> RequestError {
    let text = "Swarm is encrypted and needs to be unlocked before it can be used. Please use \
        \"docker swarm unlock\" to unlock it.";
    RequestError::new(RequestErrorKind::NeedsOperator, text).in_plain_words(LOCKED)
}

pub(super) fn leave_locked() -> RequestError {
    let text = "Swarm is encrypted and locked. Please unlock it first or use `--force` to ignore \
        this message. That erases this manager's state of the swarm, which may be the only copy.";
    RequestError::new(RequestErrorKind::NeedsOperator, text).in_plain_words(LOCKED)
}

/// For a manager that leaves without `force`. `managers` is the number of voters, including this
/// node.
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

    let text = format!("{what} {consequence} Use `--force` to ignore this message.");
    RequestError::new(RequestErrorKind::NeedsOperator, text).in_plain_words(format!(
        "this node is one of {managers} managers, and the cluster may depend on it; make it a \
         worker first, or leave with `LeaveOptions::force`, which erases its copy of the cluster's state"
    ))
}

/// For a node that cannot continue its membership.
pub(super) fn cannot_start(reason: &RequestError) -> RequestError {
    let text = format!(
        "This node is already part of a swarm, which cannot start: {reason}. The daemon tries \
         again every second. Remove that cause first. \"docker swarm leave --force\" erases this \
         node's state of the swarm, with all services and secrets if it is the only manager; use it \
         only if other managers have a leader, or if you have a backup."
    );
    RequestError::new(RequestErrorKind::NodeFailed, text).in_plain_words(format!(
        "this node cannot resume its membership, and retries every second: {}",
        reason.plain_message()
    ))
}

/// Explains a failure to bind one of the swarm's ports.
pub(super) fn listen_error(what: &str, error: &std::io::Error) -> RequestError {
    let problem = format!("listen on {what}: {error}");
    if error.kind() != std::io::ErrorKind::AddrInUse {
        return internal(problem);
    }

    let text = format!(
        "{problem}; Docker's own swarm mode uses the same ports, and \
         `docker -H unix:///run/docker.sock info` shows whether it is active on this host. Save its \
         services and secrets before you end it"
    );
    internal(text).in_plain_words(problem)
}

pub(super) fn closed() -> RequestError {
    RequestError::new(RequestErrorKind::Closed, "the node has been shut down")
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

const NO_CLUSTER: &str = "this node is not in a cluster; call `init` or `join` first";
const LOCKED: &str = "this manager's keys are encrypted, and it needs the cluster's unlock key";
