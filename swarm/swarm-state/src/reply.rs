//! Results of commands.

use std::{error::Error, fmt, ops::Deref, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::TaskId;

/// The result of a command.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct Reply {
    /// Data for the caller.
    pub value: ReplyValue,
    /// The changed objects, in order.
    pub changes: Vec<Change>,
}

/// Data for the caller of a command.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub enum ReplyValue {
    /// No data.
    #[default]
    Done,
    /// Tells the user how the request was adjusted. Empty if it was not.
    Warning(String),
    /// How many steps or reports were skipped.
    SkippedCount(usize),
    /// The attachments that were not created, with the reasons.
    Refused(Vec<(TaskId, RequestError)>),
    /// The store's revision after each batch, or why that batch was rejected.
    Revisions(Vec<Result<u64, RequestError>>),
}

/// A changed object.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Change {
    /// The object's kind.
    pub kind: ObjectKind,
    /// The object's id.
    pub id: String,
    /// The object's name.
    pub name: String,
    /// The kind of change.
    pub event: ChangeEvent,
    /// Changed attributes such as (`state`, `ready`, `down`): name, old value, new value.
    pub details: Vec<(String, String, String)>,
}

impl Change {
    pub(crate) fn created(kind: ObjectKind, id: impl ToString, name: &str) -> Self {
        Self::new(kind, id, name, ChangeEvent::Created)
    }

    pub(crate) fn updated(kind: ObjectKind, id: impl ToString, name: &str) -> Self {
        Self::new(kind, id, name, ChangeEvent::Updated)
    }

    pub(crate) fn removed(kind: ObjectKind, id: impl ToString, name: &str) -> Self {
        Self::new(kind, id, name, ChangeEvent::Removed)
    }

    pub(crate) fn add_detail<T: ToString>(&mut self, name: &str, old: T, new: T) {
        self.details
            .push((name.to_owned(), old.to_string(), new.to_string()));
    }

    pub(crate) fn add_detail_if_changed<T: PartialEq + ToString>(
        &mut self,
        name: &str,
        old: T,
        new: T,
    ) {
        if old != new {
            self.add_detail(name, old, new);
        }
    }

    fn new(kind: ObjectKind, id: impl ToString, name: &str, event: ChangeEvent) -> Self {
        Self {
            kind,
            id: id.to_string(),
            name: name.to_owned(),
            event,
            details: Vec::new(),
        }
    }
}

/// The kind of an object.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the names say it")]
pub enum ObjectKind {
    Cluster,
    Node,
    Network,
    Service,
    Task,
    Secret,
    Config,
}

impl ObjectKind {
    /// The name in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Node => "node",
            Self::Network => "network",
            Self::Service => "service",
            Self::Task => "task",
            Self::Secret => "secret",
            Self::Config => "config",
        }
    }
}

impl fmt::Display for ObjectKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The kind of a change.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the names say it")]
pub enum ChangeEvent {
    Created,
    Updated,
    Removed,
}

impl ChangeEvent {
    /// The name in `docker events`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Created => "create",
            Self::Updated => "update",
            Self::Removed => "remove",
        }
    }
}

/// A rejected request, which has left all objects unchanged. The message matches Docker's wherever
/// Docker has one.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct RequestError {
    /// The error's kind, which determines the HTTP status.
    pub kind: RequestErrorKind,
    /// The full error message.
    pub message: String,
    /// An alternative for applications that embed a node, set if `message` uses Docker's wording or
    /// commands.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    plain_message: Option<String>,
    /// The underlying error. It stays on the node where it occurred.
    #[serde(skip)]
    pub source: Option<ErrorSource>,
}

/// The source of an error that can be cloned and compared. Sources with the same message are equal.
///
/// It only dereferences to an error. If it were one itself, as an `Arc` is, callers could not downcast it.
#[derive(Clone, Debug)]
pub struct ErrorSource(Arc<dyn Error + Send + Sync>);

impl Deref for ErrorSource {
    type Target = dyn Error + Send + Sync;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

impl PartialEq for ErrorSource {
    fn eq(&self, other: &Self) -> bool {
        self.to_string() == other.to_string()
    }
}

impl Eq for ErrorSource {}

impl RequestError {
    /// Creates an error with this message.
    pub fn new(kind: RequestErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            plain_message: None,
            source: None,
        }
    }

    /// Sets the underlying error.
    #[must_use]
    pub fn with_source(mut self, source: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        self.source = Some(ErrorSource(source.into().into()));
        self
    }

