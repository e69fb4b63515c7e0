//! The one error type of the stable API.

use std::fmt;

use swarm_diagnosis::wording::wording;
use swarm_state::{ErrorSource, RequestError, RequestErrorKind};

use crate::{errors::host_problem, node::StartError};

/// The error returned by all node operations. Match on [`kind`](Self::kind); the message is meant for humans.
///
/// If an operation on this host has failed, [`source`](std::error::Error::source) is its [`io::Error`](std::io::Error), and the
/// message does not repeat it. Unless you print the sources too, as `anyhow` does, format the error with `{:#}`,
/// which includes the cause.
#[derive(Clone, Debug)]
pub struct Error {
    kind: ErrorKind,
    /// Includes the cause.
    message: String,
    http_status: Option<u16>,
    source: Option<ErrorSource>,
}

/// The category of an [`Error`].
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A transient failure, such as a leader election or an unreachable manager. This is the only kind that
    /// is worth retrying unchanged.
    Unavailable,
    /// A change was sent to the managers, but no answer arrived, so it may have been made or may still be. Repeat
    /// the call only if making the change twice does no harm.
    OutcomeUnknown,
    /// An option is malformed, or is not valid for this host or cluster.
    InvalidArgument,
    /// A network, service, node, namespace or device does not exist.
    NotFound,
    /// A name, address or port is taken, or the object already exists with different options.
    AlreadyExists,
    /// The network or service does not accept attachments, or a worker may not access a key of the store.
    PermissionDenied,
    /// Something else has to happen first, such as detaching the workloads of a network that you want
    /// to remove.
    FailedPrecondition,
    /// There is no free address, port or file descriptor, or an area of the store is full.
    ResourceExhausted,
    /// The call needs a manager, and this node is a worker.
    NotManager,
    /// A write to the [store](crate::store) requires a leadership that has ended.
    NotLeader,
    /// A key in the [store](crate::store) has changed since you read it.
    Conflict,
    /// The node is not in a cluster.
    NotInCluster,
    /// The node may not enter a cluster, because it was [removed](crate::State::Removed) from one.
    Removed,
    /// The node belongs to another cluster, or is joining one.
    InOtherCluster,
    /// The node belongs to a cluster but cannot run: see [`State::Failed`](crate::State::Failed).
    NodeFailed,
    /// Another node, in this process or another one, is using the data directory.
    DataDirInUse,
    /// The node has been shut down or dropped.
    Closed,
    /// The host has a problem that its operator can repair: for example, the data directory is unwritable, full or
    /// damaged, another program has one of the node's ports, or a privilege or kernel feature is missing.
    Host,
    /// There is a bug in this node or another one.
    Internal,
}

impl Error {
    /// Returns the category of the error.
    #[must_use]
    pub const fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns whether the failure is transient, so that the same call may succeed later and is safe to make.
    /// That excludes [`OutcomeUnknown`](ErrorKind::OutcomeUnknown).
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        matches!(self.kind, ErrorKind::Unavailable)
    }

    /// Returns the status that Docker's Engine API has for this error, if any. It is exempt from semver.
    #[cfg(feature = "unstable")]
    #[must_use]
    pub const fn http_status(&self) -> Option<u16> {
        self.http_status
    }

    /// Creates an error, for example to test how your program handles one.
    #[must_use]
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            http_status: None,
            source: None,
        }
    }

    // These are not `From` impls, which would make the internal types part of the API.
    pub(super) fn from_request(error: RequestError) -> Self {
        use RequestErrorKind as Raw;

        let kind = match error.kind {
            // `OutOfSequence` means that another manager changed the object at the same moment.
            Raw::Unavailable | Raw::OutOfSequence => ErrorKind::Unavailable,
            Raw::InvalidArgument | Raw::Unimplemented | Raw::WrongSwarm => {
                ErrorKind::InvalidArgument
            }
            Raw::OutcomeUnknown => ErrorKind::OutcomeUnknown,
            Raw::NotFound => ErrorKind::NotFound,
            Raw::AlreadyExists => ErrorKind::AlreadyExists,
            Raw::PermissionDenied => ErrorKind::PermissionDenied,
            Raw::FailedPrecondition | Raw::NeedsOperator => ErrorKind::FailedPrecondition,
            Raw::ResourceExhausted => ErrorKind::ResourceExhausted,
            Raw::NotManager => ErrorKind::NotManager,
            Raw::NotInSwarm => ErrorKind::NotInCluster,
            Raw::AlreadyInSwarm => ErrorKind::InOtherCluster,
            Raw::NodeFailed => ErrorKind::NodeFailed,
            Raw::Closed => ErrorKind::Closed,
            Raw::Host => ErrorKind::Host,
            Raw::Internal => ErrorKind::Internal,
        };

        Self {
            kind,
            message: wording().message(&error),
            http_status: Some(error.kind.http_status()),
            source: error.source,
        }
    }

    /// For the calls that enter a cluster, to which being outside one is an obstacle only after a removal.
    pub(super) fn from_entry(error: RequestError) -> Self {
        let mut error = Self::from_request(error);
        if error.kind == ErrorKind::NotInCluster {
            error.kind = ErrorKind::Removed;
        }
        error
    }

    pub(super) fn from_start(error: StartError) -> Self {
        let message = error.to_string();
        let kind = match error {
            StartError::DataDir { path, source } => {
                let problem = host_problem(format!("data directory {}", path.display()));
                return Self::from_request(problem.with_source(source));
            }
            StartError::Version { .. } => ErrorKind::FailedPrecondition,
            StartError::DataDirInUse { .. } => ErrorKind::DataDirInUse,
        };
        Self::new(kind, message)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.source {
            Some(source) if !f.alternate() => f.write_str(&source.summary),
            Some(_) | None => f.write_str(&self.message),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&*self.source.as_ref()?.cause)
    }
}

/// Ignores the source, because the message has its text.
impl PartialEq for Error {
    fn eq(&self, other: &Self) -> bool {
        (self.kind, &self.message, self.http_status)
            == (other.kind, &other.message, other.http_status)
    }
}

impl Eq for Error {}
