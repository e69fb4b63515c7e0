//! Errors that depend on the state of the node.
//!
//! Their texts come from the program's [wording](mod@swarm_diagnosis::wording). Only
//! [`unavailable`] tells the caller to retry, so it is reserved for transient states.

use std::{error::Error, fmt, io};

use swarm_diagnosis::wording::{request_error, wording};
use swarm_state::{ErrorSource, RequestError, RequestErrorKind};

/// For a call that needs a manager, on a node that is not in a swarm.
pub(super) fn no_swarm() -> RequestError {
    request_error(RequestErrorKind::NotInSwarm, |words| words.no_swarm())
}

pub(super) fn changing_role() -> RequestError {
    unavailable("this node is changing its role; try again")
}

pub(super) fn not_in_swarm() -> RequestError {
    request_error(RequestErrorKind::NotInSwarm, |words| words.not_in_swarm())
}

/// For the calls that Docker does not have, such as those for attachments.
pub(super) fn needs_swarm() -> RequestError {
    request_error(RequestErrorKind::NotInSwarm, |words| words.needs_swarm())
}

pub(super) fn still_joining() -> RequestError {
    unavailable("this node is still joining; try again")
}

pub(super) fn not_a_manager() -> RequestError {
    request_error(RequestErrorKind::NotManager, |words| words.not_a_manager())
}

pub(super) fn already_in_swarm() -> RequestError {
    request_error(RequestErrorKind::AlreadyInSwarm, |words| {
        words.already_in_swarm()
    })
}

pub(super) fn locked() -> RequestError {
    request_error(RequestErrorKind::NeedsOperator, |words| words.locked())
}

#[cfg(feature = "manager")]
pub(super) fn plain_backup() -> RequestError {
    request_error(RequestErrorKind::FailedPrecondition, |words| {
        words.plain_backup()
    })
}

pub(super) fn leave_locked() -> RequestError {
    request_error(RequestErrorKind::NeedsOperator, |words| {
        words.leave_locked()
    })
}

/// For a manager that leaves without `force`. `managers` is the number of voters, including this
/// node.
pub(super) fn force_required(managers: usize) -> RequestError {
    request_error(RequestErrorKind::NeedsOperator, |words| {
        words.force_required(managers)
    })
}

/// For a node that cannot continue its membership.
pub(super) fn cannot_start(reason: &RequestError) -> RequestError {
    let mut error = request_error(RequestErrorKind::NodeFailed, |words| {
        words.cannot_start(&words.message(reason))
    });
    error.source = reason.source.clone().map(|source| ErrorSource {
        summary: wording().cannot_start(&source.summary),
        ..source
    });
    error
}

/// Explains a failure to bind one of the swarm's ports.
pub(super) fn listen_error(what: &str, error: io::Error) -> RequestError {
    let problem = format!("listen on {what}");
    if error.kind() != io::ErrorKind::AddrInUse {
        return host_problem(problem).with_source(error);
    }

    let text = wording().port_in_use(&format!("{problem}: {error}"));
    host_problem(text).summarised_as(wording().port_in_use(&problem), &error)
}

pub(super) fn closed() -> RequestError {
    RequestError::new(RequestErrorKind::Closed, "the node has been shut down")
}

/// For a failure of the operating system or of the files in the data directory, whose own text is the whole
/// message. `action` is for a program that prints the cause separately, as in `.map_err(cannot("save x"))`.
pub(super) fn cannot<E: Into<Box<dyn Error + Send + Sync>>>(
    action: &str,
) -> impl FnOnce(E) -> RequestError {
    move |error| {
        let error = error.into();
        host_problem(error.to_string()).summarised_as(format!("cannot {action}"), &*error)
    }
}

/// Turns a failure of the data plane or of Raft into a cause for [`RequestError::with_source`]. Those do not have
/// their I/O error as a source, so the caller passes its `kind`, if there is one.
pub(super) fn cause(
    failure: impl fmt::Display,
    kind: Option<io::ErrorKind>,
) -> Box<dyn Error + Send + Sync> {
    match kind {
        Some(kind) => io::Error::new(kind, failure.to_string()).into(),
        None => failure.to_string().into(),
    }
}

/// For a problem of the host. Add its cause with [`RequestError::with_source`].
pub(super) fn host_problem(text: impl Into<String>) -> RequestError {
    RequestError::new(RequestErrorKind::Host, text)
}

/// For a bug, here or on another node. Whatever an operator can repair is a [`host_problem`].
pub(super) fn internal(error: impl fmt::Display) -> RequestError {
    RequestError::new(RequestErrorKind::Internal, error.to_string())
}

pub(super) fn invalid_argument(text: impl Into<String>) -> RequestError {
    RequestError::new(RequestErrorKind::InvalidArgument, text.into())
}

pub(super) fn unavailable(text: impl Into<String>) -> RequestError {
    RequestError::new(RequestErrorKind::Unavailable, text.into())
}

/// For a change that has left this node. Repeating it could make it twice, so it is never [`unavailable`].
pub(super) fn outcome_unknown(reason: impl fmt::Display) -> RequestError {
    let text = format!("{reason}; check whether the change was made before you try again");
    RequestError::rpc(RequestErrorKind::OutcomeUnknown, text)
}
