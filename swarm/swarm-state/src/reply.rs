//! Results of commands.

use std::{error::Error, fmt, io, iter, sync::Arc};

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
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct RequestError {
    /// The error's kind, which determines the HTTP status.
    pub kind: RequestErrorKind,
    /// The full error message.
    pub message: String,
    /// An alternative for applications that embed a node, set if `message` uses Docker's wording or
    /// commands.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    plain_message: Option<String>,
    /// The I/O error that `message` mentions. It stays on the node where it occurred.
    #[serde(skip)]
    pub source: Option<ErrorSource>,
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

/// Reports no source, because the message includes the cause.
impl Error for RequestError {}

/// A [`RequestError`] in two parts, for programs that print an error and its source separately.
#[derive(Clone, Debug)]
pub struct ErrorSource {
    /// The [plain message](RequestError::plain_message) without the cause.
    pub summary: String,
    /// The cause, which has no source of its own.
    pub cause: Arc<io::Error>,
}

/// Ignores the cause, because the error's message has its text.
impl PartialEq for ErrorSource {
    fn eq(&self, other: &Self) -> bool {
        self.summary == other.summary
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

    /// Appends `: {cause}` to the messages.
    ///
    /// **Leave the cause out of the text that you create the error with**, and say there only what has failed. If
    /// the cause is or contains an [`io::Error`], an embedding program gets that text as its error and the cause
    /// as the source. Call [`for_docker`](Self::for_docker) before this, and [`with_advice`](Self::with_advice)
    /// after it.
    ///
    /// ```
    /// use std::io;
    /// use swarm_state::{RequestError, RequestErrorKind};
    ///
    /// let error = RequestError::new(RequestErrorKind::Host, "cannot save the record")
    ///     .with_source(io::Error::other("the disk is full"))
    ///     .with_advice("delete some files");
    ///
    /// assert_eq!(error.message, "cannot save the record: the disk is full; delete some files");
    /// assert_eq!(error.source.unwrap().summary, "cannot save the record; delete some files");
    /// ```
    #[must_use]
    pub fn with_source(mut self, cause: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        let cause = cause.into();
        let summary = self.plain_message().to_owned();
        self.append(&format!(": {cause}"));
        self.summarised_as(summary, &*cause)
    }

    /// Like [`with_source`](Self::with_source), for messages that have the cause already and stay as they are.
    /// `summary` says the same without it.
    #[must_use]
    pub fn summarised_as(mut self, summary: String, cause: &(dyn Error + 'static)) -> Self {
        self.source = to_io_error(cause).map(|cause| ErrorSource {
            summary,
            cause: Arc::new(cause),
        });
        self
    }

    /// Appends `; {advice}`, which says what to do about the error.
    #[must_use]
    pub fn with_advice(mut self, advice: &str) -> Self {
        let clause = format!("; {advice}");
        self.append(&clause);
        if let Some(source) = &mut self.source {
            source.summary += &clause;
        }
        self
    }

    fn append(&mut self, clause: &str) {
        self.message += clause;
        if let Some(plain) = &mut self.plain_message {
            *plain += clause;
        }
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

/// Returns an I/O error with the text of `error`, and the kind of the first I/O error among it and its sources.
fn to_io_error(error: &(dyn Error + 'static)) -> Option<io::Error> {
    if let Some(code) = error.downcast_ref().and_then(io::Error::raw_os_error) {
        return Some(io::Error::from_raw_os_error(code));
    }

    let inner: &io::Error = iter::successors(Some(error), |&error| error.source())
        .find_map(|error| error.downcast_ref())?;
    Some(io::Error::new(inner.kind(), error.to_string()))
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
