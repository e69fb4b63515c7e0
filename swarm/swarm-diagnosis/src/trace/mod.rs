//! Follows a connection through the swarm, and reports the step at which it fails.
//!
//! ```text
//!   source   who connects                          ◀── cluster state
//!   names    what the name resolves to             ◀── the source's own files and DNS queries
//!   path     which backends serve that address     ◀── cluster state
//!   policy   what the access policies allow        ◀── cluster state, and the nodes of attachments
//!   judge    where packets are lost                ◀── packet captures along the path
//!   cause    why, if there is evidence             ◀── route lookups, rules and counters at that hop
//! ```
//!
//! The [`tracer`] on a manager sends [`probe`]s to the nodes, whose [`runner`] executes them. The
//! other modules do no I/O.

mod cause;
mod denial;
pub(crate) mod destination;
pub(crate) mod judge;
pub(crate) mod names;
pub(crate) mod path;
mod policy;
mod ports;
pub mod probe;
pub(crate) mod remedies;
pub mod runner;
pub(crate) mod source;
mod spelling;
mod text;
pub mod tracer;
pub mod workload;

use overlay_linux::shell::CommandLine;
use serde::{Deserialize, Serialize};

use crate::wording::{Command, wording};

/// The connection that `Node::trace` follows.
///
/// ```
/// # use swarm_diagnosis::TraceRequest;
/// let inside = TraceRequest::new("web", "db:5432");
/// let from_outside = TraceRequest::new("203.0.113.9", "node01:53/udp");
/// ```
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct TraceRequest {
    /// A service, a task, an attachment (by name, owner or id), a node, or the address of a client.
    pub source: String,
    /// `NAME:PORT`, `ADDRESS:PORT` or `[IPV6]:PORT`, followed by `/udp` for UDP.
    pub destination: String,
}

/// The result of tracing a connection.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Trace {
    /// Where the probes were sent from, such as `web.1 on node01`.
    pub source: String,
    /// The destination of the request.
    pub destination: String,
    /// Whether the intended destination answered the probes. If not, the last step has failed.
    pub connected: bool,
    /// The steps, up to the first one that failed. A last warning is added if only IPv6 loses packets.
    pub steps: Vec<Step>,
}

/// One step of a [`Trace`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Step {
    /// What was examined.
    pub kind: StepKind,
    /// The name of the node where the step takes place, if there is exactly one.
    pub node: Option<String>,
    /// Whether it works.
    pub outcome: Outcome,
    /// What should happen according to the swarm's state.
    pub configured: String,
    /// What the probes observed.
    pub observed: String,
    /// What to do about a failure or warning: one line of advice. If there is a second line, it is a command
    /// for a shell.
    pub remedy: Option<String>,
    /// Where packets were lost, in the steps [`Request`](StepKind::Request) and [`ProbeReply`](StepKind::Reply).
    pub loss: Option<Loss>,
    /// Why packets are lost, such as `firewall_rule`. Only set if there is evidence for it.
    pub cause: Option<String>,
}

/// The two checkpoints between which packets disappeared.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Loss {
    /// The last checkpoint that saw them intact.
    pub last_seen: Checkpoint,
    /// The first one that is known not to have. It equals `last_seen` if requests left the observable
    /// part of the path there, and no reply came back.
    pub first_missed: Checkpoint,
}

/// A place where a trace counts packets. Requests pass those on their path in this order.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Checkpoint {
    /// Inside the source, behind its firewall.
    ClientSocket,
    /// The interface of the source workload.
    ClientInterface,
    /// The uplink of the source's node, for traffic outside a tunnel.
    ClientHost,
    /// The uplink of the node whose address is the destination.
    EntryHost,
    /// The tunnel's packets at the node that selects the backend.
    EntryTunnel,
    /// The tunnel's packets at the backend's node.
    ServerTunnel,
    /// The interface of the backend.
    ServerInterface,
    /// Inside the backend, behind its firewall.
    ServerSocket,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) enum Direction {
    Request,
    Reply,
}

/// What a [`Step`] examines.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StepKind {
    /// The workload or host that sends the probes.
    Source,
    /// The proxy variables in the source's environment.
    Proxy,
    /// How the contacted node treats the address of an outside client.
    Client,
    /// Name resolution.
    Dns,
    /// Whether both ends are in one network.
    Network,
    /// The virtual IP of a service.
    Vip,
    /// A port of a node.
    Port,
    /// The access policies of both ends.
    Policy,
    /// The tasks and attachments that receive the connections.
    Backend,
    /// The isolation of internal networks.
    Firewall,
    /// The listening sockets of the backends.
    Socket,
    /// The packets from the source to the backends.
    Request,
    /// The packets on the way back.
    Reply,
}

/// The result of a [`Step`].
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The step works.
    Ok,
    /// The probes got through, but real clients may not.
    Warning,
    /// The connection fails at this step.
    Failed,
    /// The step does not apply, or could not be tested.
    Skipped,
}

impl TraceRequest {
    /// Creates a request. Both arguments are checked when the trace starts.
    pub fn new(source: impl Into<String>, destination: impl Into<String>) -> Self {
        Self {
            source: source.into(),
            destination: destination.into(),
        }
    }
}

impl Trace {
    /// The step that has failed; `None` if the connection works.
    #[must_use]
    pub fn failure(&self) -> Option<&Step> {
        self.steps.iter().find(|step| step.has_failed())
    }
}

impl Step {
    /// Creates a successful step. Messages may quote untrusted nodes and tasks, so they are sanitised.
    pub(crate) fn new(kind: StepKind, configured: &str) -> Self {
        Self {
            kind,
            node: None,
            outcome: Outcome::Ok,
            configured: text::printable(configured),
            observed: String::new(),
            remedy: None,
            loss: None,
            cause: None,
        }
    }

    pub(crate) fn seen(mut self, observed: &str) -> Self {
        self.observed = text::printable(observed);
        self
    }

    pub(crate) fn on(mut self, node: &str) -> Self {
        self.node = Some(node.to_owned());
        self
    }

    pub(crate) const fn skipped(mut self) -> Self {
        self.outcome = Outcome::Skipped;
        self
    }

    pub(crate) fn failed(mut self, remedy: Remedy) -> Self {
        let advice = text::printable(&remedy.advice);
        self.outcome = Outcome::Failed;
        self.remedy = Some(match remedy.command {
            Some(command) => format!("{advice}:\n{}", text::printable(&command)),
            None => advice,
        });
        self
    }

    pub(crate) fn warning(self, remedy: Remedy) -> Self {
        Self {
            outcome: Outcome::Warning,
            ..self.failed(remedy)
        }
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.outcome == Outcome::Failed
    }
}

/// What the operator can do about a failed step.
#[derive(Clone, Debug)]
pub(crate) struct Remedy {
    /// A sentence without a full stop.
    advice: String,
    command: Option<String>,
}

impl Remedy {
    pub(crate) fn advice(advice: impl Into<String>) -> Self {
        Self {
            advice: advice.into(),
            command: None,
        }
    }

    /// Self-contained advice, with the program's commands for it if it has any.
    pub(crate) fn suggest(advice: impl Into<String>, commands: &[Command<'_>]) -> Self {
        let lines: Option<Vec<String>> = commands
            .iter()
            .map(|command| wording().command(*command).map(String::from))
            .collect();
        Self {
            advice: advice.into(),
            command: lines.map(|lines| lines.join(" && ")),
        }
    }

    /// Advice with a command line for a shell.
    pub(crate) fn command(advice: impl Into<String>, command: CommandLine) -> Self {
        Self {
            advice: advice.into(),
            command: Some(command.into()),
        }
    }
}