    /// Creates an error whose message starts with `rpc error: code = … desc = `, like the errors of
    /// Docker's managers.
    pub fn rpc(kind: RequestErrorKind, text: impl fmt::Display) -> Self {
        Self::new(kind, text.to_string()).for_docker_rpc(text)
    }

    /// Sets the message that Docker's clients get. Everyone else still gets the [first one](Self::plain_message).
    ///
    /// Both travel with the error, because the leader does not know which program has asked.
    #[must_use]
    pub fn for_docker(mut self, message: impl Into<String>) -> Self {
        let own = std::mem::replace(&mut self.message, message.into());
        self.plain_message.get_or_insert(own);
        self
    }

    /// Like [`for_docker`](Self::for_docker), with the prefix of [`rpc`](Self::rpc).
    pub(crate) fn for_docker_rpc(self, text: impl fmt::Display) -> Self {
        let code = self.kind.code();
        self.for_docker(format!("rpc error: code = {code} desc = {text}"))
    }

    /// The message without Docker-specific wording or commands.
    pub fn plain_message(&self) -> &str {
        self.plain_message.as_deref().unwrap_or(&self.message)
    }
}

/// The kind of a [`RequestError`], with its HTTP status.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub enum RequestErrorKind {
    /// The request is invalid. 400.
    InvalidArgument,
    /// The state does not allow the request. 400.
    FailedPrecondition,
    /// The object does not exist. 404.
    NotFound,
    /// The name or resource is already taken. 409.
    AlreadyExists,
    /// The caller is not allowed to do this. 403.
    PermissionDenied,
    /// The object has changed since the caller read it. 500, as in Docker.
    OutOfSequence,
    /// The request can succeed later. 503.
    Unavailable,
    /// A change was proposed, and may or may not take effect. 503.
    OutcomeUnknown,
    /// No address, VNI or port is free. 400.
    ResourceExhausted,
    /// Not supported, as in Docker. 501.
    Unimplemented,
    /// The node's host has a problem, such as a full disk or a port in use. 500.
    Host,
    /// An unexpected failure. 500.
    Internal,
    /// The node is not part of a swarm. 503 as in Docker, although retrying helps neither here nor with
    /// the next five kinds.
    NotInSwarm,
    /// The node is already in a swarm. 503.
    AlreadyInSwarm,
    /// The request needs a manager, and the node is a worker. 503.
    NotManager,
    /// The node needs its unlock key, or the caller has to confirm with `force`. 503.
    NeedsOperator,
    /// The node belongs to a swarm, but cannot run. 503.
    NodeFailed,
    /// The node has been shut down. 503.
    Closed,
    /// The join token belongs to another swarm. 500, as in Docker.
    WrongSwarm,
}

impl RequestErrorKind {
    /// The name of the gRPC code.
    pub const fn code(self) -> &'static str {
        match self {
            Self::InvalidArgument => "InvalidArgument",
            Self::FailedPrecondition => "FailedPrecondition",
            Self::NotFound => "NotFound",
            Self::AlreadyExists => "AlreadyExists",
            Self::PermissionDenied => "PermissionDenied",
            Self::OutOfSequence | Self::WrongSwarm => "Unknown",
            Self::Unavailable
            | Self::OutcomeUnknown
            | Self::NotInSwarm
            | Self::AlreadyInSwarm
            | Self::NotManager
            | Self::NeedsOperator
            | Self::NodeFailed
            | Self::Closed => "Unavailable",
            Self::ResourceExhausted => "ResourceExhausted",
            Self::Unimplemented => "Unimplemented",
            Self::Host | Self::Internal => "Internal",
        }
    }

    /// The HTTP status in the Engine API.
    pub const fn http_status(self) -> u16 {
        match self {
            Self::InvalidArgument | Self::FailedPrecondition | Self::ResourceExhausted => 400,
            Self::PermissionDenied => 403,
            Self::NotFound => 404,
            Self::AlreadyExists => 409,
            Self::OutOfSequence | Self::Host | Self::Internal | Self::WrongSwarm => 500,
            Self::Unimplemented => 501,
            Self::Unavailable
            | Self::OutcomeUnknown
            | Self::NotInSwarm
            | Self::AlreadyInSwarm
            | Self::NotManager
            | Self::NeedsOperator
            | Self::NodeFailed
            | Self::Closed => 503,
        }
    }
}
